//! The `snapshot ls` command.

use std::path::{Path, PathBuf};

use control::snapshots::SnapshotRef;
use protocol::format::tree::{Entry, What};
use schemars::JsonSchema;
use serde::Serialize;

use super::describe::{escaped, kind, lossy, size};
use crate::{
    cli::{json_lines::json_line, reader::ReadArgs},
    error::{CliError, Exit},
    terminal::{
        human, json_help,
        output::{Output, line},
        text::safe_path,
    },
};

/// List the files in a snapshot.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<EntryInfo>("\
Examples:
  nuthatch snapshot ls latest
  nuthatch snapshot ls 3fa9 /etc --recursive

With --json, each file is one object on its own line. In `path` and `target`,
bytes that are not UTF-8 are replaced."))]
pub struct Args {
    /// The snapshot: an id prefix or `latest`.
    #[arg(value_name = "SNAPSHOT")]
    snapshot: SnapshotRef,
    /// The absolute path in the snapshot to list.
    #[arg(default_value = "/")]
    path: PathBuf,
    /// Also list the contents of subdirectories.
    #[arg(long, short)]
    recursive: bool,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Serialize, JsonSchema)]
struct EntryInfo {
    path: String,
    kind: &'static str,
    mode: u32,
    uid: u32,
    gid: u32,
    size: Option<u64>,
    mtime_s: i64,
    mtime_ns: u32,
    birth_s: Option<i64>,
    flags: u32,
    target: Option<String>,
}

impl EntryInfo {
    fn new(path: &Path, entry: &Entry) -> Self {
        let attributes = &entry.attributes;
        Self {
            path: path.to_string_lossy().into_owned(),
            kind: kind(&entry.what).0,
            mode: attributes.mode,
            uid: attributes.uid,
            gid: attributes.gid,
            size: size(&entry.what),
            mtime_s: attributes.mtime.secs,
            mtime_ns: attributes.mtime.nanos,
            birth_s: attributes.birth.map(|birth| birth.secs),
            flags: entry.flags,
            target: if let What::Symlink { target } = &entry.what { Some(lossy(target)) } else { None },
        }
    }
}

/// Runs `snapshot ls`.
pub async fn run(args: Args, output: Output) -> Result<Exit, CliError> {
    let mut session = args.read.open(output).await?;
    let listed = async {
        let record = session.resolve(args.snapshot, output).await?;
        let mut visit = |path: &Path, entry: &Entry| match output.is_json() {
            true => json_line(EntryInfo::new(path, entry)),
            false => line(&entry_text(path, entry)),
        };
        session.reader.ls(&record, args.path, args.recursive, &mut visit).await?;
        Ok(Exit::Success)
    }
    .await;
    session.close(listed).await
}

fn entry_text(path: &Path, entry: &Entry) -> String {
    let attributes = &entry.attributes;
    let arrow =
        if let What::Symlink { target } = &entry.what { format!(" -> {}", escaped(target)) } else { String::new() };
    format!(
        "{}{:04o} {:>5} {:>5} {:>9}  {}  {}{arrow}",
        kind(&entry.what).1,
        attributes.mode,
        attributes.uid,
        attributes.gid,
        size(&entry.what).map_or_else(|| "-".into(), human::bytes),
        human::file_time(attributes.mtime),
        safe_path(path),
    )
}
