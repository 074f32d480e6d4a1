//! The wording of each caution, which standard error, JSON output and the pages share.

use control::snapshots::{DataLoss, LossKind, OlderForPath, SnapshotCaution, SnapshotContents, UnreadableReason};
use node_host::{
    human,
    text::{escape_controls, safe_path},
};
use protocol::ids::SnapshotId;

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
            SnapshotCaution::Uncompared { snapshot, error } => warning(
                "uncompared",
                format!(
                    "Snapshot {} cannot be compared with earlier ones, which may have more files: {}",
                    snapshot.short(),
                    escape_controls(error)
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
        }
    }

    /// Words the warning that a snapshot may lack data of an earlier one, which becomes the alternative unless it
    /// follows a loss itself.
    fn of_loss(loss: &DataLoss) -> Self {
        let (kind, reason) = match loss.kind {
            LossKind::Held if loss.is_gap() => {
                ("held", "is held, because it has a source, a disk or excluded files that later backups did not read")
            }
            LossKind::Held => ("held", "is held, because it has data that later ones lack"),
            LossKind::Shrank => ("shrank", "is much larger"),
            LossKind::Attacked => ("replaced", "is the last one before unusually many files were replaced or lost"),
            LossKind::Replaced => (
                "replaced",
                "is the last one before many files were stored anew, as after ransomware or a domain rotation",
            ),
        };

        // A user's part of a snapshot has no statistics, so it seems to have no files.
        let has_figures = loss.before.iter().chain(&loss.after).any(|contents| contents.files > 0);
        let size = |contents: Option<&SnapshotContents>| match contents {
            Some(contents) if has_figures => {
                format!(" ({}, {})", human::counted(contents.files, "file"), human::bytes(contents.bytes))
            }
            _ => String::new(),
        };
        let is_size_unknown = !has_figures || loss.before.is_none() || loss.after.is_none();
        let may_be_replaced = !loss.is_gap() && (is_size_unknown || loss.has_kept_its_size());
        let effect = if may_be_replaced { "Files may be missing or replaced in" } else { "Files may be missing from" };

        let mut text = format!(
            "{effect} snapshot {}{}. Snapshot {} from {}{} {reason}.",
            loss.later.short(),
            size(loss.after.as_ref()),
            loss.earlier.id.short(),
            human::time(loss.earlier.taken_at()),
            size(loss.before.as_ref()),
        );
        if loss.follows_loss {
            text += " It follows an earlier loss, so its own files may already be encrypted or incomplete.";
        }
        let alternative = if loss.follows_loss { None } else { Some(loss.earlier.id) };
        Self { kind, level: CautionLevel::Warning, text, alternative }
    }
}

/// The clause that says why so many newer snapshots cannot be read.
pub(super) fn obstacle_text(count: u64, obstacle: &UnreadableReason) -> String {
    let newer = human::counted(count, "newer snapshot");
    match obstacle {
        UnreadableReason::ReplacedKit => format!("this recovery kit was replaced, and cannot open {newer}"),
        UnreadableReason::LaterKeys => format!("these keys cannot open {newer}"),
        UnreadableReason::Damaged => format!("at least {newer} cannot be read from this location"),
        UnreadableReason::NotInCopy(name) => format!("the copy {name:?} lacks {newer}"),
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
        UnreadableReason::NotReplicated => "Try again when the quorum is back, or read the storage with --from-storage",
    }
}
