//! `node empty-trash` and `node restore-trash`, which work directly on the built-in storage's directory.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use env::Clock as _;
use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
use serde_json::json;

use super::{
    args::{NodeEmptyTrash, NodeRestoreTrash},
    choose,
};
use crate::{
    env::SystemClock,
    error::CliError,
    s3_server::trash::{self, RestoreStats, TrashStats},
    settings::Settings,
    terminal::{human, output::Output},
};

/// `node empty-trash`.
pub fn empty(args: &NodeEmptyTrash, output: Output) -> Result<(), CliError> {
    let directory = enter_storage(&args.config)?;
    let TrashStats { objects, bytes } =
        trash::empty(Path::new("."), !args.yes).map_err(|error| failed("empty the trash in", &directory, &error))?;
    let object = json!({ "acted": args.yes, "objects": objects, "bytes": bytes });
    let amount = amount(objects, bytes);
    if objects == 0 {
        output.result(object, || "The trash is empty.".into());
    } else if choose::decided(
        output,
        args.yes,
        &[format!("permanently remove {amount} from the trash")],
        object.clone(),
    ) {
        output.result(object, || format!("Removed {amount} from the trash."));
    }
    Ok(())
}

/// `node restore-trash`.
pub fn restore(args: &NodeRestoreTrash, output: Output) -> Result<(), CliError> {
    let since = args.since.time.resolve(SystemClock::new().now())?;
    let directory = enter_storage(&args.config)?;
    let RestoreStats { restored: TrashStats { objects, bytes }, present } =
        trash::restore(Path::new("."), since, !args.yes)
            .map_err(|error| failed("restore from the trash in", &directory, &error))?;
    let object =
        json!({ "acted": args.yes, "since_ms": since.0, "objects": objects, "bytes": bytes, "present": present });
    let restored = format!("{} deleted since {since}", amount(objects, bytes));
    if present > 0 {
        output.note(&format!("Skipping {} that the storage has again.", human::counted(present, "deleted object")));
    }
    if choose::decided(output, args.yes, &[format!("restore {restored}")], object.clone()) {
        output.result(object, || format!("Restored {restored}.\n{}", reindex_advice("NAME")));
    }
    Ok(())
}

/// The step that follows once objects are back in the storage `name`.
pub fn reindex_advice(name: &str) -> String {
    format!("Next, turn pruning off and rebuild the index: nuthatch storage prune {name} --disable --reindex")
}

/// `3 objects (1.20 MB)`.
pub fn amount(objects: u64, bytes: u64) -> String {
    format!("{} ({})", human::counted(objects, "object"), human::bytes(bytes))
}

/// Makes the storage's directory the working directory, and returns its configured path.
///
/// Root continues as the directory's owner. New directories then belong to the storage, and no link that the
/// storage's user planted is followed with root's rights. That user may be unable to reach the directory by its path,
/// as with systemd's `DynamicUser`, so all further paths are relative.
fn enter_storage(config: &Path) -> Result<PathBuf, CliError> {
    let Some(storage) = Settings::load(config)?.storage else {
        return Err(CliError::usage(format!("{} does not configure the storage role", config.display()))
            .hint("Give the configuration of the node that runs the built-in storage."));
    };
    let enter = || {
        std::env::set_current_dir(&storage.dir)?;
        let owner = fs::metadata(".")?;
        if Uid::effective().is_root() && owner.uid() != 0 {
            setgroups(&[])?;
            setgid(Gid::from_raw(owner.gid()))?;
            setuid(Uid::from_raw(owner.uid()))?;
        }
        trash::is_storage(Path::new("."))
    };
    match enter() {
        Ok(true) => Ok(storage.dir),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("open", &storage.dir, &error)),
        _ => Err(CliError::not_found(format!("{} holds no storage", storage.dir.display()))
            .hint("Run this on the storage's machine, and check that its disk is mounted.")),
    }
}

fn failed(verb: &str, directory: &Path, error: &io::Error) -> CliError {
    CliError::file(verb, directory, error).hint(match error.kind() {
        io::ErrorKind::PermissionDenied => "Run this as root or as the storage's user.",
        _ => "Check the disk, and then repeat the command to continue.",
    })
}
