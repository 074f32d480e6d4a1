//! The implementations of the `env` traits for a real machine, and the text formats that they need for alerts and logs.
//!
//! # Modules
//!
//! - Most modules implement one trait for each system. They include file system snapshots (`fs_snapshot`), shadow
//!   copies (`shadow_copy`), the files of a container's host, and WebSocket tunnels (`tunnel`).
//! - `disk_layout` makes the script that recreates a disk layout, and `built_in_hooks` has the built-in hooks.
//! - `host/databases` makes consistent copies of running database servers, and `guests` of libvirt's guests.
//! - `notify` delivers alerts, and `proxy` is the support for an HTTP proxy.
//! - `secrets` encrypts key files with a passphrase, below all code that reads or writes them.
//! - `text` and `human` escape and format text.

mod blocking;
#[cfg(target_os = "linux")]
pub mod built_in_hooks;
mod cache;
mod cipher;
mod clock;
pub mod desktop;
mod disk;
#[cfg(target_os = "linux")]
mod disk_layout;
#[cfg(target_os = "linux")]
mod disk_marker;
mod dns;
#[cfg(unix)]
mod files;
mod fs_snapshot;
#[cfg(target_os = "linux")]
pub mod guests;
mod hooks;
mod host;
mod http_client;
pub mod human;
mod installer;
pub mod local;
#[cfg(target_os = "linux")]
mod memory;
mod memory_dir;
pub mod mount_table;
mod net;
pub mod notify;
pub mod os;
pub mod passphrase;
mod process_group;
pub mod proxy;
#[cfg(target_os = "linux")]
pub mod remote_fs;
mod retry;
mod secrets;
pub mod shadow_copy;
pub mod sockets;
pub mod text;
pub mod text_file;
pub mod tls;
pub mod tls_roots;
pub mod tunnel;
#[cfg(windows)]
mod windows_files;
pub mod windows_formats;

#[cfg(target_os = "linux")]
pub use self::files::container::is_in_own_image;
#[cfg(unix)]
pub use self::files::{HostFiles, SNAPSHOT_MOUNT_SOURCE};
#[cfg(windows)]
pub use self::windows_files::HostFiles;
pub use self::{
    blocking::ThreadPool,
    cache::{CacheSettings, PageCache, client_cache},
    cipher::fastest_cipher,
    clock::{OsRandom, SystemClock},
    disk::{DataDir, read_json_or_warn},
    hooks::HookRunner,
    host::ThisHost,
    http_client::tls_error,
    installer::{TRIAL_REPORTED_PREFIX, ThisProgram, TrialDataDir, install_program, remove_retired},
    memory_dir::MemoryDir,
    net::UdpNet,
    os::{FileLock, host_name, lock_file, private_dir, sync_dir},
};

/// The container image exists only for Linux.
#[cfg(not(target_os = "linux"))]
pub fn is_in_own_image() -> bool {
    false
}
