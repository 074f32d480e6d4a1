//! The parts that commands and web pages share: sessions, settings, the terminal and the error type.
//!
//! It also has the options that commands share, the recovery sheet, and the logins and mounts of remotes. `CliError`
//! determines the exit code. No command is defined here.
//!
//! Dependencies run one way. Each module imports only modules that come before it.
//!
//! ```text
//! platform, real_env ◀── advice ◀── error ◀── borrowed, options, systemd, terminal ◀── child, home, remote, render
//! ◀── session, settings ◀── create, local, lookup, selection ◀── storage ◀── keys ◀── reader, sheet ◀── restore
//! ```

pub mod advice;
mod borrowed;
#[cfg(target_os = "linux")]
pub mod child;
pub mod create;
pub mod error;
pub mod home;
pub mod keys;
pub mod local;
pub mod lookup;
pub mod options;
pub mod platform;
pub mod reader;
pub mod real_env;
pub mod remote;
pub mod render;
pub mod restore;
pub mod selection;
pub mod session;
pub mod settings;
pub mod sheet;
pub mod storage;
#[cfg(target_os = "linux")]
pub mod systemd;
pub mod terminal;
