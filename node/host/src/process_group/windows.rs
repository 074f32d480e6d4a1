//! Process groups as job objects.

use std::io;

use node_sys::windows::job::Job;
use tokio::process::{Child, Command};

/// Kills a child and its descendants on drop, unless it was marked as ended.
pub struct ProcessGroup(Option<Job>);

impl ProcessGroup {
    pub fn spawn(command: &mut Command) -> io::Result<(Child, Self)> {
        let child = command.creation_flags(Job::CREATION_FLAGS).kill_on_drop(true).spawn()?;
        let job = child.id().map(Job::adopt).transpose()?;
        Ok((child, Self(job)))
    }

    /// Marks the child as ended, so that dropping the group does not kill the processes that it has left running.
    pub fn mark_ended(&mut self) {
        if let Some(Err(error)) = self.0.take().map(Job::release) {
            tracing::warn!(%error, "processes that a hook left running were killed");
        }
    }

    /// Kills the group at once, because Windows has no signal that asks a background process to end.
    pub async fn terminate(&mut self, child: &mut Child) {
        self.0 = None;
        let _ = child.wait().await;
    }
}
