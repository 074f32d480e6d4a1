//! Process groups of Unix.

use std::{io, time::Duration};

use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};
use tokio::{
    process::{Child, Command},
    time::interval,
};

const TERMINATION_POLL: Duration = Duration::from_millis(20);

/// Kills a child's process group on drop, unless it was marked as ended.
pub struct ProcessGroup(Option<Pid>);

impl ProcessGroup {
    pub fn spawn(command: &mut Command) -> io::Result<(Child, Self)> {
        let child = command.process_group(0).spawn()?;
        let group = Self(child.id().and_then(|id| Pid::from_raw(id.cast_signed())));
        Ok((child, group))
    }

    /// Marks the child as ended, so that dropping the group does not kill the processes that it has left running.
    pub fn mark_ended(&mut self) {
        self.0 = None;
    }

    /// Sends SIGTERM to the group and waits until it is empty. Dropping the group kills any process that remains.
    pub async fn terminate(&mut self, child: &mut Child) {
        let Some(group) = self.0 else { return };
        // A stopped process handles SIGTERM only once it continues.
        let _ = kill_process_group(group, Signal::TERM);
        let _ = kill_process_group(group, Signal::CONT);
        let _ = child.wait().await;
        // The hook's own children may still be cleaning up.
        let mut poll = interval(TERMINATION_POLL);
        while test_kill_process_group(group).is_ok() {
            poll.tick().await;
        }
        self.mark_ended();
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}
