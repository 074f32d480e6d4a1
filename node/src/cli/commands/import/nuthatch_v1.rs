//! `import nuthatch-v1`, which imports the snapshots that a client stored in format 1.

use std::{
    ffi::OsStr,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use async_trait::async_trait;
use env::{Env, Storages as _};
use node_formats::format1::{V1ChunkReader, V1EntrySource, V1Keys, V1Snapshot, V1Snapshots, V1Storage};
use node_host::{SystemClock, text_file};
use node_s3::client::S3Storages;
use node_session::{
    error::{CliError, CommandExit, ErrorCode},
    storage::{args::BucketArgs, location::read_source},
    terminal::{json_help, output::CommandOutput},
};
use protocol::time::UnixMillis;
use repo::EntrySource;
use tokio::{runtime::Handle, sync::OnceCell};

use super::history::{self, HistoryArgs, HistoryImportReport, ImportableHistory, OldSnapshot};

/// A key file has less than a kilobyte. The limit only stops a wrong file from filling the memory.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;
/// The tag of a snapshot that holds only a part of a backup.
const PARTIAL_TAG: &str = "partial";

/// Import the snapshots of Nuthatch's format 1.
///
/// Format 1 was written before the first release. Enroll the machine in a new cluster with a new data directory, and then
/// run this command. It needs no old orchestrator, and writes neither to the old storage nor to the old data directory.
///
/// Everything that is read is authenticated. A snapshot that needs damaged data is not imported, and the exit code is
/// 1. If the commit of a snapshot is damaged or missing, so that it cannot be listed, the exit code is 3.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<HistoryImportReport>("\
Examples:
  nuthatch import nuthatch-v1 /var/lib/nuthatch-v1 --from-storage /mnt/old
  nuthatch import nuthatch-v1 /var/lib/nuthatch-v1 \\
      --from-storage s3://backups/old --credentials-file credentials"))]
pub struct ImportV1Args {
    /// The old client's data directory, or a copy of the file `client` from it.
    #[arg(value_name = "OLD_DATA_DIR")]
    old_data: PathBuf,
    /// The old storage: an address as for `storage add`, or a directory.
    ///
    /// An address needs a credential that can get and list objects. A directory, which is that of the built-in storage
    /// or a copy of a bucket, needs none.
    #[arg(long, value_name = "URL|DIR")]
    from_storage: String,
    #[command(flatten)]
    bucket: BucketArgs,
    #[command(flatten)]
    history: HistoryArgs,
}

struct V1History {
    storage: V1Storage,
    keys: Arc<V1Keys>,
    snapshots: V1Snapshots,
    /// The tables of the packs, which are read when the first snapshot is opened.
    chunks: OnceCell<Arc<Mutex<V1ChunkReader>>>,
}

pub async fn run(args: &ImportV1Args, output: CommandOutput) -> Result<CommandExit, CliError> {
    let keys = Arc::new(read_keys(&args.old_data)?);
    let (location, credential) = Box::pin(read_source(&args.from_storage, &args.bucket)).await?;
    // The store has its own threads, because one of the backup's threads waits for it.
    let store = S3Storages::standalone()?.with_directories().store(&location, &credential)?;
    let storage = V1Storage::new(store, Arc::new(SystemClock::new()));
    let snapshots = V1Snapshots::read(&storage, &keys).await.map_err(|error| with_old_storage_hint(error.into()))?;
    let repository = V1History { storage, keys, snapshots, chunks: OnceCell::new() };
    let exit = Box::pin(history::run(&repository, &args.history, output)).await;
    let V1Snapshots { readable, lost } = &repository.snapshots;
    if readable.iter().any(|snapshot| !snapshot.is_complete) {
        output.note(&format!(
            "Snapshots with the tag `{PARTIAL_TAG}` hold only a part of a long or interrupted backup. If one is the newest, \
             `latest` selects it."
        ));
    }
    history::warn_of_lost(exit, lost, output)
}

/// Replaces the advice in a refusal, which is meant for the storage of the new cluster.
fn with_old_storage_hint(mut error: CliError) -> CliError {
    if error.code != ErrorCode::Denied {
        return error;
    }
    for text in error.causes.iter_mut().chain([&mut error.message]) {
        *text = control::advice::sentences::without_advice_to_adopt(text);
    }
    error.hint("Check --from-storage and its credential, which must be able to get and list the old objects.")
}

fn read_keys(old_data: &Path) -> Result<V1Keys, CliError> {
    let path = if old_data.is_dir() { old_data.join(V1Keys::FILE) } else { old_data.into() };
    let bytes = text_file::read_bytes(&path, KEY_FILE_BYTES_MAX).map_err(|error| {
        CliError::file("read", &path, &error).hint("Name the old client's data directory, which holds its keys.")
    })?;
    Ok(V1Keys::decode(&path.to_string_lossy(), &bytes)?)
}

fn to_old_snapshot(V1Snapshot { id, is_complete, manifest, .. }: &V1Snapshot) -> OldSnapshot {
    let mut tags = manifest.tags.clone();
    if !is_complete {
        tags.push(PARTIAL_TAG.to_owned());
    }
    OldSnapshot {
        stored_paths: None,
        id: id.clone(),
        name: id.chars().take(8).collect(),
        // A part must not become newer than the complete snapshot of the same backup.
        taken_at: UnixMillis(manifest.started_ms.saturating_sub(u64::from(!is_complete))),
        host: manifest.host.clone(),
        sources: manifest.paths.iter().map(|path| OsStr::from_bytes(&path.0).into()).collect(),
        // An imported part counts as complete, so retention could keep it in place of that day's whole backup.
        series: if *is_complete { String::new() } else { PARTIAL_TAG.into() },
        tags,
        pins: Vec::new(),
        description: manifest.description.clone(),
        bytes: Some(manifest.bytes),
    }
}

#[async_trait(?Send)]
impl ImportableHistory for V1History {
    fn program(&self) -> &'static str {
        "nuthatch-v1"
    }

    async fn list(&self, _: &Env) -> Result<Vec<OldSnapshot>, CliError> {
        Ok(self.snapshots.readable.iter().map(to_old_snapshot).collect())
    }

    async fn open(&self, _: &Env, wanted: &mut OldSnapshot) -> Result<Box<dyn EntrySource>, CliError> {
        let snapshot = self.snapshots.readable.iter().find(|snapshot| snapshot.id == wanted.id);
        let snapshot = snapshot.ok_or_else(|| CliError::not_found(format!("there is no snapshot {}", wanted.name)))?;
        let read_tables = || async {
            let chunks = V1ChunkReader::open(self.storage.clone(), self.keys.clone()).await;
            chunks.map(|chunks| Arc::new(Mutex::new(chunks)))
        };
        let chunks = self.chunks.get_or_try_init(read_tables).await?;
        Ok(Box::new(V1EntrySource::new(snapshot, chunks.clone(), Handle::current())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_does_not_advise_adopting_the_old_storage() {
        let refusal = CliError::denied("The key is wrong. To correct it, run `nuthatch storage add` with --adopt");
        let error = with_old_storage_hint(refusal);
        assert_eq!(error.message, "The key is wrong");
        assert!(error.hint.unwrap().contains("--from-storage"));
    }
}
