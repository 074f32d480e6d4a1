//! Asks a guided `recover` about the owners who have no account on this machine, because their ids may be somebody else's.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    process::Command,
};

use actors_client::{Client, SnapshotReader as _, snapshots::StateLayer};
use env::Env;
use node_host::{
    os,
    text::{escape_controls, shell_word},
};
use node_session::{
    error::CliError,
    terminal::{
        input,
        output::{CommandOutput, print_stderr},
    },
};
use protocol::{
    format::tree::Entry,
    path::{OsStr, OsStrExt as _, Path, PathBuf, is_windows},
};

use super::RecoverArgs;

/// The ids that Linux gives to people, as opposed to services.
const PERSON_IDS: Range<u32> = 1000..60_000;

/// Has each missing account created, or records who gets its files. `folders` are the users' folders.
pub async fn settle(
    env: &Env,
    client: &mut Client,
    args: &mut RecoverArgs,
    (layers, folders): (&[StateLayer], &[PathBuf]),
    output: CommandOutput,
) -> Result<(), CliError> {
    if !cfg!(target_os = "linux") || !os::is_elevated() {
        return Ok(());
    }
    for (name, id) in missing_accounts(env, client, layers, folders).await {
        let shown = escape_controls(&name);
        if !args.answers.substitute_owners.contains_key(&name) {
            let question = format!("The account {shown} does not exist on this machine. Create it?");
            if args.may_ask && input::confirm_or_stop(&question).await? && create_account(env, &name, id, output) {
                continue;
            }
            let substitute = if args.may_ask { ask_substitute(env).await? } else { "root".into() };
            args.answers.substitute_owners.insert(name.clone(), substitute);
            args.answers.save(env);
        }
        let substitute = escape_controls(&args.answers.substitute_owners[&name]);
        output.note(&format!("This machine has no account {shown}, so its files go to {substitute}."));
    }
    Ok(())
}

/// The names and former ids of the people without an account, and of such services if they own something in `folders`.
/// The other services come back with their programs.
async fn missing_accounts(
    env: &Env,
    client: &mut Client,
    layers: &[StateLayer],
    folders: &[PathBuf],
) -> BTreeMap<String, u32> {
    let mut missing = BTreeMap::new();
    for layer in layers.iter().filter(|layer| !layer.region.roots().any(is_windows)) {
        // The restore reports a snapshot that cannot be read.
        let Ok(snapshot) = client.show(&layer.record).await else { continue };
        let users = snapshot.manifest.users.iter();
        let users = users.map(|user| (String::from_utf8_lossy(&user.name.0).into_owned(), user.id));
        let unknown: Vec<_> = users.filter(|(name, id)| *id != 0 && !has_account(env, name)).collect();

        let mut owners_in_folders = BTreeSet::new();
        if unknown.iter().any(|(_, id)| !PERSON_IDS.contains(id)) {
            let mut visit = |path: &Path, entry: &Entry| {
                if layer.region.contains(path) && folders.iter().any(|folder| path.starts_with(folder)) {
                    owners_in_folders.insert(entry.attributes.uid);
                }
                true
            };
            for folder in folders.iter().filter(|folder| layer.region.overlaps(folder)) {
                let _ = client.ls(&layer.record, folder.clone(), true, &mut visit).await;
            }
        }
        missing.extend(unknown.into_iter().filter(|(_, id)| PERSON_IDS.contains(id) || owners_in_folders.contains(id)));
    }
    missing
}

fn has_account(env: &Env, name: &str) -> bool {
    env.files.user_id(OsStr::from_bytes(name.as_bytes())).is_some()
}

/// Creates an account without a password, with its former id if that is free. Returns whether that has worked.
fn create_account(env: &Env, name: &str, id: u32, output: CommandOutput) -> bool {
    let is_person = PERSON_IDS.contains(&id);
    let mut useradd = Command::new("useradd");
    useradd.arg("--no-create-home");
    useradd.args(if is_person { ["--shell", "/bin/bash"].as_slice() } else { &["--system"] });
    if env.files.group_id(OsStr::from_bytes(name.as_bytes())).is_some() {
        useradd.arg(format!("--gid={name}"));
    } else {
        useradd.arg("--user-group");
    }
    if env.files.user(id).is_none() {
        useradd.arg(format!("--uid={id}"));
    }

    let failure = match useradd.args(["--", name]).output() {
        Ok(done) if done.status.success() => None,
        Ok(done) => Some(String::from_utf8_lossy(&done.stderr).trim().to_owned()),
        Err(error) => Some(format!("cannot run useradd: {error}")),
    };
    if let Some(failure) = &failure {
        output.note(&format!("The account could not be created: {}", escape_controls(failure)));
    } else if is_person {
        output
            .note(&format!("Created it. To let its owner log in, run: passwd {}", escape_controls(&shell_word(name))));
    }
    failure.is_none()
}

async fn ask_substitute(env: &Env) -> Result<String, CliError> {
    loop {
        let name = input::ask_or_stop("Which account should get its files?", Some("root")).await?;
        if has_account(env, &name) {
            return Ok(name);
        }
        print_stderr(&format!("There is no account {}.", escape_controls(&name)));
    }
}
