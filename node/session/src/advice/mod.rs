//! Adapts advice to its reader, so that a printed command works when it is pasted after the one that printed it.
//!
//! A command gets this run's options, `sudo` and the quoting of this system. Our own messages make a [`AdvisedCommand`] with
//! `command!`. Advice from orchestrators and from the ledger is text, in which [`render`] finds the commands.
//! Rendering a text again changes nothing.

mod command;
mod invocation;
mod sentences;
#[cfg(test)]
#[cfg(unix)]
mod tests;

use std::{
    path::Path,
    sync::{
        OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use node_host::os;

pub use self::command::{AdvisedCommand, ShellWord};
use self::invocation::{AdviceScope, ThisInvocation};
use crate::command;

/// The agent's configuration in the data directory. Only the systemd unit has its configuration elsewhere.
pub const AGENT_CONFIG: &str = "client.toml";
/// The directories in which a package or an admin installs a unit.
const UNIT_DIRECTORIES: [&str; 4] =
    ["/etc/systemd/system", "/usr/local/lib/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system"];

static INVOCATION: OnceLock<ThisInvocation> = OnceLock::new();
static READER_NEEDS_SUDO: AtomicBool = AtomicBool::new(false);

/// Adds `sudo` to the commands that this process advises from now on. It is for a service whose admin is root.
pub fn advise_with_sudo() {
    READER_NEEDS_SUDO.store(true, Relaxed);
}

/// Whether [`advise_with_sudo`] was called.
pub fn reader_needs_sudo() -> bool {
    READER_NEEDS_SUDO.load(Relaxed)
}

/// Records the command line of this process. Until then, advice is rendered as it is written.
///
/// `parsed` needs to define only the running command. `all_commands` is called when the first command is advised.
pub fn remember_invocation(parsed: &clap::Command, matches: &clap::ArgMatches, all_commands: fn() -> clap::Command) {
    INVOCATION.get_or_init(|| ThisInvocation::new(parsed, matches, all_commands, has_sudo()));
}

/// Renders advice about this command or this machine.
pub fn render(text: &str) -> String {
    render_in(AdviceScope::ThisMachine, text)
}

/// Renders advice about the fleet. Its commands for clients are for other machines, and stay as they are.
pub fn render_for_fleet(text: &str) -> String {
    render_in(AdviceScope::Fleet, text)
}

fn render_in(scope: AdviceScope, text: &str) -> String {
    INVOCATION.get().map_or_else(|| text.to_owned(), |invocation| invocation.render(scope, text))
}

/// The command that starts the agent of a data directory. A service exists only for that of the machine.
pub fn start_agent_command(data_dir: &Path) -> String {
    let sudo = if has_sudo() { "sudo " } else { "" };
    let is_of_machine = data_dir == os::system_data_dir();
    if is_of_machine && !cfg!(target_os = "linux") {
        format!("{sudo}{}", command!("nuthatch node service install").as_written().line())
    } else if is_of_machine && has_agent_unit() {
        format!("{sudo}systemctl enable --now nuthatch-client")
    } else {
        let run = command!("nuthatch node run --config {}", ShellWord::path(&data_dir.join(AGENT_CONFIG)));
        format!("{sudo}{}", run.as_written().line())
    }
}

/// The command that starts the machine's agent, as a phrase that completes "run" for an ordinary user.
pub fn start_machine_agent_phrase() -> String {
    format!("`{}` {}", start_agent_command(&os::system_data_dir()), crate::platform::AS_ADMIN)
}

fn has_agent_unit() -> bool {
    let has_unit = |directory: &&str| Path::new(directory).join("nuthatch-client.service").exists();
    Path::new("/run/systemd/system").is_dir() && UNIT_DIRECTORIES.iter().any(has_unit)
}

/// Whether the reader typed `sudo nuthatch`. A shell that sudo has started needs no sudo again.
fn has_sudo() -> bool {
    let command = std::env::var("SUDO_COMMAND").unwrap_or_default();
    let program = command.split(' ').next().unwrap_or_default();
    program.ends_with("/nuthatch") && os::is_elevated()
}
