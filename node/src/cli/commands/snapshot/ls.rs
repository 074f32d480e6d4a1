//! The `snapshot ls` command.

use control::snapshots::SnapshotAddress;
use node_host::{human, text::safe_path};
use node_session::{
    error::{CliError, CommandExit},
    options::paths,
    reader::ReadArgs,
    render::json_lines::json_line,
    selection,
    terminal::{
        json_help,
        output::{CommandOutput, print_line},
    },
};
use protocol::{
    format::tree::{Entry, EntryContent},
    path::{Path, PathBuf},
};
use repo::{DirectorySize, DirectorySizer, LargestItems};
use schemars::JsonSchema;
use serde::Serialize;

use super::describe::{EntryInfo, escaped_path, file_size, kind_name_and_letter};

/// The bytes of directory data that a listing by name reads to measure directories: about 200,000 files.
const MEASURED_BYTES_MAX: u64 = 32 << 20;
/// The entries of a listing by size, which are held in memory.
const SORTED_MAX: usize = 100_000;

/// List the files in a snapshot.
///
/// The size of a directory is the total length of the files below it. Measuring reads all of its subdirectories, so a
/// listing by name gives up after about 200,000 files and shows `-`. A listing by size measures everything.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<SnapshotLsItem>("\
Examples:
  nuthatch snapshot ls latest
  nuthatch snapshot ls 3fa9 /etc --recursive
  nuthatch snapshot ls latest /etc --at yesterday
  nuthatch snapshot ls latest /home/ann --sort size

With --json, each file is one object on its own line. In `path` and `target`,
bytes that are not UTF-8 are replaced. `total_size` and `total_files` describe
a directory that was measured."))]
pub struct SnapshotLsArgs {
    /// The snapshot: an id prefix, `latest` or `latest~N`. `latest` and --at mean all jobs together.
    #[arg(value_name = "SNAPSHOT[:PATH]", value_parser = selection::address_parser())]
    address: SnapshotAddress,
    /// The path in the snapshot to list. A relative one starts at the current directory. Default: /.
    #[arg(value_parser = paths::parser())]
    path: Option<PathBuf>,
    /// Accepted as in restic. The listing is always long.
    #[arg(long = "long", short = 'l')]
    _long: bool,
    /// Also list the contents of subdirectories.
    #[arg(long, short)]
    recursive: bool,
    /// The order of the entries.
    #[arg(long, value_name = "ORDER", value_enum, default_value = "name")]
    sort: LsOrder,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum LsOrder {
    /// By name, each directory before its contents.
    Name,
    /// The largest first.
    Size,
}

#[derive(Serialize, JsonSchema)]
struct SnapshotLsItem {
    path: String,
    #[serde(flatten)]
    entry: EntryInfo,
    total_size: Option<u64>,
    total_files: Option<u64>,
}

/// Runs `snapshot ls`.
pub async fn run(args: SnapshotLsArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let start = selection::either_path(&args.address, args.path)?.unwrap_or_else(|| "/".into());
    let session = args.read.open(output).await?;
    let listed = async {
        let tree = session.tree_of(session.resolve_state(&args.address, std::slice::from_ref(&start)).await?).await?;
        let view = tree.view(&session.catalog).await?;
        let mut sizes =
            DirectorySizer::with_budget(if args.sort == LsOrder::Size { u64::MAX } else { MEASURED_BYTES_MAX });
        let mut largest = LargestItems::new(SORTED_MAX);
        let mut is_any_unmeasured = false;
        let mut visit = |path: &Path, entry: &Entry, total: Option<DirectorySize>| {
            is_any_unmeasured |= total.is_none() && matches!(entry.what, EntryContent::Directory { .. });
            let row = LsRow::new(path, entry, total, output);
            if args.sort == LsOrder::Name {
                return row.print();
            }
            largest.offer(shown_size(entry, total).unwrap_or(0), row);
            true
        };
        let listed = repo::ls_with_sizes(&view, &tree.snapshot, &start, args.recursive, &mut sizes, &mut visit).await;

        let dropped = largest.dropped_count();
        let _ = largest.into_sorted().into_iter().all(LsRow::print);
        if dropped > 0 {
            output.note(&format!("Note: the {} smallest entries are not listed.", human::count(dropped)));
        }
        if is_any_unmeasured && sizes.is_exhausted() {
            output.status("Some directories are too large to measure quickly. --sort size measures all of them.");
        }
        listed?;
        Ok(CommandExit::Success)
    }
    .await;
    session.close(listed).await
}

/// One line of the output.
enum LsRow {
    Text(String),
    Json(Box<SnapshotLsItem>),
}

impl LsRow {
    fn new(path: &Path, entry: &Entry, total: Option<DirectorySize>, output: CommandOutput) -> Self {
        if !output.is_json() {
            return Self::Text(entry_text(path, entry, total));
        }
        Self::Json(Box::new(SnapshotLsItem {
            path: path.to_string_lossy().into_owned(),
            entry: EntryInfo::new(entry),
            total_size: total.map(|total| total.bytes),
            total_files: total.map(|total| total.files),
        }))
    }

    /// Returns false if the output is closed.
    fn print(self) -> bool {
        match self {
            Self::Text(text) => print_line(&text),
            Self::Json(item) => json_line(*item),
        }
    }
}

fn shown_size(entry: &Entry, total: Option<DirectorySize>) -> Option<u64> {
    total.map(|total| total.bytes).or_else(|| file_size(&entry.what))
}

fn entry_text(path: &Path, entry: &Entry, total: Option<DirectorySize>) -> String {
    let attributes = &entry.attributes;
    let arrow = if let EntryContent::Symlink { target } = &entry.what {
        format!(" -> {}", escaped_path(target))
    } else {
        String::new()
    };
    format!(
        "{}{:04o} {:>5} {:>5} {:>9}  {}  {}{arrow}",
        kind_name_and_letter(&entry.what).1,
        attributes.mode,
        attributes.uid,
        attributes.gid,
        shown_size(entry, total).map_or_else(|| "-".into(), human::bytes),
        human::file_time(attributes.mtime),
        safe_path(path),
    )
}
