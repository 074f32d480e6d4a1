//! Describes the layers of a state, for people and for scripts.

use actors_client::snapshots::StateLayer;
use node_host::{human, text::safe_path};
use protocol::path::PathBuf;
use repo::PathRegion;
use schemars::JsonSchema;
use serde::Serialize;

/// The number of paths that a sentence names.
const PATHS_NAMED_MAX: usize = 3;

/// A restored part in JSON output.
#[derive(Serialize, JsonSchema)]
pub struct RestoredPart {
    snapshot: String,
    taken_ms: u64,
    job: Option<String>,
    paths: Vec<String>,
}

impl RestoredPart {
    /// Describes a part.
    pub fn of(part: &StateLayer) -> Self {
        Self {
            snapshot: part.record.id.to_string(),
            taken_ms: part.record.taken_at().0,
            job: part.job.as_ref().map(ToString::to_string),
            paths: part.region.roots().map(|path| path.to_string_lossy().into_owned()).collect(),
        }
    }
}

/// The sentence for a further layer. Its files are as old as their own snapshot.
pub fn supplied_note(layer: &StateLayer) -> String {
    let outermost = PathRegion::of(layer.region.roots().map(PathBuf::from));
    let mut paths: Vec<String> = outermost.roots().take(PATHS_NAMED_MAX).map(safe_path).collect();
    let rest = outermost.roots().count() - paths.len();
    if rest > 0 {
        paths.push(human::counted(rest as u64, "more path"));
    }
    format!(
        "Snapshot {} from {}, of {}, supplies {}.{}",
        layer.record.id.short(),
        human::time(layer.record.taken_at()),
        layer.job.as_ref().map_or_else(|| "another job".to_owned(), |job| format!("the job {job}")),
        paths.join(", "),
        if layer.only_adds { " It is outdated, so it replaces and deletes nothing." } else { "" }
    )
}
