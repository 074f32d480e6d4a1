//! Keeps a machine on mains power from sleeping for idleness while an operation runs.
//!
//! Invariant: the inhibitor ends with this process, however that ends. It never prevents a sleep that a person asks for.

use std::{convert::Infallible, time::Duration};

use ::env::Clock;

/// A shorter operation needs no inhibitor.
const FIRST_CHECK_AFTER: Duration = Duration::from_secs(10);
/// The interval at which the power supply is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// An operation that is waiting at this many checks in a row lets the machine sleep, because it may wait for days.
const WAITING_CHECKS_MAX: u32 = 10;

/// Holds an inhibitor whenever `may_inhibit` allows it and the operation is working.
pub async fn inhibit_while_working<I, M: Future<Output = bool>>(
    clock: &dyn Clock,
    may_inhibit: impl Fn() -> M,
    is_waiting: impl Fn() -> bool,
    inhibit: impl Fn() -> Option<I>,
) -> Infallible {
    let mut inhibitor = None;
    let mut waiting_checks: u32 = 0;
    clock.sleep(FIRST_CHECK_AFTER).await;
    loop {
        waiting_checks = if is_waiting() { waiting_checks.saturating_add(1) } else { 0 };
        let is_wanted = waiting_checks < WAITING_CHECKS_MAX && may_inhibit().await;
        inhibitor = if is_wanted { inhibitor.or_else(&inhibit) } else { None };
        clock.sleep(CHECK_INTERVAL).await;
    }
}

/// Whether logind itself stops an idle machine. Otherwise its inhibitor is not taken, because KDE and swayidle do not
/// lock the screen while one is held.
#[cfg(target_os = "linux")]
pub async fn is_needed() -> bool {
    const LOGIND: &str = "org.freedesktop.login1";
    let args = ["get-property", LOGIND, "/org/freedesktop/login1", "org.freedesktop.login1.Manager", "IdleAction"];
    super::query("busctl", &args).await.is_some_and(|action| stops_machine(&action))
}

/// Always true, because the inhibitors of macOS and Windows do not keep the screen from locking.
#[cfg(not(target_os = "linux"))]
pub async fn is_needed() -> bool {
    true
}

/// Whether logind's `IdleAction`, as `busctl` prints it, stops an idle machine. The output is empty without logind.
#[cfg(target_os = "linux")]
fn stops_machine(action: &str) -> bool {
    !matches!(action.trim(), "" | r#"s "ignore""# | r#"s "lock""#)
}

/// Takes logind's idle inhibitor, or macOS's assertion against idle sleep. The system's own program holds it while `cat`
/// runs, and `cat` ends when the child is dropped or this process dies, because its input closes.
#[cfg(unix)]
pub fn inhibit(reason: &str) -> Option<tokio::process::Child> {
    use std::process::Stdio;

    let why = format!("--why={reason}");
    let (program, arguments): (&str, &[&str]) = if cfg!(target_os = "macos") {
        ("/usr/bin/caffeinate", &["-i"])
    } else {
        ("systemd-inhibit", &["--what=idle", "--mode=block", "--who=Nuthatch", &why])
    };
    let mut command = tokio::process::Command::new(program);
    command.args(arguments).arg("cat").current_dir("/");
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().inspect_err(|error| tracing::debug!(%error, program, "cannot keep the machine awake")).ok()
}

/// Sets Windows's execution state, which has no room for a reason.
#[cfg(windows)]
pub fn inhibit(_reason: &str) -> Option<node_sys::windows::awake::Awake> {
    node_sys::windows::awake::Awake::new().ok()
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    };

    use tokio::time::timeout;

    use super::*;
    use crate::SystemClock;

    #[cfg(target_os = "linux")]
    #[test]
    fn logind_is_inhibited_only_if_it_would_stop_the_machine() {
        let actions = ["s \"suspend\"\n", "s \"poweroff\"\n", "s \"ignore\"\n", "s \"lock\"\n", ""];
        assert_eq!(actions.map(stops_machine), [true, true, false, false, false]);
    }

    #[tokio::test(start_paused = true)]
    async fn inhibitor_is_held_only_on_mains_power_while_the_job_works() {
        let is_on_mains = AtomicBool::new(true);
        let is_waiting = AtomicBool::new(false);
        let inhibitors = Arc::new(());
        let clock = SystemClock::new();
        let mut keeping = Box::pin(inhibit_while_working(
            &clock,
            || std::future::ready(is_on_mains.load(SeqCst)),
            || is_waiting.load(SeqCst),
            || Some(inhibitors.clone()),
        ));
        let mut held_after = async |seconds| {
            timeout(Duration::from_secs(seconds), &mut keeping).await.unwrap_err();
            Arc::strong_count(&inhibitors) - 1
        };

        assert_eq!(held_after(5).await, 0);
        assert_eq!(held_after(120).await, 1);
        is_on_mains.store(false, SeqCst);
        assert_eq!(held_after(60).await, 0);
        is_on_mains.store(true, SeqCst);
        is_waiting.store(true, SeqCst);
        assert_eq!(held_after(120).await, 1);
        assert_eq!(held_after(300).await, 0);
        is_waiting.store(false, SeqCst);
        assert_eq!(held_after(60).await, 1);
        drop(keeping);
        assert_eq!(Arc::strong_count(&inhibitors), 1);
    }
}
