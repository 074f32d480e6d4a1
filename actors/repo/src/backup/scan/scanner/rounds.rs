//! The later rounds of the walk: merges each directory on their route with its version from the previous round.
//!
//! Invariant: each entry of the previous round is either taken over as it is, or retracted from the totals. Whatever a
//! round stores anew is counted as in the first.

use std::ops::ControlFlow;

use env::files::Metadata;
use protocol::{
    codec::blob::Blob,
    format::{
        content::{Content, Piece},
        tree::{self, Entry, EntryContent},
    },
    path::Path,
};

use super::{NOTHING_CARRIED, SourceScanner, signs::has_grown};
use crate::backup::{
    parents::cursor::{NextParentName, ParentLookup},
    pipeline::batch::{EntryTotals, WalkItem},
    scan::{
        WalkStep, is_directory, is_file,
        revisit::{
            BetweenRounds,
            earlier::{EarlierVersion, ReplacedEntry},
            missing::Identity,
            tree::{DirectoryId, Stamp},
            visit::{DirectoryVisit, EntryReading, WritePattern},
        },
        xattrs_memory_bytes,
    },
};

/// The reason of a directory that has not settled. It starts as `PathProblem::is_torn` requires.
const NEVER_QUIET: &str =
    "it changed while it was being read, and never paused; its files may be missing or may not match each other";

/// A longer file that has changed during a reading is read again only when it pauses.
const BUSY_REREAD_BYTES_MAX: u64 = 1 << 20;

impl SourceScanner {
    /// Gives the reports that need the whole walk, and has `revisit` judge the round whose root was just left.
    pub(super) fn end_round(&mut self) {
        let mut requested = Vec::new();
        self.prefetch.stop();
        self.report.set_repeating(false);
        if self.revisits.is_first_round() {
            self.rules.warn_of_unmatched_patterns();
            self.coverage.finish(self.rules.matcher().rules(), &mut self.report);
            self.rules.warn_of_excluded_sources();
            self.dropped_paths.warn_of_newly_excluded(&self.report);
            if self.report.is_dry_run() {
                return;
            }

            let online_copies = self.stack.files().end_online_copies();
            for (path, reason) in online_copies.problems {
                if !self.rules.matcher().allows_inconsistent(&path) {
                    self.report.add_problem(&path, reason);
                }
            }
            requested = online_copies.revisit;
        }
        self.revisits.end_round(&requested, self.report.progress());
    }

    /// Does a part of the work between two rounds. Returns `Some` if the step ends here.
    pub(super) fn advance_between_rounds(&mut self) -> Option<WalkStep> {
        match self.revisits.advance(self.report.progress()) {
            BetweenRounds::Continue => {}
            BetweenRounds::EndRound(root_sender) => {
                self.batch.add_small_item(WalkItem::EndOfRound(root_sender));
                return Some(WalkStep::Batch(self.end_batch(NOTHING_CARRIED)));
            }
            BetweenRounds::Wait => return Some(WalkStep::AwaitsNextRound),
            BetweenRounds::StartRound(root) => {
                self.report.start_round();
                let earlier = self.earlier_version(DirectoryId::ROOT, root, false);
                self.open_root(Some(earlier));
            }
            BetweenRounds::Finish(unsettled_directories) => {
                for path in unsettled_directories {
                    self.report.add_problem(&path, NEVER_QUIET);
                }
            }
        }
        None
    }

    /// Starts the merge for a directory that is about to be entered. `is_replaced` says that another has its name now.
    fn earlier_version(&mut self, id: DirectoryId, content: tree::Directory, is_replaced: bool) -> EarlierVersion {
        if !is_replaced && !self.revisits.is_pending(id) {
            return EarlierVersion::new(content, false, DirectoryVisit::default());
        }
        self.revisits.tree.get_mut(id).stamp = None;
        let mut version = EarlierVersion::new(content, true, self.revisits.begin_revisit(id));
        // Each new listing of a directory that never pauses would lose other files.
        version.only_gains_names = !is_replaced && self.revisits.is_unsettled(id);
        version
    }

    /// Takes the previous round's version of a subdirectory that is about to be entered. If the round only passes through
    /// it, `entry` becomes the earlier one.
    pub(super) fn take_earlier_directory(&mut self, id: DirectoryId, entry: &mut Entry) -> Option<EarlierVersion> {
        let earlier = self.stack.current_mut()?.earlier.as_mut()?;
        let mut earlier_entry = earlier.replaced.take_if(|replaced| is_directory(&replaced.entry))?.entry;
        let EntryContent::Directory { content } = &mut earlier_entry.what else { return None };
        let content = std::mem::take(content);

        self.retract_totals(EntryTotals::of(&earlier_entry, false));
        let is_replaced = earlier_entry.attributes.inode != entry.attributes.inode;
        if is_replaced {
            self.note_if_missing(&earlier_entry);
        }
        let version = self.earlier_version(id, content, is_replaced);
        if !version.is_read_again {
            *entry = earlier_entry;
        }
        Some(version)
    }

    /// Gives the directory just entered its version from the previous round.
    pub(super) fn set_earlier_version(&mut self, earlier: Option<EarlierVersion>) {
        let Some(mut earlier) = earlier else { return };
        // An online copy or an allowed directory is read again only for its further names.
        let must_settle = self.revisits.matters_inside(self.stack.current_path());
        earlier.only_gains_names |= !must_settle;
        let is_verified = earlier.is_read_again && must_settle;
        if let Some(frame) = self.stack.current_mut() {
            frame.visit.is_complete = is_verified;
            frame.earlier = Some(Box::new(earlier));
        }
    }

    /// The previous round's entry of the name being visited.
    pub(super) fn replaced_entry(&self) -> Option<&Entry> {
        Some(&self.stack.current()?.earlier.as_ref()?.replaced.as_ref()?.entry)
    }

    /// Handles the next entry of the previous round, if the listing lacks it. Returns `Continue` if a listed name comes
    /// first, `Break(None)` if an entry was handled, and `Break(Some(_))` to request a tree node.
    pub(super) fn merge_next_earlier_entry(&mut self) -> ControlFlow<Option<WalkStep>> {
        self.report.set_repeating(self.stack.current().is_some_and(|frame| frame.earlier.is_some()));
        self.retract_replaced_entry();
        let Some(frame) = self.stack.current_mut() else { return ControlFlow::Continue(()) };
        let Some(earlier) = &mut frame.earlier else { return ControlFlow::Continue(()) };
        let next_names = [frame.pending_names.peek(), frame.databases.next_kept_journal().cloned()];
        let name = match earlier.next_name() {
            NextParentName::NeedsNode(branch) => return ControlFlow::Break(Some(WalkStep::NeedsEarlierNode(branch))),
            NextParentName::Name(name) if next_names.iter().flatten().all(|next_name| name < *next_name) => name,
            NextParentName::Name(_) | NextParentName::End => return ControlFlow::Continue(()),
        };
        let parent_entries = match frame.parent_cursor.lookup(&name) {
            ParentLookup::Found(entries) => entries,
            ParentLookup::NeedsNode(branch) => return ControlFlow::Break(self.stack.request_parent_node(branch)),
        };
        let Some(entry) = earlier.take_entry(&name) else { return ControlFlow::Break(None) };

        if earlier.is_frozen(&name) || earlier.only_gains_names {
            frame.omitted_names.begin_visit(&name);
            self.take_over_absent(entry);
            return ControlFlow::Break(None);
        }
        earlier.replaced = Some(ReplacedEntry::new(entry, &parent_entries));
        let is_old = self.replaced_entry().is_some_and(|entry| self.revisits.is_older_than_backup(entry));
        if self.name_matters(&name)
            && let Some(frame) = self.stack.current_mut()
        {
            frame.visit.has_dropped_name = true;
            frame.visit.has_dropped_old_name |= is_old;
        }
        ControlFlow::Break(None)
    }

    /// Leaves a listed name as the previous round has stored it, unless this round must visit it. Returns whether it did.
    pub(super) fn try_skip_name(&mut self, name: &Blob, is_named: bool, parent_entries: &[Entry]) -> bool {
        let Some(frame) = self.stack.current_mut() else { return false };
        let Some(earlier) = &mut frame.earlier else { return false };
        let is_frozen = earlier.is_frozen(name);
        let Some(entry) = earlier.take_entry(name) else { return is_frozen };
        let is_frozen = is_frozen || earlier.only_gains_names;

        let subdirectory = self.revisits.tree.child(frame.id, &name.0);
        let must_visit = match subdirectory {
            Some(id) if self.revisits.is_on_route(id) => true,
            _ if is_frozen => false,
            // A directory that the walk has not listed may be a mount that hangs.
            Some(id) => {
                let is_same = |metadata: Metadata| metadata.inode == entry.attributes.inode;
                self.revisits.tree.get(id).stamp.is_some() && !self.stack.stat(name).is_ok_and(is_same)
            }
            None => {
                let path = self.stack.path_of(name);
                !self.rules.is_device_source(&path) && !self.stack.files().is_guest_disk(&path)
            }
        };
        if !must_visit {
            self.take_over(entry);
            return true;
        }
        // Only a new listing may drop a name. A source that has gone since it was read stays in any case.
        if (is_frozen || is_named) && self.stack.stat(name).is_err() {
            self.take_over_absent(entry);
            return true;
        }
        if let Some(earlier) = self.stack.current_mut().and_then(|frame| frame.earlier.as_mut()) {
            earlier.replaced = Some(ReplacedEntry::new(entry, parent_entries));
        }
        false
    }

    /// Takes a file over from the previous round if it is unchanged, or must not be read again. Returns whether it did.
    pub(super) fn try_take_over_file(&mut self, path: &Path, name: &Blob, metadata: &Metadata) -> bool {
        let is_as_before = self.is_as_in_previous_round(metadata);
        let Some(earlier) = self.stack.current().and_then(|frame| frame.earlier.as_deref()) else { return false };
        let Some(entry) = self.replaced_entry().filter(|entry| is_file(entry)) else { return false };
        let previous = earlier.visit.entries.get(name).cloned();
        let was_torn = self.report.is_torn(path);
        let may_hide_change = previous.as_ref().is_some_and(|reading| reading.has_changed || reading.is_stale);
        let looks_unchanged = is_as_before && !may_hide_change && !was_torn;
        let pattern = match &previous {
            Some(reading) if reading.pattern == WritePattern::SelfConsistent => reading.pattern,
            _ if has_grown(entry, metadata) => WritePattern::Appended,
            _ => WritePattern::Rewritten,
        };
        // Whatever may have taken over data gets one more reading, whatever its length.
        let has_recent_names = self.stack.current().is_some_and(|frame| frame.visit.has_recent_stamp);
        let is_owed_reading =
            earlier.is_first_revisit && !was_torn && (pattern == WritePattern::Rewritten || has_recent_names);

        if looks_unchanged
            && !self.stack.must_store_pinned_journal(name)
            && self.sqlite().pin_journals_for_reuse(path, name, metadata)
        {
            let hash = previous.and_then(|reading| reading.hash);
            self.note_entry(path, name, metadata, EntryReading { hash, ..EntryReading::new(metadata, pattern) });
            return self.take_over_replaced_entry();
        }
        // A journal must match the version of its database that this round has stored.
        if self.belongs_to_database(name) {
            return false;
        }

        // Each failed reading uploads the chunks that have changed, so a file that has been too busy must pause first.
        let was_busy = was_torn || previous.as_ref().is_some_and(|reading| reading.is_stale);
        let is_busy = previous.is_none_or(|reading| reading.stamp != Stamp::of(metadata))
            && self.revisits.has_changed_during_round(metadata);
        let must_pause = was_busy && is_busy && metadata.len > BUSY_REREAD_BYTES_MAX;
        let is_affordable = self.revisits.schedule.can_afford_reread(metadata.len);
        if !must_pause && (is_affordable || is_owed_reading) && self.revisits.matters(path) {
            self.revisits.schedule.charge_reread(metadata.len);
            return false;
        }
        if was_torn && is_affordable {
            self.note_entry(
                path,
                name,
                metadata,
                EntryReading { is_torn: true, ..EntryReading::new(metadata, pattern) },
            );
        }
        self.keep_stale_file(path, name, metadata, pattern)
    }

    /// Keeps the previous round's version of a file that has changed since, with its journals. Returns false if there is
    /// none.
    pub(super) fn keep_stale_file(
        &mut self,
        path: &Path,
        name: &Blob,
        metadata: &Metadata,
        pattern: WritePattern,
    ) -> bool {
        let journal_names = self.stack.possible_journal_names(name);
        let Some(earlier) = self.stack.current_mut().and_then(|frame| frame.earlier.as_mut()) else { return false };
        earlier.frozen_names.extend(journal_names);
        let is_outdated = earlier.visit.entries.get(name).is_some_and(|reading| reading.is_outdated);
        // A torn file has a problem of its own.
        if !self.report.is_torn(path) {
            let reading = EntryReading { is_stale: true, is_outdated, ..EntryReading::new(metadata, pattern) };
            self.note_entry(path, name, metadata, reading);
        }
        self.take_over_replaced_entry()
    }

    fn take_over_replaced_entry(&mut self) -> bool {
        let earlier = self.stack.current_mut().and_then(|frame| frame.earlier.as_mut());
        let Some(replaced) = earlier.and_then(|earlier| earlier.replaced.take()) else { return false };
        self.take_over(replaced.entry);
        true
    }

    fn take_over(&mut self, entry: Entry) {
        let variable_len = xattrs_memory_bytes(&entry.xattrs) + entry.contents().map(inline_bytes).sum::<usize>();
        self.store_entry(WalkItem::EarlierEntry(entry), variable_len);
    }

    /// Takes over an entry that is no longer there. If the round was to enter it, the next one lists its parent.
    fn take_over_absent(&mut self, entry: Entry) {
        if let Some(frame) = self.stack.current()
            && frame.earlier.as_ref().is_some_and(|earlier| !earlier.is_read_again)
            && self.revisits.tree.child(frame.id, &entry.name.0).is_some_and(|id| self.revisits.is_on_route(id))
        {
            self.revisits.note_out_of_date(frame.id);
        }
        self.take_over(entry);
    }

    /// Retracts the previous round's entry of the name that was visited last, unless that visit has taken it.
    pub(super) fn retract_replaced_entry(&mut self) {
        let Some(frame) = self.stack.current_mut() else { return };
        let Some(earlier) = &mut frame.earlier else { return };
        let Some(ReplacedEntry { entry, was_unchanged }) = earlier.replaced.take() else { return };
        earlier.displaced_count += u64::from(was_unchanged);

        let mut totals_below = EntryTotals::default();
        if is_directory(&entry) {
            for id in self.revisits.tree.remove_child(frame.id, &entry.name) {
                totals_below.add(self.revisits.tree.get(id).totals);
                self.revisits.forget(id);
            }
            self.batch.add_small_item(WalkItem::Retracted(totals_below));
        }
        self.retract_totals(EntryTotals::of(&entry, was_unchanged));
        self.report.withdraw_torn(&self.stack.path_of(&entry.name));
        self.note_if_missing(&entry);
    }

    /// Retracts entries of the current directory.
    fn retract_totals(&mut self, totals: EntryTotals) {
        if let Some(frame) = self.stack.current() {
            self.revisits.tree.get_mut(frame.id).totals.subtract(totals);
        }
        self.batch.add_small_item(WalkItem::Retracted(totals));
    }

    /// Has an entry that leaves the snapshot searched for elsewhere. One that is younger than the backup is not missed.
    fn note_if_missing(&mut self, entry: &Entry) {
        if self.revisits.is_older_than_backup(entry) && self.name_matters(&entry.name) {
            self.revisits.missing.note_dropped(Identity::of_entry(entry));
        }
    }
}

/// The estimated memory of a file's pieces.
fn inline_bytes(content: &Content) -> usize {
    let piece_bytes = |piece: &Piece| match piece {
        Piece::Bytes(bytes) => bytes.0.len(),
        _ => size_of_val(piece),
    };
    content.iter().map(piece_bytes).sum()
}
