//! The result of a restore and the lines of a dry run, as text and as JSON.

use node_host::text::safe_path;
use node_session::{
    error::ErrorCode,
    reader::ReaderSession,
    render::{json_lines::json_line, run_result::RunFailureJson},
    restore::{
        delete::DeletionReport,
        layers::RestoredPart,
        summary::{self, RestoreStatsJson},
    },
    terminal::output::{CommandOutput, print_line},
};
use protocol::{path::Path, replicated::SnapshotRecord};
use repo::{RestoreAction, RestoreOutcome};
use schemars::JsonSchema;
use serde::Serialize;

#[derive(Serialize, JsonSchema)]
pub(super) struct RestoreCommandReport<'a> {
    pub(super) snapshot: String,
    pub(super) complete: bool,
    pub(super) larger_snapshots: Vec<String>,
    pub(super) layers: Vec<RestoredPart>,
    pub(super) extra: u64,
    #[serde(flatten)]
    pub(super) stats: RestoreStatsJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) deletion: Option<&'a DeletionReport>,
    #[serde(flatten)]
    pub(super) failure: Option<RunFailureJson>,
}

impl RestoreCommandReport<'_> {
    pub(super) fn new(
        session: &ReaderSession,
        snapshot: &SnapshotRecord,
        outcome: &RestoreOutcome,
        seconds: f64,
    ) -> Self {
        Self {
            snapshot: snapshot.id.to_string(),
            complete: snapshot.commit.complete
                && !outcome.has_withheld
                && outcome.flaws.count == 0
                && !session.cautions.is_incomplete(),
            larger_snapshots: session.cautions.larger_snapshots().iter().map(ToString::to_string).collect(),
            layers: Vec::new(),
            extra: 0,
            stats: summary::json(outcome, seconds),
            deletion: None,
            failure: total_failure(outcome),
        }
    }
}

/// One line of a dry run.
#[derive(Serialize, JsonSchema)]
pub(super) struct PlannedAction {
    deed: &'static str,
    path: String,
}

pub(super) fn verdict_text(outcome: &RestoreOutcome, target: &Path, is_dry_run: bool) -> String {
    if outcome.is_all_excluded() {
        return format!("Nothing was restored to {}, because --exclude rules out every file", safe_path(target));
    }
    if total_failure(outcome).is_some() {
        return format!("Nothing could be restored to {}", safe_path(target));
    }
    let verb = if is_dry_run { "Would restore" } else { "Restored" };
    format!("{verb} {}", summary::text_with_target(outcome, target))
}

pub(super) fn print_planned(action: RestoreAction, path: &Path, output: CommandOutput) {
    let (name, sign) = match action {
        RestoreAction::Made => ("make", '+'),
        RestoreAction::Replaced => ("replace", 'M'),
        RestoreAction::Adjusted => ("adjust", 'U'),
        RestoreAction::Kept => ("keep", '='),
    };
    // A failed write is reported when the command ends.
    let _ = if output.is_json() {
        json_line(PlannedAction { deed: name, path: path.to_string_lossy().into_owned() })
    } else {
        print_line(&format!("{sign} {}", safe_path(path)))
    };
}

/// The failure to report if there was something to restore and none of it was restored.
pub(super) fn total_failure(outcome: &RestoreOutcome) -> Option<RunFailureJson> {
    if outcome.is_all_excluded() {
        return Some(RunFailureJson::new(ErrorCode::NotFound, "nothing was restored: --exclude rules out every file"));
    }
    let has_failed = outcome.is_empty() && (outcome.problems.count > 0 || !outcome.skipped_data_dirs.is_empty());
    let code = match (outcome.no_space_problems, outcome.problems.count) {
        (1.., _) => ErrorCode::NoRoom,
        (_, 1..) => ErrorCode::Corrupt,
        _ => ErrorCode::Invalid,
    };
    has_failed.then(|| RunFailureJson::new(code, "none of the requested files could be restored"))
}
