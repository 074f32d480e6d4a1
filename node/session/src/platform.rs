//! The parts of advice that differ between operating systems.

/// Completes "Run the command ...".
pub const AS_ADMIN: &str =
    if cfg!(windows) { "in a terminal opened with \"Run as administrator\"" } else { "with sudo" };

/// The owner of the machine's data directory.
pub const SYSTEM_OWNER: &str = if cfg!(windows) { "the system" } else { "root" };
