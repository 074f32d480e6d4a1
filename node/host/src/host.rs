//! The state of a Linux host that policies depend on, such as battery power and metered networks.
//!
//! Invariant: a condition that cannot be determined never delays a backup.

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use ::env::{
    Disk, Host,
    fs_snapshot::{Scope, Snapshots},
    host::Hook,
};
use async_trait::async_trait;
use jiff::tz::TimeZone;
use rustix::process::{Pid, setpriority_process};

use super::{Hooks, fs_snapshot, private_dir};

const SUPPLIES: &str = "/sys/class/power_supply";
const NETWORK_MANAGER: &str = "org.freedesktop.NetworkManager";
const BUS_TIMEOUT: Duration = Duration::from_secs(5);

/// This machine.
#[derive(Debug)]
pub struct ThisHost {
    /// The node's data directory.
    pub data: PathBuf,
    /// Its hooks.
    pub actions: Hooks,
}

/// The host name, or `client` if it is empty.
pub fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    if name.is_empty() { "client".into() } else { name }
}

#[async_trait]
impl Host for ThisHost {
    fn name(&self) -> String {
        host_name()
    }

    fn time_zone(&self) -> TimeZone {
        TimeZone::try_system().unwrap_or(TimeZone::UTC)
    }

    async fn battery(&self) -> Option<u8> {
        charge(SUPPLIES.as_ref())
    }

    async fn is_metered(&self) -> bool {
        let mut ask = tokio::process::Command::new("busctl");
        ask.args(["get-property", NETWORK_MANAGER, "/org/freedesktop/NetworkManager", NETWORK_MANAGER, "Metered"]);
        let answer = tokio::time::timeout(BUS_TIMEOUT, ask.stdin(Stdio::null()).kill_on_drop(true).output()).await;
        // 1 is yes, and 3 a guess that it is.
        matches!(answer, Ok(Ok(said)) if matches!(said.stdout.trim_ascii(), b"u 1" | b"u 3"))
    }

    fn set_nice(&self, nice: u8) {
        // The nice value, which also determines I/O priority, is per thread.
        for thread in fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
            let id = thread.file_name().to_str().and_then(|id| Pid::from_raw(id.parse().ok()?));
            // Only root may become less nice.
            id.into_iter().for_each(|id| _ = setpriority_process(Some(id), nice.into()));
        }
    }

    async fn run(&self, action: Hook<'_>) -> Result<(), String> {
        self.actions.run(action).await
    }

    fn take_snapshots(&self, disk: &dyn Disk, scope: Scope<'_>) -> Snapshots {
        fs_snapshot::take(disk, scope)
    }

    fn remove_snapshots(&self, disk: &dyn Disk) -> Vec<String> {
        fs_snapshot::remove_all(disk)
    }

    fn scratch(&self) -> io::Result<PathBuf> {
        let path = self.data.join("scratch");
        match fs::remove_dir_all(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => private_dir(&path).map(|_| path),
        }
    }
}

/// The charge of the fullest battery, if the machine runs on batteries. Peripherals' batteries are ignored.
fn charge(supplies: &Path) -> Option<u8> {
    let said = |supply: &Path, what: &str| fs::read_to_string(supply.join(what)).unwrap_or_default().trim().to_owned();
    let all: Vec<PathBuf> = fs::read_dir(supplies).ok()?.flatten().map(|supply| supply.path()).collect();
    let own = || all.iter().filter(|supply| said(supply, "scope") != "Device");
    let batteries = || own().filter(|supply| said(supply, "type") == "Battery");
    let is_plugged_in = own().any(|supply| said(supply, "type") != "Battery" && said(supply, "online") == "1");
    let is_drained = batteries().any(|battery| said(battery, "status") == "Discharging");
    batteries()
        .filter(|_| is_drained && !is_plugged_in)
        .filter_map(|battery| said(battery, "capacity").parse().ok())
        .max()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_machine_runs_on_its_battery_if_that_drains_and_nothing_is_plugged_in() {
        let dir = tempfile::tempdir().unwrap();
        let say = |supply: &str, all: &[(&str, &str)]| {
            fs::create_dir_all(dir.path().join(supply)).unwrap();
            for (what, value) in all {
                writeln!(fs::File::create(dir.path().join(supply).join(what)).unwrap(), "{value}").unwrap();
            }
            charge(dir.path())
        };
        let draining = |capacity| [("type", "Battery"), ("status", "Discharging"), ("capacity", capacity)];
        assert_eq!(say("mouse", &[&draining("90")[..], &[("scope", "Device")]].concat()), None);
        assert_eq!(say("BAT0", &draining("17")), Some(17));
        assert_eq!(say("AC", &[("type", "Mains"), ("online", "0")]), Some(17));
        assert_eq!(say("AC", &[("online", "1")]), None);
    }
}
