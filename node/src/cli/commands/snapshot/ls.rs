//! The `snapshot ls` command.

use control::snapshots::SnapshotAddress;
use node_host::{human, text::safe_path};
use node_session::{
    error::{CliError, Exit},
    options::paths,
    reader::ReadArgs,
    render::json_lines::json_line,
    selection,
    terminal::{
        json_help,
        output::{Output, line},
    },
};
use protocol::{
    format::tree::{Entry, What},
    path::{Path, PathBuf},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::describe::{EntryInfo, escaped, kind, size};

/// List the files in a snapshot.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Item>("\
Examples:
  nuthatch snapshot ls latest
  nuthatch snapshot ls 3fa9 /etc --recursive
  nuthatch snapshot ls latest /etc --at yesterday

With --json, each file is one object on its own line. In `path` and `target`,
bytes that are not UTF-8 are replaced."))]
pub struct Args {
    /// The snapshot: an id prefix, `latest` or `latest~N`. `latest:PATH` lists PATH in the newest snapshot that has it.
    #[arg(value_name = "SNAPSHOT[:PATH]", value_parser = selection::address_parser())]
    address: SnapshotAddress,
    /// The absolute path in the snapshot to list. Default: /.
    #[arg(value_parser = paths::parser())]
    path: Option<PathBuf>,
    /// Accepted as in restic. The listing is always long.
    #[arg(long = "long", short = 'l')]
    _long: bool,
    /// Also list the contents of subdirectories.
    #[arg(long, short)]
    recursive: bool,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Serialize, JsonSchema)]
struct Item {
    path: String,
    #[serde(flatten)]
    entry: EntryInfo,
}

/// Runs `snapshot ls`.
pub async fn run(args: Args, output: Output) -> Result<Exit, CliError> {
    selection::require_absolute(&args.address)?;
    let start = selection::either_path(&args.address, args.path)?.unwrap_or_else(|| "/".into());
    let mut session = args.read.open(output).await?;
    let listed = async {
        let record = session.resolve(args.address, output).await?;
        let mut visit = |path: &Path, entry: &Entry| {
            if output.is_json() {
                json_line(Item { path: path.to_string_lossy().into_owned(), entry: EntryInfo::new(entry) })
            } else {
                line(&entry_text(path, entry))
            }
        };
        session.reader.ls(&record, start, args.recursive, &mut visit).await?;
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
