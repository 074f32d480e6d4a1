//! The largest additions of a snapshot, as `snapshot show` prints them.

use actors_client::snapshots::predecessor;
use node_host::{human, text::listed_path};
use node_session::{
    reader::ReaderSession,
    render::additions::{EXCLUSION_ADVICE, change},
};
use protocol::{ids::SnapshotId, replicated::SnapshotRecord};
use repo::{AddedData, RepoError, Snapshot};
use schemars::JsonSchema;
use serde::Serialize;

/// The additions of a snapshot to an earlier one.
pub struct SnapshotGrowth {
    since: SnapshotId,
    additions: AddedData,
    /// Whether a caution names the earlier snapshot. The additions may then be encrypted files, which must not be excluded.
    follows_loss: bool,
}

#[derive(Serialize, JsonSchema)]
pub struct GrowthInfo {
    since: String,
    bytes: u64,
    largest: Vec<AdditionInfo>,
}

#[derive(Serialize, JsonSchema)]
struct AdditionInfo {
    path: String,
    bytes: u64,
    directory: bool,
    new: bool,
    exclude: Option<String>,
}

impl SnapshotGrowth {
    /// Compares a snapshot with the previous one of the same sources, if there is one.
    pub async fn find(
        session: &ReaderSession,
        record: &SnapshotRecord,
        snapshot: &Snapshot,
    ) -> Result<Option<Self>, RepoError> {
        let records = session.catalog.records().await?;
        let Some(previous) = predecessor(&records, record) else { return Ok(None) };
        let view = session.catalog.view(record).await?;
        let before = view.open_snapshot(previous.commit.object).await?;
        let additions = repo::find_added_data(&view, &before, snapshot).await?;
        let follows_loss = session.cautions.larger_snapshots().contains(&previous.id);
        Ok(Some(Self { since: previous.id, additions, follows_loss }))
    }

    pub fn json(&self) -> GrowthInfo {
        let largest = self.additions.largest.iter().map(|addition| AdditionInfo {
            path: addition.path.to_string_lossy().into_owned(),
            bytes: addition.bytes,
            directory: addition.is_directory,
            new: addition.is_new,
            exclude: addition.exclude_pattern(),
        });
        GrowthInfo { since: self.since.to_string(), bytes: self.additions.bytes, largest: largest.collect() }
    }

    /// The total, for the table of facts.
    pub fn summary(&self) -> String {
        format!("{} since snapshot {}", human::bytes(self.additions.bytes), self.since.short())
    }

    /// The table of the largest additions, if there are any and they have not replaced lost data.
    pub fn table(&self) -> Option<String> {
        let mut rows = vec![["ADDED", "CHANGE", "PATTERN THAT EXCLUDES IT"].map(String::from).to_vec()];
        for addition in &self.additions.largest {
            let unspellable = || format!("none for {}", listed_path(&addition.path, addition.is_directory));
            let pattern = addition.exclude_pattern().unwrap_or_else(unspellable);
            rows.push(vec![human::bytes(addition.bytes), change(addition).into(), pattern]);
        }
        (rows.len() > 1 && !self.follows_loss).then(|| format!("{}\n{EXCLUSION_ADVICE}", human::columns(&rows, &[0])))
    }
}
