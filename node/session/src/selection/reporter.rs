//! Shows the cautions of a command on standard error and in its JSON output, and lets them decide its exit code.
//!
//! A caution is a note or warning about the snapshots that a command reads, such as that an earlier one has more data.

use std::sync::{Mutex, MutexGuard, PoisonError};

use actors_client::{
    SnapshotReader,
    snapshots::{SelectedSnapshot, SnapshotOverview, loss_since_last_good},
};
use control::snapshots::{Moment, SnapshotCaution, SnapshotRef};
use node_host::text::escape_controls;
use protocol::{
    ids::SnapshotId,
    replicated::{LossKind, SnapshotRecord},
};
use repo::Snapshot;
use serde_json::{Value, json};

use super::{CautionLevel, CautionWording, moment, purged};
use crate::{
    advice::AdvisedCommand,
    command,
    error::{CliError, CommandExit},
    terminal::output::CommandOutput,
};

/// The way in which the user of a command gets the files of another snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NextStep {
    /// They run `restore`.
    Restore,
    /// They repeat the command with the other id.
    Repeat,
    /// They also change the destination, because the files of the first attempt are in the way.
    RepeatElsewhere,
}

/// The cautions that one command has shown.
pub struct CautionReporter {
    output: CommandOutput,
    /// The options with which another command reads the same snapshots, each after a space.
    reader_options: String,
    /// The advice for the cautions of a selected snapshot.
    pub next_step: NextStep,
    shown: Mutex<ShownCautions>,
}

#[derive(Default)]
struct ShownCautions {
    cautions: Vec<SnapshotCaution>,
    /// The wording of those, and of the command's own cautions.
    wordings: Vec<CautionWording>,
    postponed: Vec<SnapshotCaution>,
    /// The moment at which the command reads, unless it names a snapshot.
    moment: Option<Moment>,
    /// Whether the user has not got the files that they asked for.
    lacks_requested_files: bool,
}

impl CautionReporter {
    /// Starts without cautions. `options` are appended to the commands in its advice.
    pub fn new(output: CommandOutput, options: String) -> Self {
        output.attach("cautions", json!([]));
        Self { output, reader_options: options, next_step: NextStep::Restore, shown: Mutex::default() }
    }

    /// Prepares for a command that reads these snapshots at a moment. For the last good one, it shows the evidence.
    pub async fn set_moment(&self, reader: &mut dyn SnapshotReader, records: &[SnapshotRecord], moment: Moment) {
        let is_new = self.shown().moment.replace(moment) != Some(moment);
        if is_new && moment == Moment::LastGood {
            self.show_worded(moment::last_good_caution(loss_since_last_good(reader, records).await.as_ref()));
        }
    }

    /// Whether a person is there to choose a moment.
    pub(crate) fn may_ask(&self) -> bool {
        crate::terminal::input::can_ask(self.output)
    }

    /// Whether the command asked for good files, and has read ones that an earlier alarm takes for encrypted, or that
    /// could not be examined.
    pub fn is_last_good_in_doubt(&self) -> bool {
        let is_doubt = |caution: &SnapshotCaution| {
            let alarm = caution.loss().and_then(|loss| loss.alarm);
            matches!(caution, SnapshotCaution::Uncompared(_))
                || alarm.is_some_and(|alarm| alarm.kind == LossKind::Encrypted)
        };
        let shown = self.shown();
        shown.moment == Some(Moment::LastGood) && shown.cautions.iter().any(is_doubt)
    }

    /// Whether a caution has said that the user does not get all files that they have asked for.
    pub fn is_incomplete(&self) -> bool {
        self.shown().cautions.iter().any(SnapshotCaution::is_incomplete)
    }

    /// Shows the cautions of the selection for `reference`, and returns its snapshot.
    pub fn accept(&self, selection: SelectedSnapshot, reference: &SnapshotRef) -> SnapshotRecord {
        let replaced = match reference {
            SnapshotRef::Latest => "`latest`".to_owned(),
            SnapshotRef::BeforeLatest(steps) => format!("`latest~{steps}`"),
            SnapshotRef::IdPrefix(prefix) => prefix.clone(),
        };
        let repeat = |id: SnapshotId| format!("repeat this command with {} in place of {replaced}", id.short());
        let advice = |id| match self.next_step {
            NextStep::Restore => self.restore_advice(id),
            NextStep::Repeat => repeat(id),
            NextStep::RepeatElsewhere => repeat(id) + ", and a new destination",
        };

        for caution in &selection.cautions {
            if *reference == SnapshotRef::Latest && self.is_about_last_good(caution) {
                self.show_with(caution, |_| self.last_good_advice(self.next_step));
            } else {
                self.show_with(caution, advice);
            }
        }
        self.shown().lacks_requested_files |= selection.is_outdated;
        selection.snapshot
    }

    /// Shows the cautions of all series, and returns the snapshot that `latest` means.
    pub(crate) fn accept_latest(&self, overview: &SnapshotOverview) -> Option<SnapshotId> {
        for caution in &overview.cautions {
            self.show(caution);
        }
        self.shown().lacks_requested_files |= overview.is_outdated && overview.latest.is_some();
        overview.latest
    }

    /// Keeps cautions until the command concludes.
    pub(crate) fn postpone(&self, cautions: Vec<SnapshotCaution>) {
        self.shown().postponed.extend(cautions);
    }

    /// Shows a caution of a command that names no snapshot.
    pub fn show(&self, caution: &SnapshotCaution) {
        if self.is_about_last_good(caution) {
            self.show_with(caution, |_| self.last_good_advice(NextStep::Restore));
        } else {
            self.show_with(caution, |id| self.restore_advice(id));
        }
    }

    /// Whether `--at last-good` avoids the loss of a caution. The id of its snapshot would restore only one job.
    fn is_about_last_good(&self, caution: &SnapshotCaution) -> bool {
        caution.alarming_loss().is_some() && self.shown().moment == Some(Moment::Now)
    }

    fn last_good_advice(&self, next_step: NextStep) -> String {
        match next_step {
            NextStep::Restore => self.advise(command!("nuthatch restore latest DIRECTORY --at last-good")),
            NextStep::Repeat => "repeat this command with --at last-good".into(),
            NextStep::RepeatElsewhere => "repeat this command with --at last-good, and a new destination".into(),
        }
    }

    fn restore_advice(&self, id: SnapshotId) -> String {
        self.advise(command!("nuthatch restore {} DIRECTORY", id.short()))
    }

    /// The advice to run a restore that reads the same snapshots as this command.
    fn advise(&self, restore: AdvisedCommand) -> String {
        format!("run {} with an empty directory", restore.words(&self.reader_options).as_written())
    }

    /// Shows a caution unless it repeats an earlier one. `advice` says how to get the files of an alternative snapshot.
    fn show_with(&self, caution: &SnapshotCaution, advice: impl Fn(SnapshotId) -> String) {
        {
            let mut shown = self.shown();
            if shown.cautions.iter().any(|earlier| repeats(earlier, caution)) {
                return;
            }
            shown.cautions.push(caution.clone());
            shown.lacks_requested_files |= caution.is_incomplete();
        }
        self.print(CautionWording::of(caution), advice);
    }

    /// Shows a caution that only one command has.
    pub fn show_worded(&self, wording: CautionWording) {
        self.print(wording, |id| self.restore_advice(id));
    }

    /// Warns if a dump failed before this snapshot was made, because its files look as current as the others.
    pub fn show_failed_dumps(&self, snapshot: &Snapshot) {
        let Some(reasons) = actors_client::failed_dumps(&snapshot.manifest.description) else { return };
        let text = format!(
            "A dump failed before snapshot {} was made, so it has an older dump of that database, or none: {}",
            snapshot.id.short(),
            escape_controls(reasons)
        );
        self.show_worded(CautionWording { kind: "failed_dump", level: CautionLevel::Warning, text, alternative: None });
    }

    fn print(&self, wording: CautionWording, advice: impl Fn(SnapshotId) -> String) {
        self.shown().wordings.push(wording.clone());
        self.output.attach("cautions", self.json());

        let CautionWording { level, mut text, alternative, .. } = wording;
        text.extend(alternative.map(|id| format!(" To get its files, {}.", advice(id))));
        match level {
            CautionLevel::Standing => self.output.status(&text),
            CautionLevel::Note => self.output.note(&format!("Note: {text}")),
            CautionLevel::Warning => self.output.note(&format!("Warning: {text}")),
        }
    }

    /// The cautions so far, as the value of the JSON key `cautions`.
    pub fn json(&self) -> Value {
        let item = |CautionWording { kind, text, alternative, .. }: &CautionWording| json!({ "kind": kind, "message": text, "alternative": alternative.map(|id| id.to_string()) });
        self.shown().wordings.iter().map(item).collect()
    }

    /// The earlier snapshots that the cautions have named for having more data.
    pub fn larger_snapshots(&self) -> Vec<SnapshotId> {
        self.shown().cautions.iter().filter_map(|caution| caution.loss()?.earlier_id()).collect()
    }

    /// The snapshots before the losses that a listing has found, the oldest first.
    pub fn listed_before_losses(&self) -> Vec<SnapshotRecord> {
        let mut earlier: Vec<SnapshotRecord> =
            self.shown().postponed.iter().filter_map(|caution| caution.loss()?.earlier.clone()).collect();
        earlier.sort_by_key(SnapshotRecord::taken_at);
        earlier
    }

    /// Shows the postponed cautions. A success becomes `CommandExit::FileErrors` if the user has not got the requested files,
    /// and an error about missing data gets other advice if the snapshot was purged.
    pub fn conclude(&self, result: Result<CommandExit, CliError>) -> Result<CommandExit, CliError> {
        let postponed = std::mem::take(&mut self.shown().postponed);
        for caution in &postponed {
            self.show(caution);
        }

        let is_in_doubt = self.is_last_good_in_doubt();
        let shown = self.shown();
        let explain = |error, caution: &SnapshotCaution| match caution {
            SnapshotCaution::Purged(id) => purged::explain_missing_data(error, *id),
            _ => error,
        };
        match result {
            Ok(CommandExit::Success) if shown.lacks_requested_files || is_in_doubt => Ok(CommandExit::FileErrors),
            Ok(exit) => Ok(exit),
            Err(error) => Err(shown.cautions.iter().fold(error, explain)),
        }
    }

    fn shown(&self) -> MutexGuard<'_, ShownCautions> {
        self.shown.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a caution says nothing new. Every snapshot after a loss names the same earlier one.
fn repeats(shown: &SnapshotCaution, new: &SnapshotCaution) -> bool {
    match shown.loss().zip(new.loss()) {
        Some((shown, new)) => shown.earlier_id() == new.earlier_id(),
        None => shown == new,
    }
}
