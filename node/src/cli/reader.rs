//! Reading a client's snapshots: as the orchestrators know them, or as a storage shows them.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc};

use actors::client::{Guest, Reader, RingOpener, StorageReader};
use env::Env;
use protocol::{
    decided::SnapshotRecord,
    ids::LineageId,
    record::{Storage, StorageCredential},
};
use repo::{Cost, Damage, Kind, RepoError};
use serde_json::Value;
use tempfile::TempDir;

use super::{
    args::{BucketArgs, FromStorageArgs, ReadArgs, SnapshotAddress},
    clones as separate, kit as key,
    session::{ClientSession, reader_env},
    share,
    storage::location::read_source,
};
use crate::{
    env::RealEnv,
    error::CliError,
    s3::S3Storages,
    terminal::{human, output::Output, text::safe_path},
};

/// A client's snapshots, and who reads them.
pub struct ReaderSession {
    real: RealEnv,
    /// Reads them.
    pub reader: Box<dyn Reader>,
    beside: Beside,
    /// The data directory of who has none.
    _nowhere: Option<TempDir>,
}

/// What a storage shows beside a client's snapshots. Where orchestrators are asked, they
/// know, and there is nothing to tell.
#[derive(Debug, Default)]
struct Beside {
    undecided: Vec<SnapshotRecord>,
    missing: Vec<RangeInclusive<u64>>,
    damaged: Vec<(String, CliError)>,
}

impl ReadArgs {
    /// Opens the client whose keys are there.
    pub async fn open(&self, output: Output) -> Result<ReaderSession, CliError> {
        let (place, share) = (self.storage.place()?, self.share_file.as_deref().map(share::read).transpose()?);
        if place.is_none() && share.is_none() {
            let (real, client) = ClientSession::open(&self.data.path()?).await?.into_parts();
            return Ok(ReaderSession { real, reader: Box::new(client), beside: Beside::default(), _nowhere: None });
        }
        let place = match place {
            Some((address, options)) => Some(read_source(address, &options).await?),
            None => None,
        };
        let openers = self.storage.kit_file.as_deref().map(key::read_openers).transpose()?;
        let nowhere = (openers.is_some() || share.is_some()).then(tempfile::tempdir).transpose();
        let nowhere = nowhere.map_err(|error| CliError::file("make a directory in", &std::env::temp_dir(), &error))?;
        let real = match &nowhere {
            Some(directory) => reader_env(directory.path()).await?,
            None => reader_env(&self.data.path()?).await?,
        };
        let storages = S3Storages::new(real.env().clock.clone(), real.env().blocking.clone()).with_directories();
        let env = &Env { storages: Arc::new(storages), ..real.env().clone() };
        let stored = |reader: StorageReader| (Beside::of(&reader), Box::new(reader) as Box<dyn Reader>);
        let opened = match (&share, &place, &openers) {
            (Some(share), ..) => {
                Guest::open(real.env(), share).await.map(|guest| (Beside::default(), Box::new(guest) as _))
            }
            (_, Some((storage, credential)), Some(openers)) => {
                by_kit(env, storage, credential, openers, output).await.map(stored)
            }
            (_, Some((storage, credential)), None) => StorageReader::open(env, storage, credential).await.map(stored),
            (None, None, _) => Err(RepoError::internal("there is nothing to read from")),
        };
        match opened {
            Ok((beside, reader)) => {
                beside.tell(output);
                Ok(ReaderSession { real, reader, beside, _nowhere: nowhere })
            }
            Err(error) => {
                real.close().await;
                Err(error.into())
            }
        }
    }
}

/// By the first kit whose client has snapshots there: a machine that was several clients has a kit for each.
async fn by_kit(
    env: &Env,
    storage: &Storage,
    credential: &StorageCredential,
    kits: &[RingOpener],
    output: Output,
) -> Result<StorageReader, RepoError> {
    let mut failed = None;
    for (words, others) in kits.iter().zip((0..kits.len()).rev()) {
        match StorageReader::of_rings(env, storage, credential, words).await {
            Ok(reader) => {
                if others > 0 {
                    output.note(&format!(
                        "Note: this is what was backed up as client {}. The file has another recovery kit, for what was before: \
                         give it in a file of its own.",
                        words.client()
                    ));
                }
                return Ok(reader);
            }
            // Nothing was backed up yet with the newest one, perhaps: the first answer is about that.
            Err(error) if error.kind == Kind::NotFound => failed = failed.or(Some(error)),
            Err(error) => return Err(error),
        }
    }
    Err(failed.unwrap_or_else(|| RepoError::invalid("there is no recovery kit")))
}

impl FromStorageArgs {
    /// The storage to read from; none, if orchestrators are asked.
    fn place(&self) -> Result<Option<(&str, BucketArgs)>, CliError> {
        let Some(endpoint) = &self.endpoint else {
            return match self.credential.is_given() {
                false => Ok(None),
                true => Err(CliError::usage("a credential is only used with --from-storage")),
            };
        };
        let options = BucketArgs {
            bucket: self.bucket.clone(),
            allow_http: self.allow_http,
            prefix: self.prefix.clone(),
            region: self.region.clone(),
            credential: self.credential.clone(),
            virtual_host: self.virtual_host,
            ca_file: self.ca_file.clone(),
        };
        Ok(Some((endpoint, options)))
    }
}

impl ReaderSession {
    /// The seams.
    pub fn env(&self) -> &Env {
        self.real.env()
    }

    /// The one snapshot that a person means.
    pub async fn choose(&self, wanted: &str) -> Result<SnapshotRecord, CliError> {
        choose(&*self.reader, &self.beside.undecided, wanted).await
    }

    /// The snapshot that `SNAPSHOT[:PATH]` means.
    pub async fn resolve(&mut self, address: &SnapshotAddress, output: Output) -> Result<SnapshotRecord, CliError> {
        resolve(&mut *self.reader, &self.beside.undecided, address, output).await
    }

    /// The newest complete snapshots of other paths than this one has.
    pub async fn newest_of_others(&self, chosen: &SnapshotRecord) -> Result<Vec<SnapshotRecord>, CliError> {
        let snapshots = self.reader.snapshots().await?.into_iter();
        let others = snapshots.filter(|other| other.commit.complete && other.commit.lineage != chosen.commit.lineage);
        let newest: BTreeMap<LineageId, SnapshotRecord> = others.map(|other| (other.commit.lineage, other)).collect();
        Ok(newest.into_values().collect())
    }

    /// Commits that were stored like snapshots, and never became any.
    pub fn undecided(&self) -> &[SnapshotRecord] {
        &self.beside.undecided
    }

    /// Numbers of snapshots that a storage does not show though there were such, for scripts.
    pub fn missing_json(&self) -> Value {
        self.beside.missing.iter().cloned().flatten().take(MISSING_NAMED_MAX).collect()
    }

    /// Snapshots that a storage does not show, though there were such, or that cannot be read there.
    pub fn lost(&self) -> impl Iterator<Item = Damage> {
        let damage = |object, reason| Damage { object, reason, cost: Cost::Snapshot, files: Vec::new() };
        // One that cannot be read does not tell its number, which is among those that are missing.
        let missing = self.beside.missing_text().filter(|(count, _)| *count > self.beside.damaged.len() as u64);
        let missing = missing
            .map(|(_, numbers)| damage(format!("snapshot number {numbers}"), "the storage does not show it".into()));
        self.damaged().map(move |(object, why)| damage(object.to_owned(), why.message.clone())).chain(missing)
    }

    /// Snapshots of which a storage shows that they cannot be read, and why.
    pub fn damaged(&self) -> impl Iterator<Item = (&str, &CliError)> {
        self.beside.damaged.iter().map(|(object, why)| (&**object, why))
    }

    /// Says goodbye, and passes on how it went.
    pub async fn close<T>(self, done: Result<T, CliError>) -> Result<T, CliError> {
        let closed = self.reader.close().await;
        self.real.close().await;
        let done = done?;
        closed?;
        Ok(done)
    }
}

/// Missing snapshots whose numbers scripts are told.
const MISSING_NAMED_MAX: usize = 1000;

impl Beside {
    fn of(reader: &StorageReader) -> Self {
        let chain = reader.chain();
        let damaged = reader.damaged().iter().map(|(key, error)| (key.to_string(), CliError::from(error.clone())));
        Self { undecided: chain.undecided.clone(), missing: chain.missing.clone(), damaged: damaged.collect() }
    }

    fn tell(&self, output: Output) {
        for (object, why) in &self.damaged {
            output.note(&format!("Note: a snapshot cannot be read: {object}: {}", why.message));
        }
        if let Some((count, numbers)) = self.missing_text() {
            output.note(&format!(
                "Note: the storage does not show {} that there {}: number {numbers}.",
                human::counted(count, "snapshot"),
                if count == 1 { "was" } else { "were" },
            ));
        }
    }

    /// How many snapshots are missing, if any are, and their numbers.
    fn missing_text(&self) -> Option<(u64, String)> {
        let count: u64 = self.missing.iter().map(|range| range.end() - range.start() + 1).sum();
        let ranges = self.missing.iter().map(|range| match (range.start(), range.end()) {
            (start, end) if start == end => start.to_string(),
            (start, end) => format!("{start} to {end}"),
        });
        (count > 0).then(|| (count, ranges.collect::<Vec<_>>().join(", ")))
    }
}

/// The one snapshot that a person means, of those that a reader has and some beside them.
pub async fn choose(
    reader: &dyn Reader,
    undecided: &[SnapshotRecord],
    wanted: &str,
) -> Result<SnapshotRecord, CliError> {
    pick_any(reader, &candidates(reader, wanted).await?, undecided, wanted).await
}

/// The snapshot that `SNAPSHOT[:PATH]` means. `latest:PATH` is the newest complete snapshot that contains PATH.
pub async fn resolve(
    reader: &mut dyn Reader,
    undecided: &[SnapshotRecord],
    address: &SnapshotAddress,
    output: Output,
) -> Result<SnapshotRecord, CliError> {
    let mut snapshots = candidates(reader, &address.snapshot).await?;
    let chosen = pick_any(reader, &snapshots, undecided, &address.snapshot).await?;
    let Some(path) = address.path.as_deref().filter(|_| is_latest(&address.snapshot)) else { return Ok(chosen) };
    snapshots.retain(|snapshot| snapshot.commit.complete);
    snapshots.reverse();
    let groups: Vec<_> = snapshots.chunk_by(|one, next| reader.reads_alike(one, next)).collect();
    for group in groups {
        let (context, segments) = (reader.reading(&group[0]).await?, reader.segments(&group[0]).await?);
        let objects: Vec<_> = group.iter().map(|snapshot| snapshot.commit.object).collect();
        let found = Box::pin(repo::first_containing(&context, segments, &objects, path)).await.map_err(unreadable)?;
        let Some(found) = found.map(|position| &group[position]) else { continue };
        if found.id != chosen.id {
            output.note(&format!(
                "Note: {} is not in the newest snapshot, {}. The newest snapshot that contains it is {} of {}.",
                safe_path(path),
                chosen.id.short(),
                found.id.short(),
                human::time(found.at)
            ));
        }
        return Ok(found.clone());
    }
    Err(CliError::not_found(format!("{} is not in any complete snapshot", safe_path(path)))
        .hint("`nuthatch snapshot list` shows the paths that were backed up."))
}

/// Adds the advice to try another snapshot if this one is damaged or missing.
pub fn unreadable(error: RepoError) -> CliError {
    let is_lost = matches!(error.kind, Kind::NotFound | Kind::Corrupt);
    let trouble = CliError::from(error);
    if !is_lost {
        return trouble;
    }
    trouble.hint(
        "Look after the storage first: is its disk mounted, and is it no older copy? Older snapshots may be whole: restore one that `nuthatch snapshot list` shows by its id.",
    )
}

/// The snapshots among which `wanted` is looked for, oldest first.
async fn candidates(reader: &dyn Reader, wanted: &str) -> Result<Vec<SnapshotRecord>, CliError> {
    let mut snapshots = reader.snapshots().await?;
    if is_latest(wanted) {
        separate::warn(reader).await;
        let newest = pick(&snapshots, &[], wanted).ok().cloned();
        let newest = newest.filter(|newest| !reader.made(newest));
        match (newest, reader.is_shared()) {
            (Some(newest), true) => tracing::warn!(
                "snapshot {} is newer, and another machine made it: name it to have that",
                newest.id.short()
            ),
            (Some(newest), false) => tracing::warn!(
                "this machine does not remember that it made snapshot {}: its data directory was put back since, or a copy of \
                     it made that. `nuthatch snapshot list` shows others",
                newest.id.short()
            ),
            (None, _) => {}
        }
        // The newest of a machine's own: one that was copied is not to get another's files.
        snapshots.retain(|snapshot| !reader.is_shared() || reader.made(snapshot));
    }
    Ok(snapshots)
}

/// Picks among `snapshots` and `undecided`, or else among the forgotten ones.
async fn pick_any(
    reader: &dyn Reader,
    snapshots: &[SnapshotRecord],
    undecided: &[SnapshotRecord],
    wanted: &str,
) -> Result<SnapshotRecord, CliError> {
    match pick(snapshots, undecided, wanted) {
        Err(unknown) if unknown.code == "not_found" && !is_latest(wanted) => {
            among_forgotten(reader, wanted, unknown).await
        }
        picked => picked.cloned(),
    }
}

/// A snapshot that a storage's prune record names can still be read, because the record may be false. One that the
/// orchestrators have forgotten has to be undeleted first.
async fn among_forgotten(reader: &dyn Reader, wanted: &str, unknown: CliError) -> Result<SnapshotRecord, CliError> {
    let (forgotten, details): (Vec<_>, Vec<_>) = reader.forgotten().await.unwrap_or_default().into_iter().unzip();
    let snapshot = pick(&forgotten, &[], wanted).map_err(|_| unknown)?;
    let id = snapshot.id.short();
    match forgotten.iter().zip(details).find(|(it, _)| it.id == snapshot.id).and_then(|(_, details)| details) {
        None => Ok(snapshot.clone()),
        Some(details) if details.purged.is_some() => {
            Err(CliError::not_found(format!("snapshot {id} was forgotten, and purged at {}", human::time(details.at))))
        }
        Some(_) => Err(CliError::not_found(format!("snapshot {id} is forgotten")).hint(format!(
            "An admin can bring it back: nuthatch snapshot undelete --client {} {id}",
            snapshot.client.short()
        ))),
    }
}

/// Whether a person means the newest.
pub fn is_latest(wanted: &str) -> bool {
    wanted.eq_ignore_ascii_case("latest")
}

fn pick<'a>(
    snapshots: &'a [SnapshotRecord],
    undecided: &'a [SnapshotRecord],
    wanted: &str,
) -> Result<&'a SnapshotRecord, CliError> {
    if is_latest(wanted) {
        // A partial one is where a long backup goes on from, not what a person wants back.
        let latest = snapshots.iter().rev().find(|snapshot| snapshot.commit.complete);
        return latest.ok_or_else(|| match snapshots.last() {
            None => {
                CliError::not_found("this machine has no snapshot yet").hint("Make one: nuthatch snapshot create PATH. If it was enrolled before, say where its old keys are: --data-dir")
            }
            Some(partial) => CliError::not_found("this machine has no complete snapshot yet").hint(format!(
                "Run its backup again, and it goes on from where it was; or name a partial one to see what it has: {}.",
                partial.id.short()
            )),
        });
    }
    let wanted = wanted.to_ascii_lowercase();
    let hex = !wanted.is_empty() && wanted.bytes().all(|byte| byte.is_ascii_hexdigit());
    let all = snapshots.iter().chain(undecided);
    let mut matching = all.filter(|snapshot| hex && snapshot.id.to_string().starts_with(&wanted));
    match (matching.next(), matching.next()) {
        (Some(one), None) => Ok(one),
        (Some(_), Some(_)) => {
            Err(CliError::invalid(format!("more than one snapshot starts with {wanted}: give more digits")))
        }
        (None, _) => Err(CliError::not_found(format!("this machine has no snapshot {wanted:?}")).hint(
            match wanted.contains(':') {
                true => "A path stands behind the snapshot, as a word of its own.",
                false => "`nuthatch snapshot list` shows those that there are; `latest` is the newest.",
            },
        )),
    }
}
