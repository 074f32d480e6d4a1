//! Simulated hooks and alert delivery, which are recorded in the script.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use env::{
    Clock, Host, Notifier,
    host::Hook,
    notifier::{Notice, SendError},
};
use jiff::tz::TimeZone;
use protocol::record::Target;

use super::{Script, Step};
use crate::{
    kernel::{fault::Node, lock},
    scenario::stage::{Player, Shared},
};

/// The duration of a hook or notification, long enough for a crash to interrupt it.
const TAKES: Duration = Duration::from_secs(1);

struct Scripted {
    node: Node,
    clock: Arc<dyn Clock>,
    rng: Arc<dyn env::Rng>,
    script: Shared<Script>,
}

/// Installs the scripted `Host` and `Notifier` on a machine.
pub fn fit(me: &mut Player<Script>) {
    let scripted = Arc::new(Scripted {
        node: me.info.node,
        clock: me.env.clock.clone(),
        rng: me.env.rng.clone(),
        script: me.shared(),
    });
    me.env.host = scripted.clone();
    me.env.notifier = scripted;
}

#[env::boxed]
impl Host for Scripted {
    fn name(&self) -> String {
        self.node.to_string()
    }
    fn time_zone(&self) -> TimeZone {
        TimeZone::UTC
    }
    async fn battery(&self) -> Option<u8> {
        None
    }
    async fn is_metered(&self) -> bool {
        false
    }
    fn set_nice(&self, _: u8) {}
    async fn run(&self, action: Hook<'_>) -> Result<(), String> {
        lock(&self.script).hooks.push((self.node, action.name.into()));
        self.clock.sleep(TAKES).await;
        if lock(&self.script).failing_hook == Some(action.name) { Err("it exits with 1".into()) } else { Ok(()) }
    }
    fn scratch(&self) -> io::Result<PathBuf> {
        // Each restore creates its own directory, so none has to be emptied.
        Ok(format!("/scratch-{:016x}", u64::from_le_bytes(self.rng.array())).into())
    }
}

#[env::boxed]
impl Notifier for Scripted {
    async fn send(&self, _: &Target, notice: &Notice) -> Result<(), SendError> {
        // The scenario waits for an alert from the replicated log, not a reminder that a node raised on its own.
        let is_awaited = lock(&self.script).step == Step::Lying && notice.alerts.iter().any(|alert| alert.entry > 0);
        lock(&self.script).sending = is_awaited.then_some(self.node);
        self.clock.sleep(TAKES).await;
        let mut script = lock(&self.script);
        let is_mute = script.mute == Some(self.node);
        for alert in notice.alerts.iter().filter(|_| !is_mute) {
            match alert.condition.client {
                Some(_) => script.delivered.push((alert.id(), alert.over.is_some())),
                None if alert.condition.issue.kind == protocol::replicated::IssueKind::OrchestratorDown => {
                    script.alone = Some(alert.over.is_some())
                }
                None => {}
            }
        }
        script.sending = None;
        Ok(())
    }
}
