//! The offer of a second copy during a setup, and the regular reading of the built-in storage.

use std::path::Path;

use node_admin::storage::copy::{Disk, DiskArgs, NewCopy, Target};
use node_s3::client::Address;
use node_session::{
    error::CliError,
    session::OperatorSession,
    storage::{
        args::BucketArgs,
        location::{self, Keys},
    },
    terminal::{input, output::Output},
};
use protocol::{
    limits,
    record::{LocationSettings, Storage},
};

use super::{
    Args,
    prompt::{Rejected, until_valid},
    state::{Stage, State},
    storage::ask_credential,
};

/// The name of the copy.
const NAME: &str = "second";
const QUESTION: &str = "Where should a second copy go, in case the first is lost? Give an S3 address or the mount \
    point of another disk.";
const LATER: &str = "later";

/// Asks for the location of a copy, if a person is answering the questions of a new setup.
pub async fn ask(args: &Args, state: &State, home: &Path, output: Output) -> Result<Option<Target>, CliError> {
    if state.stage == Stage::Done || !input::can_ask(output) || args.root.passphrase_file.is_some() {
        return Ok(None);
    }
    until_valid(true, async || {
        let answer = input::ask(QUESTION, Some(LATER)).map_err(Rejected::Fatal)?;
        if [LATER, "no", "n", "none"].contains(&answer.to_lowercase().as_str()) {
            return Ok(None);
        }
        if let Address::Directory(path) = location::parse(&answer)? {
            let address = Some(state.address.clone());
            let options = DiskArgs { address, no_service: !state.is_service, ..DiskArgs::default() };
            let disk = Disk::check(&path, options, home).and_then(|disk| {
                state.directory.iter().try_for_each(|primary| disk.refuse_same_disk(primary)).map(|()| disk)
            });
            let disk =
                disk.map_err(|error| error.hint("Give the mount point of another disk, or press Enter to skip."))?;
            return Ok(Some(Target::Disk(disk)));
        }
        let options = BucketArgs::default();
        let copy = location::read_storage(&answer, &options, NAME)?;
        let keys = Keys::Cluster(ask_credential().map_err(Rejected::Fatal)?);
        Ok(Some(Target::Bucket(Box::new((copy, options, keys)))))
    })
    .await
}

/// Adds the copy, and returns the summary's line about copies. A failure is only reported, because backups work.
pub async fn add(
    session: &OperatorSession,
    storage: &Storage,
    home: &Path,
    target: Option<Target>,
    output: Output,
) -> String {
    let mut names: Vec<String> = storage.copies().into_iter().map(|copy| copy.storage.name).collect();
    if let Some(target) = target {
        output.status("Testing the second copy.");
        match Box::pin(NewCopy::new(NAME).add(session, home, target, output)).await {
            Ok(added) => {
                output.status(&added.summary);
                names.push(NAME.into());
            }
            Err(error) => output.note(&format!("Warning: the second copy is not ready: {error}")),
        }
    }
    if names.is_empty() {
        "none; add one with `nuthatch storage copy add`".into()
    } else {
        format!("{}; print `nuthatch storage copy list --sheet`", names.join(", "))
    }
}

/// Has the leader read the built-in storage once a month, which costs nothing and finds a failing disk early.
pub async fn read_regularly(session: &OperatorSession, storage: &Storage) -> Result<(), CliError> {
    let primary = storage.primary();
    let settings = LocationSettings { read_every_secs: Some(limits::COPY_READ_EVERY_SECS), ..primary.settings };
    Ok(session.operator.set_copy(storage.repository, primary.slot, settings).await?)
}
