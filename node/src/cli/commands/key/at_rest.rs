//! The passphrase with which keys are sealed on a disk.

use std::{io, path::Path};

use ::env::Disk as _;
use actors::client::Profile;
use serde_json::json;

use crate::cli::{args::KeyChangePassphrase, session::absolute};
use crate::{
    env::DataDir,
    error::CliError,
    terminal::{input, output::Output, text},
};

/// Who works with the keys of a client, of a node, or of an operator has one of these locks.
const LOCKS: [&str; 5] = ["node", "backup", "profile", "enroll", "lock"];

/// `key change-passphrase`.
pub fn change_passphrase(args: &KeyChangePassphrase, output: Output) -> Result<(), CliError> {
    let path = match &args.home {
        Some(home) => absolute(home)?,
        None => args.data.path()?,
    };
    let refused = |error: io::Error| CliError::file("use the directory", &path, &error);
    let vacant = || {
        CliError::not_found(format!("there are no keys in {}", path.display()))
            .hint("Say where they are: --data-dir DIR, or --home DIR.")
    };
    if !path.is_dir() {
        return Err(vacant());
    }
    let disk = DataDir::open(&path).map_err(refused)?;
    if !args.remove {
        warn(&disk)?;
    }
    let passphrase = match args.remove {
        true => None,
        false => Some(input::new_passphrase(args.passphrase_file.as_deref(), "these keys")?),
    };
    let guards: io::Result<Vec<_>> = LOCKS.iter().map(|lock| disk.lock(lock)).collect();
    let _guards = guards.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => {
            CliError::new("busy", format!("something works with the keys in {}", path.display()))
                .hint("Stop the node that runs with them, or wait until its backup has ended.")
        }
        _ => refused(error),
    })?;
    let files = disk.change_passphrase(passphrase.as_ref().map(|text| text.as_str())).map_err(refused)?;
    if files == 0 {
        return Err(vacant());
    }
    output.result(json!({ "directory": path, "files": files, "sealed": passphrase.is_some() }), || {
        let directory = text::safe_path(Path::new(&path));
        match passphrase {
            Some(_) => format!("The keys in {directory} are sealed: whatever works with them needs the passphrase."),
            None => format!("The keys in {directory} are open: whoever has the disk has them."),
        }
    });
    Ok(())
}

/// A passphrase can be forgotten.
fn warn(disk: &DataDir) -> Result<(), CliError> {
    match Profile::load(disk)? {
        Some(client) if !client.present().is_kit_kept() => tracing::warn!(
            "if this passphrase is ever forgotten, nobody can read the backups of this machine: first keep its recovery kit \
             (nuthatch key export, nuthatch key check)"
        ),
        Some(_) => {}
        None => tracing::warn!("keep this passphrase somewhere else, too: without it these keys are lost"),
    }
    Ok(())
}
