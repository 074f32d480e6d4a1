//! The implementations of the `env` traits for a real machine, and the text formats that they need for alerts and logs.

mod blocking;
mod cache;
mod clock;
mod directory;
mod disk;
mod dns;
mod files;
mod fs_snapshot;
mod hooks;
mod host;
mod http_client;
pub mod human;
mod installer;
mod net;
pub mod notify;
pub mod passphrase;
pub mod proxy;
mod secrets;
pub mod text;
pub mod text_file;
pub mod tunnel;

pub use self::{
    blocking::ThreadPool,
    cache::{CacheSettings, PageCache, client_cache},
    clock::{OsRandom, SystemClock},
    directory::{FileLock, give_to_owner, lock_file, private_dir, sync_dir},
    disk::DataDir,
    files::{HostFiles, SNAPSHOT_MOUNT_SOURCE},
    hooks::Hooks,
    host::{ThisHost, host_name},
    installer::{REPORTED, ThisProgram, Unwritten},
    net::UdpNet,
};
