//! The hooks whose scripts are part of the program, and the stubs with which a machine's owner allows them.
//!
//! Invariant: a stub holds neither a script nor the program's path, so it stays valid when the program is upgraded or
//! moved, and an agent never has to write to the directory of hooks.

use std::{io, path::Path, process::Command};

use crate::text_file;

/// The variable in which a hook finds the program that runs it.
pub(crate) const PROGRAM_VARIABLE: &str = "NUTHATCH_PROGRAM";

const CONTAINERS_SCRIPT: &str = include_str!("../../../deploy/actions/containers");
pub(crate) const DATABASES_SCRIPT: &str = include_str!("../../../deploy/actions/dump-databases");

/// A hook whose script is part of the program.
#[derive(Debug, Clone, Copy)]
pub struct BuiltInHook {
    /// Its name in policies, and in the directory of hooks.
    pub name: &'static str,
    /// The word with which `hook install` selects it.
    pub set: &'static str,
    /// Its shell script.
    pub script: &'static str,
}

/// All built-in hooks.
pub const ALL: [BuiltInHook; 4] = [
    BuiltInHook { name: "dump-containers", set: "containers", script: CONTAINERS_SCRIPT },
    BuiltInHook { name: "stop-containers", set: "containers", script: CONTAINERS_SCRIPT },
    BuiltInHook { name: "start-containers", set: "containers", script: CONTAINERS_SCRIPT },
    BuiltInHook { name: "dump-databases", set: "databases", script: DATABASES_SCRIPT },
];

impl BuiltInHook {
    /// The built-in hook of this name.
    pub fn named(name: &str) -> Option<Self> {
        ALL.into_iter().find(|hook| hook.name == name)
    }

    /// The text of its stub. Installed stubs are recognised by it, so it must not change.
    pub fn stub(self) -> String {
        format!(
            "#!/bin/sh\n\
             # Written by `nuthatch hook install {}`. Remove this file to forbid the hook.\n\
             exec \"${{{PROGRAM_VARIABLE}:-nuthatch}}\" hook run {}\n",
            self.set, self.name
        )
    }

    /// The command that runs its script.
    pub fn command(self) -> Command {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", self.script, self.name]);
        command
    }
}

/// Whether `program` is the unedited stub of a hook that makes dumps. Such a hook stops nothing and keeps the previous
/// dump if it fails, so the backup can go on. Nothing is known about a user's script, even if it calls that hook.
pub(crate) fn is_dump_stub(name: &str, program: &Path) -> bool {
    let Some(hook) = BuiltInHook::named(name).filter(|hook| hook.name.starts_with("dump-")) else { return false };
    let stub = hook.stub();
    text_file::read_bytes(program, stub.len() as u64).is_ok_and(|content| *content == stub.as_bytes())
}

/// A path of this process's program. It also works after an upgrade has replaced the file during a backup.
pub(crate) fn running_program_path() -> String {
    format!("/proc/{}/exe", std::process::id())
}

/// Adds the command that installs a built-in hook to the error that it is missing.
pub(crate) fn advise_installation(name: &str, error: io::Error) -> io::Error {
    match BuiltInHook::named(name) {
        Some(BuiltInHook { set, .. }) if error.kind() == io::ErrorKind::NotFound => {
            io::Error::other(format!("it is not installed: run `nuthatch hook install {set}` as root on the machine"))
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_script_of_the_same_length_is_no_stub() {
        let stub = BuiltInHook::named("dump-databases").unwrap().stub();
        for (content, expected) in [(stub.replace("exec", "eval"), false), (stub, true)] {
            let mut file = tempfile::NamedTempFile::new().unwrap();
            io::Write::write_all(&mut file, content.as_bytes()).unwrap();
            assert_eq!(is_dump_stub("dump-databases", file.path()), expected);
        }
    }
}
