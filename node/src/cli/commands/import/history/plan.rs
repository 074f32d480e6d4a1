//! Decides which snapshots of a history are imported, and when the daily limit allows the next.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use actors_client::{Client, SnapshotReader as _};
use node_host::text::escape_controls;
use node_session::error::CliError;
use protocol::{format::manifest::BackupStats, ids::SnapshotId, limits, replicated::SnapshotRecord, time::UnixMillis};
use repo::{BackupOutcome, ImportOrigin, RepoErrorKind};

use super::{HistoryArgs, OldSnapshot};

/// An import leaves this many of a day's snapshots to the client's backups: enough for one every 15 minutes.
pub const BACKUPS_RESERVED: usize = 100;
/// The shortest prefix of an id that `--snapshot` accepts.
const PREFIX_LEN_MIN: usize = 4;

/// A snapshot of the history, and what became of it.
pub struct PlannedImport {
    pub snapshot: OldSnapshot,
    pub state: ImportState,
}

/// The state of a snapshot of the history.
pub enum ImportState {
    /// It has yet to be imported.
    Pending,
    /// This run imported it.
    Imported(Box<BackupOutcome>),
    /// An earlier run imported it as this snapshot.
    AlreadyImported(EarlierImport),
    /// An earlier run imported it as this snapshot, which was forgotten since.
    Forgotten(SnapshotId),
    /// This run could not import it.
    Failed(CliError),
}

/// A snapshot that an earlier run has imported.
#[derive(Clone, Copy)]
pub struct EarlierImport {
    pub id: SnapshotId,
    pub stats: BackupStats,
    /// Whether its export was compared with a listing, which old imports were not.
    pub was_compared: bool,
    /// Whether a rewrite has removed files from it.
    pub is_rewritten: bool,
}

/// The client's complete imports.
#[derive(Default)]
pub struct EarlierImports {
    by_origin: BTreeMap<String, EarlierImport>,
    /// The paths that each is stored under.
    sources: BTreeMap<SnapshotId, Vec<PathBuf>>,
    /// Forgotten imports by their original time, which the ledger keeps after their manifests are gone.
    forgotten: BTreeMap<UnixMillis, Vec<SnapshotId>>,
}

/// Finds the client's imports, and reads their origins from their manifests.
pub async fn earlier_imports(client: &mut Client) -> Result<EarlierImports, CliError> {
    let is_import = |record: &SnapshotRecord| record.original_time().is_some() && record.commit.complete;
    let mut records = client.snapshots().await?;
    records.retain(is_import);
    let mut earlier = EarlierImports::default();
    for (record, shown) in records.iter().zip(client.show_all(&records).await?) {
        match shown {
            Ok(snapshot) => {
                let program = &snapshot.manifest.program;
                let stats = snapshot.manifest.stats;
                let Some(origin) = ImportOrigin::name_in_program(program) else { continue };
                let was_compared = control::ledger::compares_imports(program);
                let is_rewritten = snapshot.manifest.original.is_some();
                // The records are oldest first, so a repeated import replaces the one that it has mended, and a
                // replacement its original.
                let import = EarlierImport { id: record.id, stats, was_compared, is_rewritten };
                earlier.by_origin.insert(origin.to_owned(), import);
                earlier.sources.insert(record.id, repo::sources(&snapshot).collect());
            }
            // It cannot be restored either, so its original is imported again.
            Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::NotFound) => {}
            Err(error) => return Err(error.into()),
        }
    }
    for (record, _) in client.forgotten().await?.iter().filter(|(record, _)| is_import(record)) {
        // Unlike `taken_at`, this is the time in the other program's list even if that lies in the future.
        earlier.forgotten.entry(record.original_time().unwrap_or(record.at)).or_default().push(record.id);
    }
    Ok(earlier)
}

/// Applies `--host` and `--snapshot`, and sorts oldest first.
pub fn select_snapshots(mut listed: Vec<OldSnapshot>, args: &HistoryArgs) -> Result<Vec<OldSnapshot>, CliError> {
    let hosts: BTreeSet<String> = listed.iter().map(|snapshot| snapshot.host.clone()).collect();
    let host_list = hosts.iter().map(|host| escape_controls(host)).collect::<Vec<_>>().join(", ");
    if listed.is_empty() {
        return Err(CliError::not_found("the repository has no snapshots to import"));
    }
    if let Some(unknown) = args.hosts.iter().find(|host| !hosts.contains(*host)) {
        return Err(CliError::not_found(format!(
            "the repository has no snapshots of the host {}",
            escape_controls(unknown)
        ))
        .hint(format!("Its hosts are: {host_list}.")));
    }
    let has_chosen = !args.hosts.is_empty() || !args.snapshots.is_empty() || args.all_hosts;
    if hosts.len() > 1 && !has_chosen && !args.dry_run {
        return Err(CliError::usage(format!("the repository has snapshots of several hosts: {host_list}")).hint(
            "An imported snapshot belongs to the client that imports it. Choose this machine's with --host, or use \
             --all-hosts.",
        ));
    }
    listed.retain(|snapshot| args.hosts.is_empty() || args.hosts.contains(&snapshot.host));
    let named =
        args.snapshots.iter().map(|name| find_snapshot_id(&listed, name)).collect::<Result<BTreeSet<_>, _>>()?;
    listed.retain(|snapshot| named.is_empty() || named.contains(&snapshot.id));
    listed.sort_by(|a, b| (a.taken_at, &a.id).cmp(&(b.taken_at, &b.id)));
    Ok(listed)
}

/// Returns the id of the one snapshot that has this name, or else this prefix of an id.
fn find_snapshot_id(listed: &[OldSnapshot], name: &str) -> Result<String, CliError> {
    let mut matching: Vec<_> = listed.iter().filter(|snapshot| snapshot.name == name).collect();
    if matching.is_empty() && name.len() >= PREFIX_LEN_MIN {
        matching.extend(listed.iter().filter(|snapshot| snapshot.id.starts_with(name)));
    }
    match matching[..] {
        [snapshot] => Ok(snapshot.id.clone()),
        [] => Err(CliError::not_found(format!("there is no snapshot {} to import", escape_controls(name)))
            .hint("Use --dry-run without --snapshot to list them.")),
        _ => Err(CliError::usage(format!("{} matches several snapshots: give more of the id", escape_controls(name)))),
    }
}

/// Finds the state of each snapshot. Existing imports are matched by origin, and forgotten ones by their original time.
/// Forgotten imports are repeated only if the user named them.
pub fn match_earlier_imports(
    program: &str,
    selected: Vec<OldSnapshot>,
    mut earlier: EarlierImports,
    are_named: bool,
) -> Vec<PlannedImport> {
    let item = |mut snapshot: OldSnapshot| {
        let state = match earlier.by_origin.get(&snapshot.origin(program)) {
            Some(import) => {
                snapshot.stored_paths = earlier.sources.remove(&import.id);
                ImportState::AlreadyImported(*import)
            }
            None if are_named => ImportState::Pending,
            None => earlier
                .forgotten
                .get_mut(&snapshot.taken_at)
                .and_then(Vec::pop)
                .map_or(ImportState::Pending, ImportState::Forgotten),
        };
        PlannedImport { snapshot, state }
    };
    selected.into_iter().map(item).collect()
}

/// The time until which an import must wait to leave `BACKUPS_RESERVED` of the daily limit to backups, or `None` if it
/// can go on. `committed` has the commit times of the client's snapshots.
pub fn blocked_until(mut committed: Vec<UnixMillis>, now: UnixMillis) -> Option<UnixMillis> {
    committed.sort_unstable();
    let oldest_that_counts = committed.iter().nth_back(limits::SNAPSHOTS_A_DAY_MAX - BACKUPS_RESERVED - 1)?;
    Some(oldest_that_counts.plus_secs(86_400)).filter(|until| *until > now)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn snapshot(id: &str, host: &str, taken_at: u64) -> OldSnapshot {
        let name = format!("name-{id}");
        let taken_at = UnixMillis(taken_at);
        OldSnapshot { id: id.into(), name, taken_at, host: host.into(), ..OldSnapshot::default() }
    }

    fn selected(words: &[&str]) -> Result<Vec<String>, String> {
        #[derive(Parser)]
        struct Line {
            #[command(flatten)]
            args: HistoryArgs,
        }
        let args = Line::parse_from([&["import"], words].concat()).args;
        let listed = vec![snapshot("aaaa1", "web", 3), snapshot("aaaa2", "db", 2), snapshot("bbbb1", "web", 1)];
        Ok(select_snapshots(listed, &args).map_err(|error| error.message)?.into_iter().map(|it| it.id).collect())
    }

    #[test]
    fn snapshots_are_filtered_and_sorted_oldest_first() {
        assert_eq!(selected(&["--all-hosts"]).unwrap(), ["bbbb1", "aaaa2", "aaaa1"]);
        assert_eq!(selected(&["--dry-run"]), selected(&["--all-hosts"]));
        assert_eq!(selected(&["--host", "web"]).unwrap(), ["bbbb1", "aaaa1"]);
        assert_eq!(selected(&["--snapshot", "name-aaaa2", "--snapshot", "bbbb"]).unwrap(), ["bbbb1", "aaaa2"]);
        assert!(selected(&[]).unwrap_err().contains("several hosts: db, web"));
        assert!(selected(&["--host", "mail"]).unwrap_err().contains("no snapshots of the host mail"));
        assert!(selected(&["--snapshot", "aaaa"]).unwrap_err().contains("matches several"));
        assert!(selected(&["--snapshot", "cccc"]).unwrap_err().contains("no snapshot cccc"));
    }

    #[test]
    fn snapshots_of_the_same_time_are_distinguished() {
        let states = |are_named| {
            let mut earlier = EarlierImports::default();
            let import = EarlierImport {
                id: SnapshotId([1; 32]),
                stats: BackupStats::default(),
                was_compared: true,
                is_rewritten: false,
            };
            earlier.by_origin.insert("restic snapshot b".into(), import);
            earlier.forgotten.insert(UnixMillis(5), vec![SnapshotId([2; 32])]);
            match_earlier_imports(
                "restic",
                ["a", "b", "c"].map(|id| snapshot(id, "web", 5)).to_vec(),
                earlier,
                are_named,
            )
            .into_iter()
            .map(|item| item.state)
            .collect::<Vec<_>>()
        };
        assert!(matches!(
            states(false)[..],
            [ImportState::Forgotten(_), ImportState::AlreadyImported(_), ImportState::Pending]
        ));
        assert!(matches!(
            states(true)[..],
            [ImportState::Pending, ImportState::AlreadyImported(_), ImportState::Pending]
        ));
    }

    #[test]
    fn the_daily_limit_leaves_room_for_backups() {
        let allowed = (limits::SNAPSHOTS_A_DAY_MAX - BACKUPS_RESERVED) as u64;
        let committed = |count: u64| (1..=count).rev().map(UnixMillis).collect();
        assert_eq!(blocked_until(committed(allowed - 1), UnixMillis(5000)), None);
        assert_eq!(blocked_until(committed(allowed), UnixMillis(5000)), Some(UnixMillis(86_400_001)));
        assert_eq!(blocked_until(committed(allowed), UnixMillis(86_400_001)), None);
    }
}
