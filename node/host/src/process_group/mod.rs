//! A child process with its descendants: a process group on Unix, and a job object on Windows.

#[cfg_attr(unix, path = "unix.rs")]
#[cfg_attr(windows, path = "windows.rs")]
mod system;

pub use self::system::ProcessGroup;
