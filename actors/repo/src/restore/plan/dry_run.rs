//! The part of a dry run that needs the comparison of existing files with the snapshot.

use std::collections::BTreeSet;

use env::files::Metadata;
use protocol::path::PathBuf;

use crate::restore::{
    OverwritePolicy, RestoreAction, RestoreListener,
    attributes::privileges::RestoreRights,
    steps::{FollowUpStep, PlannedPart, RestoreBatch, TargetState},
    target::locks,
};

const LOCKED_OR_IN_LOCKED: &str =
    "it or its directory is locked; to let the restore change it, run `chattr -ia` on that as root";

/// Reports the actions of a dry run for existing files.
pub struct DryRunReporter {
    listener: RestoreListener,
    rights: RestoreRights,
    overwrite: OverwritePolicy,
    /// Whether the current file, which may span batches, has been reported.
    is_reported: bool,
    locked_paths: BTreeSet<PathBuf>,
}

impl DryRunReporter {
    pub fn new(listener: RestoreListener, rights: RestoreRights, overwrite: OverwritePolicy) -> Self {
        Self { listener, rights, overwrite, is_reported: false, locked_paths: BTreeSet::new() }
    }

    /// Reports what a real run would do with the batch's files, and removes them from it, so that nothing is written. A
    /// file that spans batches is reported once.
    pub fn report_and_drop_files(&mut self, batch: &mut RestoreBatch) {
        self.locked_paths.extend(std::mem::take(&mut batch.locked_paths));
        for PlannedPart { destination, target_state, part, .. } in std::mem::take(&mut batch.parts) {
            if part.is_first {
                self.is_reported = false;
            }
            let differing = part
                .pieces
                .iter()
                .filter(|file_piece| !file_piece.is_unchanged)
                .map(|file_piece| file_piece.piece.len());
            let differing_bytes: u64 = differing.sum();
            batch.outcome.bytes += differing_bytes;

            let has_attributes = |existing: &Metadata| {
                destination.has_attributes(&self.rights, existing, &part.attributes).unwrap_or(false)
            };
            let separates_links = |existing: &Metadata| {
                self.overwrite.separates_links(existing, &part.attributes, part.link_count, || has_attributes(existing))
            };
            let action = match &target_state {
                // The survey has already reported the missing files, and passes none of them on in a dry run.
                TargetState::New | TargetState::OtherKind(_) => Some(RestoreAction::Replaced),
                TargetState::ExistingFile(existing) if differing_bytes > 0 || existing.len != part.file_len => {
                    Some(RestoreAction::Replaced)
                }
                TargetState::ExistingFile(existing) if separates_links(existing) => Some(RestoreAction::Replaced),
                // No part has differed, so at most the attributes would change.
                TargetState::ExistingFile(existing) if part.is_last && !self.is_reported => {
                    batch.outcome.unchanged += 1;
                    if !has_attributes(existing) || locks::lacks_lock(existing, &part.attributes) {
                        self.listener.report(RestoreAction::Adjusted, &destination.path);
                    }
                    None
                }
                TargetState::ExistingFile(_) => None,
            };

            let Some(action) = action.filter(|_| !self.is_reported) else { continue };
            self.is_reported = true;
            if self.locked_paths.contains(&destination.path) {
                batch.outcome.problems.add(&destination.path, LOCKED_OR_IN_LOCKED);
                continue;
            }
            batch.outcome.files += 1;
            self.listener.report(action, &destination.path);
            if let Some(link_source) = &part.link_source {
                link_source.record_replaced();
            }
        }

        for step in std::mem::take(&mut batch.follow_ups) {
            let FollowUpStep::HardLink(destination, link) = step else { continue };
            if link.source.restored_entry().is_some() {
                batch.outcome.unchanged += 1;
            } else if self.locked_paths.contains(&destination.path) {
                batch.outcome.problems.add(&destination.path, LOCKED_OR_IN_LOCKED);
            } else {
                batch.outcome.others += 1;
                self.listener.report(RestoreAction::Replaced, &destination.path);
            }
        }
    }
}
