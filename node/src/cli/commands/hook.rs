//! `nuthatch hook`: installs and runs the hooks that come with the program.

use std::{
    fs::{DirBuilder, Permissions},
    io::{self, Write as _},
    os::unix::{
        fs::{DirBuilderExt as _, PermissionsExt as _},
        process::CommandExt as _,
    },
    path::Path,
};

use clap::builder::PossibleValuesParser;
use node_host::{
    HookRunner,
    built_in_hooks::{self, BuiltInHook},
    os, text_file,
};
use node_session::{
    command,
    error::{CliError, CommandExit},
    session::absolute_path,
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

const STUB_MODE: u32 = 0o755;

/// Allow the hooks for containers and databases on this machine.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each command's help is at its arguments")]
pub enum HookCommand {
    Install(HookInstallArgs),
    Run(HookRunArgs),
}

/// Allow policies to run the hooks for containers or for databases.
///
/// Run it as root on each machine. It writes stubs to /etc/nuthatch/actions. Their scripts are part of this program, so
/// an upgrade renews them. It never replaces a hook that you have written or edited.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<HookInstallReport<'_>>("\
Examples:
  sudo nuthatch hook install containers
  sudo nuthatch hook install databases"))]
pub struct HookInstallArgs {
    /// The hooks of the preset `containers`, or that of the preset `database`.
    #[arg(value_parser = ["containers", "databases"])]
    set: String,
}

/// Run a built-in hook now, as its stub does during a backup.
///
/// The output and the exit code are those of the hook, also with --json.
#[derive(Debug, clap::Args)]
#[command(after_long_help = "\
Example:
  sudo nuthatch hook run dump-containers")]
pub struct HookRunArgs {
    /// The hook.
    #[arg(value_parser = PossibleValuesParser::new(built_in_hooks::ALL.map(|hook| hook.name)))]
    name: String,
}

#[derive(Serialize, JsonSchema)]
struct HookInstallReport<'a> {
    directory: &'a Path,
    hooks: Vec<&'static str>,
    /// Those that were not installed yet.
    written: Vec<&'static str>,
}

/// Runs a `hook` command.
pub async fn run(command: HookCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        HookCommand::Install(args) => install(&args.set, output),
        HookCommand::Run(HookRunArgs { name }) => {
            let hook = BuiltInHook::named(&name).ok_or_else(|| CliError::usage(format!("there is no hook {name}")))?;
            let error = hook.command().exec();
            Err(CliError::file("run", Path::new("/bin/sh"), &error))
        }
    }
}

/// Writes the missing stubs of a set of hooks. A stub is a small file that runs the script built into this program.
fn install(set: &str, output: CommandOutput) -> Result<CommandExit, CliError> {
    let directory = absolute_path(&HookRunner::default().0)?;
    let hooks: Vec<BuiltInHook> = built_in_hooks::ALL.into_iter().filter(|hook| hook.set == set).collect();
    let failed = |verb: &str, path: &Path, error: io::Error| {
        let failure = CliError::file(verb, path, &error);
        if error.kind() == io::ErrorKind::PermissionDenied {
            failure.hint("Run this command as root.")
        } else {
            failure
        }
    };

    let created = DirBuilder::new().recursive(true).mode(STUB_MODE).create(&directory);
    created.map_err(|error| failed("create", &directory, error))?;
    let trusted = os::canonical(&directory).and_then(|directory| os::check_trusted(&directory));
    trusted.map_err(|error| CliError::invalid(format!("no hook can run from {}: {error}", directory.display())))?;

    // All files are checked first, so that a refusal changes none.
    let mut missing = Vec::new();
    for hook in &hooks {
        let path = directory.join(hook.name);
        match inspect_stub(*hook, &path).map_err(|error| failed("read", &path, error))? {
            StubState::Installed => {}
            StubState::Replaceable => missing.push(*hook),
            StubState::Foreign => {
                let cause = format!("{} is your own hook, or a copy from another release", path.display());
                return Err(CliError::invalid(cause).hint("To replace it, rename it and run this command again."));
            }
        }
    }
    for hook in &missing {
        write_stub(*hook, &directory).map_err(|error| failed("write", &directory.join(hook.name), error))?;
    }

    let names = |hooks: &[BuiltInHook]| hooks.iter().map(|hook| hook.name).collect::<Vec<_>>();
    output.result(HookInstallReport { directory: &directory, hooks: names(&hooks), written: names(&missing) }, || {
        let preset = if set == "databases" { "database" } else { set };
        format!(
            "{} in {}: {}.\nAn administrator puts them to use with {policy_set}.",
            if missing.is_empty() { "Already installed" } else { "Installed" },
            directory.display(),
            names(&hooks).join(", "),
            policy_set = command!("nuthatch policy set client:NAME --preset {}", preset).as_written()
        )
    });
    Ok(CommandExit::Success)
}

/// The entry at the path of a stub.
#[derive(Debug, PartialEq, Eq)]
enum StubState {
    /// The stub, ready to run.
    Installed,
    /// Nothing, the stub with other permissions, or an exact copy of the script that the stub runs.
    Replaceable,
    /// Something that would be lost.
    Foreign,
}

fn inspect_stub(hook: BuiltInHook, path: &Path) -> io::Result<StubState> {
    let metadata = match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(StubState::Replaceable),
        found => found?,
    };
    if !metadata.is_file() || metadata.len() > hook.script.len() as u64 {
        return Ok(StubState::Foreign);
    }
    let content = text_file::read_bytes(path, metadata.len())?;
    let is_stub = *content == hook.stub().as_bytes();
    let can_run = metadata.permissions().mode() & 0o100 != 0 && os::check_trusted(&os::canonical(path)?).is_ok();
    Ok(if is_stub && can_run {
        StubState::Installed
    } else if is_stub || *content == hook.script.as_bytes() {
        StubState::Replaceable
    } else {
        StubState::Foreign
    })
}

/// Replaces the file in one step, because a backup may start it at any time.
fn write_stub(hook: BuiltInHook, directory: &Path) -> io::Result<()> {
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(hook.stub().as_bytes())?;
    file.as_file().set_permissions(Permissions::from_mode(STUB_MODE))?;
    file.as_file().sync_all()?;
    file.into_temp_path().persist(directory.join(hook.name))?;
    node_host::sync_dir(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_stub_and_an_exact_copy_of_its_script_may_be_replaced() {
        let directory = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir().unwrap();
        let hook = BuiltInHook::named("dump-databases").unwrap();
        let path = directory.path().join(hook.name);
        assert_eq!(inspect_stub(hook, &path).unwrap(), StubState::Replaceable);
        for (content, mode, expected) in [
            (hook.stub(), 0o755, StubState::Installed),
            (hook.stub(), 0o644, StubState::Replaceable),
            (hook.stub(), 0o775, StubState::Replaceable),
            (hook.script.to_owned(), 0o755, StubState::Replaceable),
            (format!("{}true\n", hook.stub()), 0o755, StubState::Foreign),
            (format!("{}true\n", hook.script), 0o755, StubState::Foreign),
            ("true\n".to_owned(), 0o644, StubState::Foreign),
        ] {
            let mut file = std::fs::File::create(&path).unwrap();
            file.write_all(content.as_bytes()).unwrap();
            file.set_permissions(Permissions::from_mode(mode)).unwrap();
            assert_eq!(inspect_stub(hook, &path).unwrap(), expected, "{mode:o}, {} bytes", content.len());
        }

        write_stub(hook, directory.path()).unwrap();
        let link = directory.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        assert_eq!(inspect_stub(hook, &path).unwrap(), StubState::Installed);
        assert_eq!(inspect_stub(hook, &link).unwrap(), StubState::Foreign);
    }
}
