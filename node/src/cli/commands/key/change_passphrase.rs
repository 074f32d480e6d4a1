//! `nuthatch key change-passphrase`: encrypts the keys in a data directory or an operator's directory.

use std::{
    io,
    path::{Path, PathBuf},
};

use ::env::Disk as _;
use actors_client::ClientProfile;
use node_host::{DataDir, text};
use node_session::{
    error::CliError,
    options::args::DataArgs,
    session::absolute_path,
    terminal::{input, json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

/// A process that uses the keys of an operator holds this lock.
const OPERATOR_LOCK: &str = "lock";

/// Set, change or remove the passphrase of the keys on this machine.
///
/// The passphrase encrypts the key files, so a stolen disk or a copy of the files does not reveal the keys. Every
/// command that uses the keys then reads the passphrase from the file in NUTHATCH_PASSPHRASE_FILE, from the output of
/// the command in NUTHATCH_PASSPHRASE_COMMAND, or from the terminal. If either variable is set when a machine enrolls,
/// its keys are never written unencrypted.
///
/// Stop any node that uses the keys first, and give it one of the two variables afterwards. If you forget the
/// passphrase, only the recovery kit can decrypt the backups.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ChangePassphraseReport<'_>>("\
Examples:
  nuthatch key change-passphrase
  nuthatch key change-passphrase --home ~/.config/nuthatch
  NUTHATCH_PASSPHRASE_COMMAND='pass show nuthatch' \\
    nuthatch snapshot create /home"))]
pub struct ChangePassphraseArgs {
    /// Read the new passphrase from the first line of this file instead of asking for it.
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    /// Remove the passphrase and store the keys unencrypted.
    #[arg(long, conflicts_with = "passphrase_file")]
    remove: bool,
    /// Change the keys in this operator's directory instead of a data directory.
    #[arg(long, value_name = "DIR", help_heading = "Location")]
    home: Option<PathBuf>,
    #[command(flatten)]
    data: DataArgs,
}

#[derive(Serialize, JsonSchema)]
struct ChangePassphraseReport<'a> {
    directory: &'a Path,
    files: usize,
    sealed: bool,
}

pub fn run(args: &ChangePassphraseArgs, output: CommandOutput) -> Result<(), CliError> {
    let path = match &args.home {
        Some(home) => absolute_path(home)?,
        None if args.data.agent().is_some() => return Err(node_session::local::needs_keys_error()),
        None => args.data.path()?,
    };
    let refused = |error: io::Error| CliError::file("use the directory", &path, &error);
    let vacant = || {
        CliError::not_found(format!("there are no keys in {}", path.display()))
            .hint("Give their directory with --data-dir DIR or --home DIR.")
    };
    if !path.is_dir() {
        return Err(vacant());
    }
    let disk = DataDir::open(&path).map_err(refused)?;
    if !args.remove {
        warn_of_forgetting(&disk)?;
    }
    let passphrase =
        if args.remove { None } else { Some(input::new_passphrase(args.passphrase_file.as_deref(), "these keys")?) };
    let locks = actors_client::state::KEY_LOCKS.iter().map(|lock| lock.name).chain([OPERATOR_LOCK]);
    let guards: io::Result<Vec<_>> = locks.map(|lock| disk.lock(lock)).collect();
    let _guards = guards.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => CliError::busy(format!("another process is using the keys in {}", path.display()))
            .hint("Stop the node that uses them, or wait for the backup to finish."),
        _ => refused(error),
    })?;
    let files = disk.change_passphrase(passphrase.as_ref().map(|text| text.as_str())).map_err(refused)?;
    if files == 0 {
        return Err(vacant());
    }
    output.result(ChangePassphraseReport { directory: &path, files, sealed: passphrase.is_some() }, || {
        let directory = text::safe_path(&path);
        match passphrase {
            Some(_) => format!("The keys in {directory} are encrypted. Commands that use them need the passphrase."),
            None => format!("The keys in {directory} are not encrypted. Anyone with the disk can read them."),
        }
    });
    Ok(())
}

/// Warns about the consequences of a forgotten passphrase.
fn warn_of_forgetting(disk: &DataDir) -> Result<(), CliError> {
    match ClientProfile::load(disk)? {
        Some(client) if !client.current_keys().is_kit_confirmed() => tracing::warn!(
            "if you forget this passphrase, nobody can decrypt this machine's backups; save its recovery kit first \
             (nuthatch key export, nuthatch key check)"
        ),
        Some(_) => {}
        None => tracing::warn!("keep a copy of this passphrase elsewhere; the keys are lost without it"),
    }
    Ok(())
}
