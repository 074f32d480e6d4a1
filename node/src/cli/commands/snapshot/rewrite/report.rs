//! The result of `snapshot rewrite`, as text and as JSON.

use std::collections::BTreeSet;

use actors_client::{AffectedSnapshot, RewritePlan, RewriteRefusal, RewriteState, state};
use node_admin::erase::{ForgottenOriginals, RewriteOriginals};
use node_host::{human, text::safe_path};
use node_session::{
    advice, command,
    error::{CliError, CommandExit},
    session::OperatorSession,
    terminal::output::CommandOutput,
};
use protocol::{limits, path::PathBuf, replicated::SnapshotRecord};
use schemars::JsonSchema;
use serde::Serialize;

/// The snapshots and paths that the text lists. The rest are counted.
const LISTED_MAX: usize = 20;
const REFUSALS: [RewriteRefusal; 5] = [
    RewriteRefusal::Damaged,
    RewriteRefusal::Shared,
    RewriteRefusal::Unfinished,
    RewriteRefusal::PinnedPart,
    RewriteRefusal::Elsewhere,
];

#[derive(Serialize, JsonSchema)]
pub struct SnapshotRewriteReport {
    acted: bool,
    rewritten: u64,
    forgotten: u64,
    snapshots: Vec<SnapshotRewriteItem>,
    unlisted: Vec<UnlistedItem>,
    matched: Vec<String>,
    other_names: Option<Vec<String>>,
    other_links: Vec<String>,
    warnings: Vec<String>,
    commands: Vec<String>,
    /// The admin's command that previews the erasure.
    erase_command: Option<String>,
    remains: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct SnapshotRewriteItem {
    id: String,
    taken_ms: u64,
    files: u64,
    bytes: u64,
    state: &'static str,
    replacement: Option<String>,
}

/// A forgotten or expired snapshot that keeps the removed files until it is purged.
#[derive(Serialize, JsonSchema)]
struct UnlistedItem {
    id: String,
    replacement: Option<String>,
}

/// The step that the command has taken with the replacements.
pub enum RewriteStage {
    Preview {
        /// Whether the user seems able to forget snapshots.
        is_admin: bool,
        /// The paths that the next backup would store again.
        undeleted: Vec<PathBuf>,
    },
    Checked,
    Rewritten {
        count: u64,
        is_at_daily_limit: bool,
    },
}

/// Everything that the command has found and done.
pub struct RewriteResult {
    pub plan: RewritePlan,
    stage: RewriteStage,
    forgotten: Option<ForgottenOriginals>,
    /// The client's data directory, if it is on this machine.
    pub data_dir: Option<std::path::PathBuf>,
}

/// Whether a snapshot is too damaged to tell which of the paths it has.
pub fn has_unreadable(plan: &RewritePlan) -> bool {
    plan.affected
        .iter()
        .any(|affected| affected.state == RewriteState::Refused(RewriteRefusal::Damaged) && affected.files == 0)
}

impl RewriteResult {
    pub fn new(plan: RewritePlan, stage: RewriteStage) -> Self {
        Self { plan, stage, forgotten: None, data_dir: None }
    }

    /// Forgets the snapshots that have a checked replacement or need none.
    pub async fn forget_originals(&mut self, admin: &OperatorSession) -> Result<(), CliError> {
        self.forgotten = Some(match self.erasable_originals() {
            Some(originals) => originals.forget(admin).await?,
            None => ForgottenOriginals::default(),
        });
        Ok(())
    }

    /// The unpurged snapshots that an admin can erase now, if there are any.
    pub(super) fn erasable_originals(&self) -> Option<RewriteOriginals> {
        let plan = &self.plan;
        let dispensable = plan.in_state(&RewriteState::Dispensable);
        let pairs = plan.unpurged_pairs();
        let newest = pairs
            .iter()
            .map(|(original, _)| *original)
            .chain(dispensable.iter().copied())
            .max_by_key(|record| record.at);
        let newest = newest.or(plan.unlisted_originals.iter().max_by_key(|record| record.at))?;
        let client = newest.client;

        // One command erases in one storage, and a kit also reads the identity from which its machine has separated.
        let is_own = |original: &SnapshotRecord| (original.client, original.repository) == (client, newest.repository);
        let own_pairs = pairs.into_iter().filter(|(original, _)| is_own(original));
        let unreplaced = dispensable.into_iter().chain(&plan.unlisted_originals).filter(|original| is_own(original));
        Some(RewriteOriginals {
            client,
            pairs: own_pairs.map(|(original, replacement)| (original.id, replacement.id)).collect(),
            unreplaced: unreplaced.map(|original| original.id).collect(),
        })
    }

    /// The originals whose erasure is advised.
    pub(super) fn originals_to_advise(&self) -> Option<RewriteOriginals> {
        let is_preview = matches!(self.stage, RewriteStage::Preview { .. });
        // An erasure would report success although other snapshots still have the files.
        if is_preview || !self.is_complete() { None } else { self.erasable_originals() }
    }

    /// Prints the result, and returns the exit code.
    pub fn print(&self, output: CommandOutput) -> CommandExit {
        let warnings = self.warnings();
        let is_preview = matches!(self.stage, RewriteStage::Preview { .. });
        let erase = self.originals_to_advise().map(|originals| originals.erase_command().as_written());
        let acceptance = self.forgotten.as_ref().and_then(|forgotten| forgotten.accept_command.clone());
        let acceptance = acceptance.map(|command| command.as_written().line());
        let commands = match (&self.forgotten, &erase) {
            (None, Some(erase)) => vec![erase.clone().words("--yes").line()],
            _ => Vec::from_iter(acceptance.clone()),
        };
        let erase_command = erase.map(|command| command.line());

        let mut lines: Vec<String> = warnings.iter().map(|warning| format!("Warning: {warning}")).collect();
        lines.push(self.summary());
        lines.extend(
            acceptance.map(|command| format!("The replacements expire only after an admin has run: {command}")),
        );
        let mut remains = Vec::new();
        if let Some(command) = &erase_command {
            let stored = format!("The data is still stored. An admin erases it on the server with:\n  {command}");
            remains = vec![stored, self.cache_advice()];
            lines.extend(remains.iter().cloned());
        }
        let advice = lines.join("\n");

        let rewritten = if let RewriteStage::Rewritten { count, .. } = self.stage { count } else { 0 };
        let report = SnapshotRewriteReport {
            acted: matches!(self.stage, RewriteStage::Rewritten { .. }) || self.forgotten.is_some(),
            rewritten,
            forgotten: self.forgotten.as_ref().map_or(0, |forgotten| forgotten.listed),
            snapshots: self.plan.affected.iter().map(json_item).collect(),
            unlisted: unlisted_items(&self.plan),
            matched: path_texts(&self.plan.matched_paths),
            other_names: (!self.plan.has_too_many_files_to_search).then(|| path_texts(&self.plan.other_names)),
            other_links: path_texts(&self.plan.other_links),
            warnings,
            commands,
            erase_command,
            remains,
        };
        // The users' paths stay out of the rendering, because a name may look like a command.
        output.result(report, || format!("{}{}{}", self.table(), self.paths_text(), advice::render(&advice)));
        if self.is_complete() || is_preview { CommandExit::Success } else { CommandExit::FileErrors }
    }

    /// The caches have the names of files, and the contents of the smallest.
    fn cache_advice(&self) -> String {
        let names = [state::CACHE.name, state::AGENT_CACHE.name];
        let caches = match &self.data_dir {
            Some(data_dir) => names.map(|name| safe_path(&data_dir.join(name))).join(" and "),
            None => format!("{} in its data directory", names.join(" and ")),
        };
        format!(
            "The machine's caches have names and files of up to {} bytes. Afterwards, delete {caches}.",
            limits::INLINE_BYTES_MAX
        )
    }

    /// Whether every affected snapshot can be forgotten.
    fn is_complete(&self) -> bool {
        self.plan.forgettable().len() == self.plan.affected.len()
    }

    fn table(&self) -> String {
        let affected = &self.plan.affected;
        if affected.is_empty() {
            return String::new();
        }
        let mut rows = vec![["ID", "TIME", "FILES", "SIZE", "STATE"].map(String::from).to_vec()];
        for AffectedSnapshot { record, files, bytes, state } in affected.iter().take(LISTED_MAX) {
            let mut state = match state {
                RewriteState::Pending => "needs a replacement".to_owned(),
                RewriteState::Replaced(replacement) => format!("replaced by {}", replacement.id.short()),
                RewriteState::Dispensable if record.commit.complete => {
                    "has nothing else, and needs no replacement".into()
                }
                RewriteState::Dispensable => "partial, and needs no replacement".into(),
                other => state_name(other).into(),
            };
            if record.is_pinned() {
                state += " (pinned)";
            }
            rows.push(vec![
                record.id.short(),
                human::time(record.taken_at()),
                human::count(*files),
                human::bytes(*bytes),
                state,
            ]);
        }
        format!("{}\n{}\n", human::columns(&rows, &[2, 3]).trim_end(), and_more_line(affected.len()))
    }

    /// The lines that name the user's files.
    fn paths_text(&self) -> String {
        let plan = &self.plan;
        let mut text = String::new();
        if !plan.matched_paths.is_empty() {
            text += "The patterns match these paths:\n";
            text += &path_list(&plan.matched_paths);
        }

        if plan.has_too_many_files_to_search {
            text += "Too many files are removed to search for their contents under other names.\n";
        } else if !plan.other_names.is_empty() {
            // An original can have only one replacement, so its paths cannot be extended.
            let next = if plan.listed_pairs().is_empty() {
                "add each with --remove"
            } else {
                "rewrite again with each as --remove once the originals are forgotten"
            };
            text += &format!("Warning: The same contents stay under these names. To erase them, {next}:\n");
            text += &path_list(&plan.other_names);
        }

        if let RewriteStage::Preview { undeleted, .. } = &self.stage {
            for path in undeleted.iter().take(LISTED_MAX) {
                let path = safe_path(path);
                text += &format!("Warning: {path} still exists. First delete it, or exclude it and run each job.\n");
            }
            text += &and_more_line(undeleted.len());
        }
        text
    }

    /// One warning for each reason why snapshots cannot be rewritten, with the next step.
    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for refusal in REFUSALS {
            let refused = self.plan.in_state(&RewriteState::Refused(refusal));
            let Some(first) = refused.first() else { continue };
            let client = first.client.short();
            let ids: Vec<String> = refused.iter().map(|record| record.id.short()).collect();
            let forget = command!("nuthatch snapshot forget --client {}", client).args(&ids).words("--yes");
            let forget = forget.as_written().line();
            let (why, next) = match refusal {
                RewriteRefusal::Damaged => (
                    "because of damage",
                    format!(
                        "{} shows what is missing. If it cannot be repaired, an admin can run: {forget}",
                        command!("nuthatch verify").as_written()
                    ),
                ),
                RewriteRefusal::Shared => (
                    "while shared",
                    format!(
                        "{share_list} shows the shares, and {share_end} ends one.",
                        share_list = command!("nuthatch share list").as_written(),
                        share_end = command!("nuthatch share end").as_written()
                    ),
                ),
                RewriteRefusal::Unfinished => {
                    ("as part of an unfinished backup", format!("Complete that backup, or have an admin run: {forget}"))
                }
                RewriteRefusal::PinnedPart => (
                    "as a pinned part of a backup",
                    format!(
                        "To give up the whole part, an admin can run: {}",
                        command!("nuthatch snapshot unpin --client {}", client).args(&ids).as_written().line()
                    ),
                ),
                RewriteRefusal::Elsewhere => (
                    "in a former storage or under a former identity",
                    format!("To give up the whole contents, an admin can run: {forget}"),
                ),
            };
            warnings.push(format!(
                "{} cannot be rewritten {why}. {next}",
                human::counted(refused.len() as u64, "snapshot")
            ));
        }
        warnings
    }

    fn summary(&self) -> String {
        let plan = &self.plan;
        if plan.affected.is_empty() {
            return "No listed snapshot has these paths any more.".into();
        }
        let snapshots = |count: usize| human::counted(count as u64, "snapshot");
        let pending = plan.in_state(&RewriteState::Pending).len();
        let replaced = plan.listed_pairs().len();

        let mut sentences = Vec::new();
        match self.stage {
            RewriteStage::Preview { is_admin, .. } => {
                let dispensable = plan.in_state(&RewriteState::Dispensable).len();
                if dispensable > 0 {
                    sentences.push(format!("{} would be forgotten without a replacement.", snapshots(dispensable)));
                }
                let largest = plan.affected.iter().map(|affected| affected.bytes).max().unwrap_or_default();
                let next = if is_admin { "--forget --yes to do it and forget the originals" } else { "--yes to do it" };
                sentences.push(format!(
                    "This would rewrite {}, and remove up to {} from each. Nothing was changed. Add {next}.",
                    snapshots(pending),
                    human::bytes(largest)
                ));
            }
            RewriteStage::Checked => {
                let checked = human::counted(replaced as u64, "replacement");
                sentences.push(format!("Checked {checked}, and found no other difference than these paths."));
                if pending > 0 {
                    sentences
                        .push(format!("Not yet rewritten: {}. Run the rewrite on the machine.", snapshots(pending)));
                }
            }
            RewriteStage::Rewritten { count, is_at_daily_limit } => {
                sentences.push(format!("Rewrote {}.", snapshots(count as usize)));
                if is_at_daily_limit {
                    sentences.push(format!(
                        "The machine is near its daily limit of snapshots. Run this command again tomorrow for the \
                         remaining {}.",
                        snapshots(pending)
                    ));
                } else if pending > 0 {
                    sentences.push(format!("Run this command again for the remaining {}.", snapshots(pending)));
                }
            }
        }
        if let Some(forgotten) = self.forgotten.as_ref().filter(|forgotten| forgotten.listed > 0) {
            let originals = human::counted(forgotten.listed, "original");
            sentences.push(format!("Forgot {originals}, which can be undeleted for seven days."));
            if forgotten.expired > 0 {
                let expired = human::counted(forgotten.expired, "expired snapshot");
                sentences.push(format!("Also forgot {expired}, which retention would have brought back."));
            }
        }
        sentences.join(" ")
    }
}

fn and_more_line(count: usize) -> String {
    if count > LISTED_MAX { format!("and {} more\n", count - LISTED_MAX) } else { String::new() }
}

/// The first paths, one in each line. A plan does not have all of them, so the rest are not counted.
fn path_list(paths: &BTreeSet<PathBuf>) -> String {
    let mut text: String = paths.iter().take(LISTED_MAX).map(|path| format!("  {}\n", safe_path(path))).collect();
    if paths.len() > LISTED_MAX {
        text += "  and others, of which --json lists up to 1,000\n";
    }
    text
}

fn path_texts(paths: &BTreeSet<PathBuf>) -> Vec<String> {
    paths.iter().map(|path| path.to_string_lossy().into_owned()).collect()
}

fn unlisted_items(plan: &RewritePlan) -> Vec<UnlistedItem> {
    let mut items = Vec::new();
    for (original, replacement) in &plan.unlisted_pairs {
        items.push(UnlistedItem { id: original.id.to_string(), replacement: Some(replacement.id.to_string()) });
    }
    for original in &plan.unlisted_originals {
        items.push(UnlistedItem { id: original.id.to_string(), replacement: None });
    }
    items
}

fn json_item(affected: &AffectedSnapshot) -> SnapshotRewriteItem {
    let AffectedSnapshot { record, files, bytes, state } = affected;
    let replacement = if let RewriteState::Replaced(record) = state { Some(record.id.to_string()) } else { None };
    SnapshotRewriteItem {
        id: record.id.to_string(),
        taken_ms: record.taken_at().0,
        files: *files,
        bytes: *bytes,
        state: state_name(state),
        replacement,
    }
}

fn state_name(state: &RewriteState) -> &'static str {
    match state {
        RewriteState::Pending => "pending",
        RewriteState::Replaced(_) => "replaced",
        RewriteState::Dispensable => "dispensable",
        RewriteState::Mismatched(_) => "mismatched",
        RewriteState::Refused(RewriteRefusal::Damaged) => "damaged",
        RewriteState::Refused(RewriteRefusal::Shared) => "shared",
        RewriteState::Refused(RewriteRefusal::Unfinished) => "unfinished",
        RewriteState::Refused(RewriteRefusal::PinnedPart) => "pinned_part",
        RewriteState::Refused(RewriteRefusal::Elsewhere) => "elsewhere",
    }
}
