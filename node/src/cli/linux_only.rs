//! Explains the commands that the programs for Windows and macOS lack.

use std::ffi::OsStr;

use node_session::{command, error::CliError};
use protocol::system::System;

const ON_SERVER: &str = "Run it on the server.";

/// Each command, with the advice for other systems.
const COMMANDS: &[(&[&str], &str)] = &[
    (&["setup"], "Run it on a Linux server, and then run `nuthatch enroll` here."),
    (&["demo"], "`nuthatch self-test` tries a backup and a restore here, without a server."),
    (&["mount"], "Browse snapshots with `nuthatch web`."),
    (&["boot"], "Run it on a Linux host with libvirt."),
    (&["import"], "Import on an enrolled Linux machine, or restore the old backup here and back it up."),
    (&["hook"], "Put a hook of your own into the directory that `nuthatch --help` names."),
    (&["node", "vouch"], ON_SERVER),
    (&["node", "empty-trash"], ON_SERVER),
    (&["node", "restore-trash"], ON_SERVER),
];

/// The error for arguments that name a command which `system` lacks.
pub fn refusal(system: System, args: &[impl AsRef<OsStr>]) -> Option<CliError> {
    if system == System::Linux {
        return None;
    }
    let words: Vec<&str> = args.iter().filter_map(|arg| arg.as_ref().to_str()).filter(|arg| *arg != "--json").collect();
    let (names, advice) = COMMANDS.iter().find(|(names, _)| words.starts_with(names))?;
    let refused = command!("nuthatch").args(*names);
    Some(CliError::linux_only(&refused.to_string()).hint(*advice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_commands_are_refused_only_on_other_systems() {
        let error = refusal(System::Windows, &["--json", "node", "vouch", "--config", "x"]).unwrap();
        assert_eq!(error.message, "`nuthatch node vouch` is available only on Linux");
        assert!(refusal(System::Linux, &["setup"]).is_none());
        assert!(refusal(System::MacOs, &["find", "setup"]).is_none());
    }
}
