//! Chooses the snapshots from which `recover --to` restores a machine's last state, and describes that choice.

use std::{collections::BTreeSet, sync::Arc};

use actors_client::{Client, Reader as _};
use control::snapshots::latest_candidates;
use node_host::{
    human,
    text::{safe, safe_path},
};
use node_session::error::CliError;
use protocol::{path::Path, replicated::SnapshotRecord};
use repo::{Kind, LastState, Region, RepoError, Snapshot, View};
use schemars::JsonSchema;
use serde::Serialize;

/// The most paths of one snapshot, and the most unused snapshots, that a message lists.
const LISTED_MAX: usize = 8;

/// A snapshot, with the paths that are restored from it.
#[derive(Clone)]
pub struct Layer {
    pub record: SnapshotRecord,
    pub region: Arc<Region>,
}

/// A layer in JSON output.
#[derive(Serialize, JsonSchema)]
pub struct PlannedSnapshot {
    snapshot: String,
    taken_ms: u64,
    paths: Vec<String>,
}

impl Layer {
    /// The paths, with the snapshot's id and date.
    pub fn text(&self) -> String {
        format!("{} from {}", listed(self.region.roots()), named(&self.record))
    }

    pub fn json(&self) -> PlannedSnapshot {
        PlannedSnapshot {
            snapshot: self.record.id.to_string(),
            taken_ms: self.record.taken_at().0,
            paths: self.region.roots().map(|path| path.to_string_lossy().into_owned()).collect(),
        }
    }
}

/// The snapshots that make up the last state.
#[derive(Default)]
pub struct Plan {
    /// The newest first.
    pub layers: Vec<Layer>,
    /// Notes on older snapshots that have files which are not restored.
    pub notes: Vec<String>,
    /// Warnings about snapshots that may belong to the last state and cannot be read.
    pub unreadable: Vec<String>,
}

impl Plan {
    /// Reads as much of the client's snapshots as it takes to assign each path to one.
    pub async fn of(client: &mut Client) -> Result<Self, CliError> {
        let mut plan = Self::default();
        let all = complete_snapshots(client).await?;
        let (records, snapshots) = plan.read_manifests(client, &all).await?;

        let mut state = LastState::new(&snapshots);
        let mut open: Option<(&SnapshotRecord, View)> = None;
        while let Some(index) = state.next_needed() {
            let record = &records[index];
            let added = async {
                let (opened_for, view) = match open.take() {
                    Some((newer, view)) if client.reads_alike(newer, record) => (newer, view),
                    _ => (record, View::new(client.reading(record).await?, client.segments(record).await?)),
                };
                let added = state.add(index, &view).await;
                open = Some((opened_for, view));
                added
            };
            if let Err(error) = Box::pin(added).await {
                plan.skip(record, &all[0], error)?;
            }
        }

        let layers = state.layers();
        if layers.is_empty() {
            let reason = plan.unreadable.first().map_or("", String::as_str);
            return Err(CliError::not_found(format!("no snapshot can be read, so nothing was restored. {reason}")));
        }
        plan.note_unused(&records, &snapshots, &layers);
        plan.note_new_exclusions(&records, &snapshots, &layers);
        let layer = |it: repo::Layer| Layer { record: records[it.index].clone(), region: Arc::new(it.region) };
        plan.layers = layers.into_iter().map(layer).collect();
        Ok(plan)
    }

    /// Returns the snapshots whose manifests can be read, as records and as contents.
    async fn read_manifests(
        &mut self,
        client: &mut Client,
        all: &[SnapshotRecord],
    ) -> Result<(Vec<SnapshotRecord>, Vec<Snapshot>), CliError> {
        let mut shown = Vec::new();
        for alike in all.chunk_by(|one, next| one.repository == next.repository) {
            // A reader takes the oldest first.
            let oldest_first: Vec<_> = alike.iter().rev().cloned().collect();
            let read = client.show_all(&oldest_first).await;
            shown.extend(read.unwrap_or_else(|error| vec![Err(error); alike.len()]).into_iter().rev());
        }

        let mut readable = Vec::new();
        let mut series = BTreeSet::new();
        for (record, snapshot) in all.iter().zip(shown) {
            let is_newest = series.insert(record.commit.series);
            match snapshot {
                Ok(snapshot) => readable.push((record.clone(), snapshot)),
                Err(error) if is_newest || is_outage(record, &all[0], &error) => self.skip(record, &all[0], error)?,
                Err(_) => {}
            }
        }
        Ok(readable.into_iter().unzip())
    }

    /// Goes on without a snapshot, unless a second attempt is likely to read it.
    fn skip(&mut self, record: &SnapshotRecord, newest: &SnapshotRecord, error: RepoError) -> Result<(), CliError> {
        if is_outage(record, newest, &error) {
            let hint = "This machine has taken over the client, but no file was restored. Run this again to continue.";
            return Err(CliError::from(error).hint(hint));
        }
        self.unreadable.push(format!(
            "Warning: {} cannot be read, so its files are missing or older: {}",
            named(record),
            safe(&error.full_message())
        ));
        Ok(())
    }

    /// Names the series that supply nothing.
    fn note_unused(&mut self, records: &[SnapshotRecord], snapshots: &[Snapshot], layers: &[repo::Layer]) {
        let mut series: BTreeSet<_> = layers.iter().map(|layer| records[layer.index].commit.series).collect();
        let unused = records.iter().zip(snapshots).filter(|(record, _)| series.insert(record.commit.series));
        for (record, snapshot) in unused.take(LISTED_MAX) {
            self.notes.push(format!(
                "Note: {} is not used, because newer snapshots cover {}. To get its files anyway: nuthatch restore {} \
                 DIRECTORY",
                named(record),
                listed(Region::of(repo::sources(snapshot)).roots()),
                record.id.short()
            ));
        }
    }

    /// Names the layers that exclude more than the previous snapshot of the same paths in some series.
    fn note_new_exclusions(&mut self, records: &[SnapshotRecord], snapshots: &[Snapshot], layers: &[repo::Layer]) {
        let mut notes = Vec::new();
        for layer in layers.iter().filter(|layer| snapshots[layer.index].manifest.stats.excluded > 0) {
            let rules = &snapshots[layer.index].manifest.excludes;
            let mut series = BTreeSet::new();
            for (record, older) in records.iter().zip(snapshots).skip(layer.index + 1) {
                let is_previous = series.insert(record.commit.series);
                if is_previous
                    && repo::sources(older).any(|source| layer.region.overlaps(&source))
                    && let Some(rule) = rules.iter().find(|rule| !older.manifest.excludes.contains(rule))
                {
                    notes.push(format!(
                        "Note: snapshot {} has exclusions that {} lacks, such as '{}'. The files that they exclude are \
                         not restored. To get them: nuthatch restore {} DIRECTORY",
                        records[layer.index].id.short(),
                        named(record),
                        safe(rule),
                        record.id.short()
                    ));
                }
            }
        }
        self.notes.extend(notes.into_iter().take(LISTED_MAX));
    }
}

/// The client's complete snapshots, the newest first. The list is never empty.
async fn complete_snapshots(client: &Client) -> Result<Vec<SnapshotRecord>, CliError> {
    let all = client.snapshots().await?;
    // Those of a client that it was a clone of are under other keys.
    let Ok(newest_first) = latest_candidates(&all, |snapshot| snapshot.client == client.enrollment().client) else {
        return Err(CliError::not_found("this client has no complete snapshot, so nothing was restored").hint(
            "`nuthatch snapshot list` shows partial snapshots, and with --forgotten those that an admin can \
             undelete.",
        ));
    };
    Ok(newest_first.into_iter().cloned().collect())
}

/// Whether an error is a passing fault of the current storage. An earlier storage may be gone for good.
fn is_outage(record: &SnapshotRecord, newest: &SnapshotRecord, error: &RepoError) -> bool {
    error.kind == Kind::Retry && record.repository == newest.repository
}

fn named(record: &SnapshotRecord) -> String {
    format!("snapshot {} of {}", record.id.short(), human::time(record.taken_at()))
}

fn listed<'a>(mut paths: impl Iterator<Item = &'a Path>) -> String {
    let first: Vec<String> = paths.by_ref().take(LISTED_MAX).map(safe_path).collect();
    match paths.count() {
        0 => first.join(", "),
        more => format!("{} and {}", first.join(", "), human::counted(more as u64, "more path")),
    }
}
