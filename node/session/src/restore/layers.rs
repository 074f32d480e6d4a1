//! Describes the layers of a state, for people and for scripts.

use actors_client::snapshots::StateLayer;
use node_host::{human, text::safe_path};
use protocol::path::{Path, PathBuf};
use repo::PathRegion;
use schemars::JsonSchema;
use serde::Serialize;

/// The number of paths that a sentence names.
const PATHS_NAMED_MAX: usize = 8;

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
    format!(
        "Snapshot {} from {}, of {}, supplies {}.{}",
        layer.record.id.short(),
        human::time(layer.record.taken_at()),
        layer.job.as_ref().map_or_else(|| "another job".to_owned(), |job| format!("the job {job}")),
        paths_text(outermost.roots()),
        if layer.only_adds { " It is outdated, so it replaces and deletes nothing." } else { "" }
    )
}

/// The first paths, and the number of the others.
pub fn paths_text<'a>(mut paths: impl Iterator<Item = &'a Path>) -> String {
    let first: Vec<String> = paths.by_ref().take(PATHS_NAMED_MAX).map(safe_path).collect();
    match paths.count() {
        0 => first.join(", "),
        more => format!("{} and {}", first.join(", "), human::counted(more as u64, "more path")),
    }
}
