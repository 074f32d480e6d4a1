//! The `find` command.

mod first_matches;
pub(super) mod report;

use actors_client::{snapshots, snapshots::SearchResults};
use node_host::{human, text::safe_path};
use node_session::{
    error::{CliError, CommandExit},
    options::{paths, patterns},
    reader::{ReadArgs, ReaderSession},
    render::json_lines::json_line,
    terminal::{
        json_help,
        output::{CommandOutput, print_line},
    },
};
use protocol::{
    path::{Path, PathBuf},
    system::System,
};
use repo::{CancellationToken, FoundPath, NamePattern, PathVersion};
use schemars::JsonSchema;
use serde::Serialize;

use self::report::{SearchExtent, VersionInfo};
use super::snapshot::describe::kind_name_and_letter;

/// The number of paths that a search holds in memory without `--limit`. Each takes about 500 bytes.
const PATHS_MAX: usize = 1_000_000;

/// Search all snapshots for files by name.
///
/// A plain word matches every name that contains it, and ignores case unless it has a capital letter. A glob with *, ?,
/// [abc] or {a,b} must match the whole name. With a slash, plain text such as Documents/thesis matches a part of a path,
/// and a glob matches its end; ** stands for any number of directories. A pattern that starts with a slash must match
/// the whole path. A trailing slash matches only directories. Accented letters match in either Unicode form.
///
/// Each distinct version of a file is printed once, with the newest snapshot that has it. The exit code is 0 even if
/// nothing matches, and 3 if some snapshots could not be searched completely.
#[derive(Debug, clap::Args)]
#[command(after_long_help = help())]
#[allow(rustdoc::broken_intra_doc_links, reason = "the help text shows a glob in brackets")]
#[command(mut_arg("with_sources", |arg| arg.visible_alias("path")))]
pub struct FindArgs {
    /// A part of a name, or a glob. Quote a glob, so that the shell does not expand it.
    pattern: String,
    /// More plain words. A path must then contain all the words, and its last name at least one.
    #[arg(value_name = "WORD")]
    more_words: Vec<String>,
    /// Ignore case. On Windows, it is always ignored.
    #[arg(long, short)]
    ignore_case: bool,
    /// Also show the type, mode, owner and modification time.
    #[arg(long, short)]
    long: bool,
    /// Search only in this directory.
    #[arg(long, value_name = "DIR", value_parser = paths::parser())]
    under: Option<PathBuf>,
    /// Show at most this many paths, preferring those in newer snapshots.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    #[command(flatten)]
    read: ReadArgs,
}

fn help() -> String {
    let help = json_help::with_keys::<FindMatch>(
        "\
Examples:
  nuthatch find invoice
  nuthatch find taxes 2025
  nuthatch find -i '*.{jpg,png}' --under ~/pictures --long
  nuthatch find 'nginx/**/*.conf' --at 2026-01-31

With --json, each version is one object on its own line. `snapshot` is the
one to restore from, and `snapshots` lists all that have this version.",
    );
    json_help::with_keys::<FindReport>(&format!("{help}\n\nThe last line has the totals:"))
}

#[derive(Serialize, JsonSchema)]
struct FindMatch {
    path: String,
    #[serde(flatten)]
    version: VersionInfo,
}

#[derive(Serialize, JsonSchema)]
struct FindReport {
    paths: usize,
    versions: usize,
    truncated: bool,
    #[serde(flatten)]
    searched: SearchExtent,
}

/// Runs `find`.
pub async fn run(mut args: FindArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    args.ignore_case |= cfg!(windows);
    let pattern = if args.more_words.is_empty() {
        NamePattern::parse(&resolve_dots(&patterns::with_slashes(&args.pattern, System::CURRENT))?, args.ignore_case)
    } else {
        let words: Vec<&str> = [&args.pattern].into_iter().chain(&args.more_words).map(String::as_str).collect();
        let pattern = NamePattern::of_words(&words, args.ignore_case);
        args.pattern = words.join(" ");
        pattern
    };
    let pattern = pattern.map_err(|error| CliError::usage(error.message))?;
    let under = args.under.as_deref().map_or_else(|| Ok(PathBuf::from("/")), paths::in_snapshot)?;
    let session = args.read.open(output).await?;
    let done = Box::pin(find(&session, &args, pattern, &under, output)).await;
    session.close(done).await
}

async fn find(
    session: &ReaderSession,
    args: &FindArgs,
    pattern: NamePattern,
    under: &Path,
    output: CommandOutput,
) -> Result<CommandExit, CliError> {
    session.list(Some(under)).await?;
    let limit = args.limit.map_or(PATHS_MAX, |limit| limit as usize);
    let results = first_matches::find(&session.catalog, pattern, under, limit, output).await?;
    let is_empty = |results: &SearchResults| results.paths.is_empty() && results.unreadable.is_empty();
    // If nothing matches, check whether any snapshot has the directory of --under at all.
    let lacks_directory = under.parent().is_some()
        && is_empty(&results)
        && snapshots::versions(&session.catalog, under, &CancellationToken::new()).await.as_ref().is_ok_and(is_empty);
    report::require_snapshots(&results, session.catalog.filter())?;

    print_matches(&results, args.long, output);
    let versions = results.paths.iter().map(|path| path.versions.len()).sum();
    let searched = SearchExtent::new(&results);
    output.object(FindReport { paths: results.paths.len(), versions, truncated: results.is_truncated, searched });
    output.status(&summary_text(session, &results, versions, args));
    if lacks_directory {
        output.note(&format!("Note: {} is not in any of these snapshots.", safe_path(under)));
    }
    let exit = report::note_unreadable(&results, output);
    if !results.is_truncated {
        return Ok(exit);
    }
    output.note(&format!("Note: more paths match. Narrow the search, or raise --limit above {limit}."));
    // A result that the user's own --limit has cut is complete, but one that the default limit has cut is not.
    Ok(if args.limit.is_some() { exit } else { CommandExit::FileErrors })
}

/// Makes a pattern absolute if it starts with `./` or `../`.
fn resolve_dots(pattern: &str) -> Result<String, CliError> {
    let mut rest = pattern;
    while let Some(shorter) = rest.strip_prefix("./").or_else(|| rest.strip_prefix("../")) {
        rest = shorter;
    }
    if rest.len() == pattern.len() {
        return Ok(pattern.into());
    }
    let base = paths::in_snapshot(Path::new(&pattern[..pattern.len() - rest.len()]))?;
    Ok(format!("{}/{rest}", repo::escape_pattern(base.to_string_lossy().trim_end_matches('/'))))
}

fn print_matches(results: &SearchResults, long: bool, output: CommandOutput) {
    let mut table = MatchTable { is_long: long, time_width: 0 };
    let needs_header = !output.is_json() && !results.paths.is_empty();
    if needs_header && let Some(first) = results.listing.first() {
        // The abbreviation of the time zone may be one letter longer in summer.
        table.time_width = human::time(first.record.taken_at()).len() + 1;
        let main = ["SNAPSHOT", "LAST BACKUP", "SNAPSHOTS", "SIZE", "PATH"];
        let details = ["MODE", "UID", "GID", "MODIFIED"];
        print_line(&table.row(main.map(String::from), details.map(String::from)));
    }
    for path in &results.paths {
        for version in &path.versions {
            let is_written = if output.is_json() {
                json_line(FindMatch {
                    path: path.path.to_string_lossy().into_owned(),
                    version: VersionInfo::new(results, version),
                })
            } else {
                print_line(&table.version_row(results, path, version))
            };
            if !is_written {
                return;
            }
        }
    }
}

/// Columns of fixed width, so that a million rows need not be formatted before the first is printed.
struct MatchTable {
    is_long: bool,
    time_width: usize,
}

impl MatchTable {
    fn version_row(&self, results: &SearchResults, path: &FoundPath, version: &PathVersion) -> String {
        let source = results.snapshot_to_restore(version);
        let attributes = &version.entry.attributes;
        let main = [
            source.map(|snapshot| snapshot.record.id.short()).unwrap_or_default(),
            source.map(|snapshot| human::time(snapshot.record.taken_at())).unwrap_or_default(),
            human::count(version.snapshots.count() as u64),
            report::size_text(version),
            report::path_text(results, &path.path, version),
        ];
        let details = || {
            let mode = format!("{}{:04o}", kind_name_and_letter(&version.entry.what).1, attributes.mode);
            [mode, attributes.uid.to_string(), attributes.gid.to_string(), human::file_time(attributes.mtime)]
        };
        self.row(main, if self.is_long { details() } else { Default::default() })
    }

    fn row(&self, [id, time, count, size, path]: [String; 5], [mode, uid, gid, modified]: [String; 4]) -> String {
        let width = self.time_width;
        let details =
            if self.is_long { format!("{mode:<5} {uid:>5} {gid:>5}  {modified:<width$} ") } else { String::new() };
        format!("{id:<8}  {time:<width$} {count:>9} {size:>10}  {details}{path}")
    }
}

fn summary_text(session: &ReaderSession, results: &SearchResults, versions: usize, args: &FindArgs) -> String {
    let snapshots = human::counted(results.listing.len() as u64, "snapshot");
    let Some((path, version)) = report::example_version(results, session) else {
        if !args.more_words.is_empty() {
            return format!("No path in {snapshots} has all of the words {:?}. Put a glob in quotes.", args.pattern);
        }
        let may_be_case =
            !args.ignore_case && args.pattern.chars().any(|letter| letter.is_uppercase() || "*?[{/".contains(letter));
        let advice = if may_be_case { " Add -i to ignore case." } else { "" };
        return format!("Nothing in {snapshots} matches {:?}.{advice}", args.pattern);
    };
    format!(
        "\nFound {} of {} in {snapshots}. To get one back, give its snapshot and path:\n{}",
        human::counted(versions as u64, "version"),
        human::counted(results.paths.len() as u64, "path"),
        report::restore_commands(results, path, version, &args.read)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leading_dots_start_at_the_current_directory() {
        let here = Path::new(".").canonicalize().unwrap();
        let below = |directory: &Path| format!("{}/a/*.txt", repo::escape_pattern(directory.to_str().unwrap()));
        assert_eq!(resolve_dots("./a/*.txt").ok(), Some(below(&here)));
        assert_eq!(resolve_dots("./../a/*.txt").ok(), Some(below(here.parent().unwrap())));
        assert_eq!(resolve_dots(".config/a").ok().as_deref(), Some(".config/a"));
    }
}
