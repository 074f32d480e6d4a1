//! The state of the host that policies depend on, such as battery power and metered networks.
//!
//! Invariant: a condition that cannot be determined never delays a backup.

mod awake;
#[cfg(target_os = "linux")]
mod databases;
#[cfg(all(test, target_os = "linux"))]
mod macos;
#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(target_os = "macos", path = "macos.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod system;

use std::{convert::Infallible, fs, io, path::PathBuf, time::Duration};

use ::env::{
    Disk, Host,
    fs_snapshot::{FsSnapshotScope, Snapshots},
    host::{Hook, HookReport},
};
use jiff::tz::TimeZone;

use super::{HookRunner, fs_snapshot, os::host_name, private_dir};

#[cfg(unix)]
const NETWORK_MANAGER: &str = "org.freedesktop.NetworkManager";
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// This machine.
#[derive(Debug)]
pub struct ThisHost {
    /// The node's data directory, if it has one.
    pub data_dir: Option<PathBuf>,
    /// Its hooks.
    pub hooks: HookRunner,
}

#[env::boxed]
impl Host for ThisHost {
    fn name(&self) -> String {
        host_name()
    }

    fn time_zone(&self) -> TimeZone {
        TimeZone::try_system().unwrap_or(TimeZone::UTC)
    }

    #[cfg(target_os = "linux")]
    fn memory_bytes(&self) -> u64 {
        crate::memory::available_bytes()
    }

    async fn battery(&self) -> Option<u8> {
        system::battery().await
    }

    #[cfg(windows)]
    async fn is_metered(&self) -> bool {
        tokio::time::timeout(QUERY_TIMEOUT, system::is_metered()).await.unwrap_or(false)
    }

    #[cfg(unix)]
    async fn is_metered(&self) -> bool {
        let args = ["get-property", NETWORK_MANAGER, "/org/freedesktop/NetworkManager", NETWORK_MANAGER, "Metered"];
        // 1 is yes, and 3 a guess that it is.
        cfg!(target_os = "linux")
            && query("busctl", &args).await.is_some_and(|answer| matches!(answer.trim(), "u 1" | "u 3"))
    }

    fn set_nice(&self, nice: u8) {
        system::set_nice(nice);
    }

    async fn keep_awake(&self, reason: &str, is_waiting: &(dyn Fn() -> bool + Sync)) -> Infallible {
        let may_inhibit = || async { system::battery().await.is_none() && awake::is_needed().await };
        awake::inhibit_while_working(&crate::SystemClock::new(), may_inhibit, is_waiting, || awake::inhibit(reason))
            .await
    }

    async fn run(&self, hook: Hook<'_>) -> Result<(), String> {
        self.hooks.run(hook).await
    }

    async fn run_before_backup(&self, hook: Hook<'_>) -> Result<HookReport, String> {
        self.hooks.run_with_report(hook).await
    }

    #[cfg(target_os = "linux")]
    fn outside_container(&self, sources: &[protocol::path::PathBuf]) -> Option<std::sync::Arc<dyn ::env::Files>> {
        crate::files::container::host_files(self.data_dir.as_deref()?, sources)
    }

    #[cfg(target_os = "linux")]
    fn missed_mounts_warning(&self) -> Option<String> {
        crate::files::container::missed_mounts_warning()
    }

    fn take_snapshots(&self, disk: &dyn Disk, scope: FsSnapshotScope<'_>) -> Snapshots {
        fs_snapshot::take(disk, scope)
    }

    fn remove_snapshots(&self, disk: &dyn Disk) -> Vec<String> {
        fs_snapshot::remove_all(disk)
    }

    #[cfg(target_os = "linux")]
    fn begin_online_copies(&self, scope: &::env::host::OnlineCopyScope<'_>) -> std::sync::Arc<dyn ::env::Files> {
        databases::begin(scope, self.data_dir.as_deref())
    }

    #[cfg(target_os = "linux")]
    fn add_guests(&self, scope: &::env::guests::GuestScope<'_>) -> std::sync::Arc<dyn ::env::Files> {
        crate::guests::add_to_files(scope, self.data_dir.as_deref())
    }

    #[cfg(target_os = "linux")]
    fn release_guests(&self) {
        crate::guests::release_all();
    }

    #[cfg(target_os = "linux")]
    async fn try_boot(&self, guest: ::env::guests::StoredGuest) -> ::env::guests::BootOutcome {
        crate::guests::try_boot(guest).await
    }

    #[cfg(target_os = "linux")]
    fn record_disk_layout(&self, sources: &[protocol::path::PathBuf]) -> Result<(), String> {
        crate::disk_layout::record(sources)
    }

    fn scratch(&self) -> io::Result<protocol::path::PathBuf> {
        let data = self.data_dir.as_ref().ok_or_else(crate::memory_dir::no_directory)?;
        let path = data.join(::env::client_files::SCRATCH);
        match fs::remove_dir_all(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => private_dir(&path).map(|_| protocol::path::from_host(&path)),
        }
    }
}

/// The output of a program that reports the machine's state, if it answers in time.
#[cfg(unix)]
async fn query(program: &str, args: &[&str]) -> Option<String> {
    let mut command = tokio::process::Command::new(program);
    command.args(args).stdin(std::process::Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(QUERY_TIMEOUT, command.output()).await.ok()?.ok()?;
    String::from_utf8(output.stdout).ok()
}
