//! The wording of each caution, which standard error, JSON output and the pages share.

use control::snapshots::{DataLoss, OlderForPath, SnapshotCaution, UnreadableReason};
use node_host::{
    human,
    text::{escape_controls, safe_path},
};
use protocol::{ids::SnapshotId, replicated::LossKind};

use crate::platform::AS_ADMIN;

/// The prominence of a caution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CautionLevel {
    /// It holds for everything that this user reads.
    Standing,
    /// It explains the choice of the snapshot.
    Note,
    /// The result may lack files that the user wants.
    Warning,
}

/// A caution as people and scripts receive it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CautionWording {
    /// The stable name that scripts match on.
    pub kind: &'static str,
    /// The prominence.
    pub level: CautionLevel,
    /// Whole sentences that are true on a terminal and on a page.
    pub text: String,
    /// Another snapshot that may have the wanted files. Each interface says in its own way how to read it.
    pub alternative: Option<SnapshotId>,
}

impl CautionWording {
    /// Words a caution.
    pub fn of(caution: &SnapshotCaution) -> Self {
        let note = |kind, text| Self { kind, level: CautionLevel::Note, text, alternative: None };
        let warning = |kind, text| Self { level: CautionLevel::Warning, ..note(kind, text) };
        match caution {
            SnapshotCaution::Loss(loss) => Self::of_loss(loss),
            SnapshotCaution::Uncompared(id) => warning(
                "uncompared",
                format!(
                    "Snapshot {} cannot be compared with earlier ones, which may have more files, because the storage \
                     or the orchestrators do not answer.",
                    id.short()
                ),
            ),
            SnapshotCaution::NewerUnreadable { count, obstacle } => warning(
                "newer_unreadable",
                format!(
                    "These may not be the newest files: {}. {}.",
                    obstacle_text(*count, obstacle),
                    way_around(obstacle)
                ),
            ),
            SnapshotCaution::NoQuorum => {
                let text = "The orchestrator that answered cannot reach a quorum, so newer snapshots may exist that it \
                            does not know. Backups through it are blocked until the quorum returns.";
                warning("no_quorum", text.into())
            }
            SnapshotCaution::OwnFilesOnly => {
                let text = "You see only your own files in your home folder. An admin can restore the others.";
                Self { level: CautionLevel::Standing, ..note("own_files_only", text.into()) }
            }
            SnapshotCaution::ShareStopped => warning(
                "share_stopped",
                "This share no longer follows new backups, so its files may be outdated. Ask its owner for a new one."
                    .into(),
            ),
            SnapshotCaution::Withheld => warning(
                "withheld",
                format!(
                    "Files and folders that belong to other accounts{} were left out, with everything inside those \
                     folders. Ask this computer's admin to restore the same folder {AS_ADMIN}.",
                    if cfg!(target_os = "macos") { ", or that macOS protects," } else { "" }
                ),
            ),
            SnapshotCaution::Partial(id) => warning(
                "partial",
                format!(
                    "Snapshot {} is partial. It is a checkpoint of a longer backup, and has only the files that were \
                     backed up until then.",
                    id.short()
                ),
            ),
            SnapshotCaution::Purged(id) => {
                note("purged", format!("Snapshot {} was purged, so its data may be gone.", id.short()))
            }
            SnapshotCaution::OfClone(id) => {
                warning("of_clone", format!("Another machine with this machine's keys made snapshot {}.", id.short()))
            }
            SnapshotCaution::SkippedClone(id) => {
                let text =
                    format!("Snapshot {} is newer, but was skipped because another machine made it.", id.short());
                Self { alternative: Some(*id), ..warning("skipped_clone", text) }
            }
            SnapshotCaution::UnknownOrigin(id) => warning(
                "unknown_origin",
                format!(
                    "This machine has no record of making snapshot {}: either its data directory was restored from an \
                     older copy, or a clone made the snapshot.",
                    id.short()
                ),
            ),
            SnapshotCaution::FilterIgnored(id) => note(
                "filter_ignored",
                format!(
                    "--at, --since, --job, --tag and --source apply only to `latest`, and not to the id {}.",
                    id.short()
                ),
            ),
            SnapshotCaution::PathOnlyInOlder(OlderForPath { path, newer, selected, at }) => note(
                "path_only_in_older",
                format!(
                    "{} is not in the newest snapshot, {}. The newest snapshot that contains it is {} from {}.",
                    safe_path(path),
                    newer.short(),
                    selected.short(),
                    human::time(*at)
                ),
            ),
            SnapshotCaution::PathPartlyInNewer(OlderForPath { path, newer, selected, at }) => {
                let text = format!(
                    "Snapshot {} from {} is the newest that backed up all of {}. The newer snapshot {} holds only a \
                     part of it.",
                    selected.short(),
                    human::time(*at),
                    safe_path(path),
                    newer.short()
                );
                Self { alternative: Some(*newer), ..note("path_partly_in_newer", text) }
            }
            SnapshotCaution::FilledFromOlder(OlderForPath { newer, selected, at, .. }) => warning(
                "emptied",
                format!(
                    "Snapshot {} found this folder empty or unreadable, so its files come from snapshot {} from {}.",
                    newer.short(),
                    selected.short(),
                    human::time(*at)
                ),
            ),
            SnapshotCaution::JobAbsent(job) => warning(
                "job_absent",
                format!("The job {job} has no snapshot for that time, so any files that only it backs up are missing."),
            ),
            SnapshotCaution::PartUnreadable(reason) => warning(
                "other_job_unreadable",
                format!(
                    "Files may be missing or outdated, because a backup cannot be read: {}",
                    escape_controls(reason)
                ),
            ),
            SnapshotCaution::DoubtfulDisk(doubt) => warning(
                "doubtful_disk",
                format!(
                    "{} may have outdated blocks, because a later backup found changes that QEMU had not recorded. The \
                     backups before {} and since {} are not affected.",
                    safe_path(&doubt.path),
                    human::time(doubt.after),
                    human::time(doubt.before)
                ),
            ),
            SnapshotCaution::PartElsewhere(id) => {
                let text = "Some files are in a backup in another storage, or under other keys. A restore includes them, \
                            but lists and archives do not.";
                Self { alternative: Some(*id), ..warning("part_in_other_job", text.into()) }
            }
        }
    }

    /// Words a caution for a page, which names backups by their time.
    pub fn on_page(caution: &SnapshotCaution) -> Self {
        let text = match caution {
            SnapshotCaution::Loss(loss) => evidence_since(loss, ""),
            SnapshotCaution::Partial(_) => "This backup was not finished, so it has only some of the files.".into(),
            SnapshotCaution::Uncompared(_) => {
                "Earlier backups may have more files, but the server does not answer.".into()
            }
            _ => return Self::of(caution),
        };
        Self { text, ..Self::of(caution) }
    }

    /// Words the warning that a snapshot may lack data of an earlier one, which becomes the alternative.
    fn of_loss(loss: &DataLoss) -> Self {
        let is_replaced = loss.alarm.is_some_and(|alarm| alarm.kind > LossKind::Deleted);
        let kind = match &loss.earlier {
            Some(earlier) if earlier.is_held() => "held",
            _ if is_replaced => "replaced",
            _ => "shrank",
        };
        let effect = if is_replaced { "missing or replaced in" } else { "missing from" };
        let text = format!("Files may be {effect} snapshot {}. {}", loss.later.short(), alarm_evidence(loss));
        Self { kind, level: CautionLevel::Warning, text, alternative: loss.earlier_id() }
    }
}

/// The sentences that say when files were lost, how many, and which.
pub(super) fn alarm_evidence(loss: &DataLoss) -> String {
    evidence_since(loss, &loss.earlier_id().map(|id| format!("snapshot {} from ", id.short())).unwrap_or_default())
}

/// The same, with these words before the last good time.
fn evidence_since(loss: &DataLoss, label: &str) -> String {
    let time = loss.earlier.as_ref().map(|earlier| earlier.taken_at()).or(loss.alarm.map(|alarm| alarm.good_until));
    let since = format!("{label}{}", human::time(time.unwrap_or_default()));
    let kind = loss.alarm.map(|alarm| alarm.kind);
    let mut text = match kind {
        None => format!("The backups after {since} lack a source, a disk or excluded files."),
        Some(LossKind::Deleted) => format!("The backups after {since} have lost much data."),
        Some(LossKind::Replaced) => format!("The backups after {since} have replaced unusually much data."),
        Some(LossKind::Encrypted) => format!("The backups after {since} have files that look encrypted by ransomware."),
        Some(LossKind::LockedOut) => format!("An admin's lockout says that the backups after {since} are not good."),
    };
    if let Some(files) = &loss.files {
        let examples: Vec<String> = files.examples.iter().map(safe_path).collect();
        text += &format!(
            " {} since then: {}{}, such as {}.",
            if kind > Some(LossKind::Deleted) { "Replaced or lost" } else { "Lost" },
            if files.is_lower_bound { "at least " } else { "" },
            human::counted(files.count, "file"),
            examples.join(", ")
        );
    }
    text
}

/// The clause that says why so many newer snapshots cannot be read.
pub(super) fn obstacle_text(count: u64, obstacle: &UnreadableReason) -> String {
    let newer = human::counted(count, "newer snapshot");
    match obstacle {
        UnreadableReason::ReplacedKit => format!("this recovery kit was replaced, and cannot open {newer}"),
        UnreadableReason::LaterKeys => format!("these keys cannot open {newer}"),
        UnreadableReason::Damaged => format!("at least {newer} cannot be read from this location"),
        UnreadableReason::NotInCopy(name) => format!("the copy {name:?} lacks {newer}"),
        UnreadableReason::Moved => "the machine has moved to another storage, which has its newer snapshots".into(),
        UnreadableReason::Returned => {
            "a disk has returned newer backups from before the rebuild, which cannot be listed".into()
        }
        UnreadableReason::NotReplicated => {
            format!("the orchestrator that answered lacks at least {newer} of this machine")
        }
    }
}

/// The sentence, without its full stop, that says how to read the newer snapshots in spite of the obstacle.
pub(super) fn way_around(obstacle: &UnreadableReason) -> &'static str {
    match obstacle {
        UnreadableReason::ReplacedKit => "Use the new kit",
        UnreadableReason::LaterKeys => {
            "Use the machine's current recovery kit, or get its keys from escrow again if it still uses escrow"
        }
        UnreadableReason::Damaged => "If the storage has a copy, or this is one, read the other location",
        UnreadableReason::NotInCopy(_) => "If the primary still works, leave out --from-copy",
        UnreadableReason::Moved => "Read the new storage, or leave out --from-storage if the orchestrators run",
        UnreadableReason::Returned => "Read that disk with --from-storage",
        UnreadableReason::NotReplicated => "Try again when the quorum is back, or read the storage with --from-storage",
    }
}
