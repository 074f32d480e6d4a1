//! Stores a regular file without reading it where that is possible: as a hard link to a file of this backup, or by
//! reusing its entry from a parent snapshot.

use env::files::Metadata;
use protocol::{
    codec::blob::Blob,
    format::{
        content::Piece,
        list::Item as _,
        tree::{Entry, EntryAttributes, EntryContent},
    },
    path::{Path, PathBuf},
};

use super::SourceScanner;
use crate::backup::{
    pipeline::batch::WalkItem,
    scan::{
        ParentNodeRequest, WalkStep,
        file::unchanged_files::{ReuseCheck, ReuseReason},
        prefetch::fetch::PrefetchedDetail,
        revisit::visit::{EntryReading, WritePattern},
        xattrs_memory_bytes,
    },
};

impl SourceScanner {
    /// Backs up a regular file in the cheapest way that applies: as cloud-only, as a hard link to a file of this
    /// backup, by reusing a parent's unchanged entry, or by reading it.
    pub(super) fn visit_file(
        &mut self,
        path: PathBuf,
        name: Blob,
        metadata: Metadata,
        mut parent_entries: Vec<Entry>,
        prefetched: PrefetchedDetail,
    ) {
        if metadata.is_cloud_only {
            return self.visit_cloud_only_file(&path, &metadata, parent_entries);
        }
        if self.try_visit_guest_disk(&path, &name, &metadata, &parent_entries) {
            return;
        }
        self.report_missed_backing_file(&path, &name);
        self.sqlite().check_journals_in_fs_snapshot(&path, &name, &metadata);
        if self.try_take_over_file(&path, &name, &metadata) {
            return;
        }

        let attributes = self.stored_attributes(&metadata);
        // The table may still have the version that a later round replaces.
        if attributes.links > 1
            && self.replaced_entry().is_none()
            && self.claim_hard_link(&path, &name, &metadata, &attributes)
        {
            self.note_entry(&path, &name, &metadata, EntryReading::new(&metadata, WritePattern::Rewritten));
            // The assembly fills in the content from the file's earlier name.
            let entry_kind = EntryContent::File { len: metadata.len, content: Vec::new() };
            self.store_entry(WalkItem::HardLink(Entry::new(name, attributes, entry_kind)), 0);
            self.report.progress().files.add(1);
            return;
        }

        // Matching metadata is not enough for a SQLite journal whose database was just read, a file that is open on
        // Windows, a file that the policy always reads or whose times may be frozen, or a database that changes while
        // its journals are captured.
        if let Some(unchanged_index) =
            parent_entries.iter().position(|entry| self.stack.is_file_unchanged(entry, &metadata))
            && !self.stack.must_store_pinned_journal(&name)
            && !self.stack.may_have_hidden_writes(&name, &metadata)
            && !self.rules.matcher().is_always_read(&path)
            && !self.frozen_times.must_read(&path, &name, &metadata, &mut self.stack)
            && self.sqlite().pin_journals_for_reuse(&path, &name, &metadata)
        {
            self.stack.note_if_unchanged_database(&name, &metadata, &parent_entries);
            let mut entry = parent_entries.swap_remove(unchanged_index);
            // The file is known to be current, even if an earlier backup could not read it.
            entry.set_kept_from(None);
            // Some file systems invent inode numbers for each mount, and only hard links need the current one. With the
            // previous one, the directory need not be stored again.
            let inode = if attributes.links > 1 { attributes.inode } else { entry.attributes.inode };
            entry.attributes = EntryAttributes { inode, ..attributes };
            return self.current_file.start_reuse_check(entry, ReuseReason::Unchanged);
        }

        match prefetched {
            PrefetchedDetail::File(small_file) if parent_entries.is_empty() => {
                self.read_prefetched(path, name, *small_file)
            }
            _ => self.start_reading(path, name, parent_entries),
        }
    }

    /// Counts a name of a file with several links. Returns whether it can share the content that this backup has stored
    /// under an earlier name.
    fn claim_hard_link(&mut self, path: &Path, name: &Blob, metadata: &Metadata, attributes: &EntryAttributes) -> bool {
        // The table forgets a file after its last name, so this must be asked first.
        let was_read = self.hard_links.was_read(attributes);
        // A file that must always be read cannot share content that was merely reused from a parent snapshot.
        self.hard_links.claim_name(attributes, metadata.len)
            && (was_read || !self.rules.matcher().is_always_read(path))
            && !self.stack.must_store_pinned_journal(name)
            && self.sqlite().pin_journals_for_reuse(path, name, metadata)
    }

    /// Checks that no chunk of a parent's file may have been lost, and then stores its entry again. Returns `Some` if
    /// the step ends here.
    pub(super) fn check_and_reuse_entry(&mut self, mut check: ReuseCheck) -> Option<WalkStep> {
        // Read its piece lists, because damage to them would otherwise go unnoticed until a restore.
        while let Some(piece) = check.pieces.next() {
            if piece.reference().is_some_and(|(chunk, _)| self.parent_chunks.suspects.contains(&chunk.id)) {
                // The chunk may be lost, so read the file to store it again.
                let parent_entries = vec![check.entry.clone()];
                self.handle_failed_reuse(check, parent_entries);
                return None;
            }
            if let Piece::List(list) = piece {
                self.current_file.continue_reuse_check(check);
                return Some(WalkStep::NeedsParentNode(ParentNodeRequest::PieceList(list)));
            }
        }

        let entry = check.entry;
        match &check.reason {
            ReuseReason::Unchanged => {}
            ReuseReason::CloudOnly => self.count_kept_cloud_file(&entry),
            ReuseReason::Unreadable(reason) => self.count_unreadable_file(&entry, reason.as_deref()),
        }
        let mut expects_links = false;
        let mut variable_len = xattrs_memory_bytes(&entry.xattrs);
        if let EntryContent::File { len, content } = &entry.what {
            self.report.progress().bytes.add(*len);
            variable_len += content.len() * size_of::<Piece>();
            // Another hard link to an unreadable file may be readable, and must not inherit this older version.
            let is_unreadable = matches!(check.reason, ReuseReason::Unreadable(_));
            expects_links = !is_unreadable && self.hard_links.try_track(&entry, content.len() as u64);
        }

        self.store_entry(WalkItem::CompleteEntry { entry, expects_links }, variable_len);
        self.report.progress().files.add(1);
        self.report.progress().files_unchanged.add(1);
        None
    }

    /// Handles a file whose entry in the parent snapshot turns out to be unusable: reads it if that is possible, and
    /// otherwise reports that the snapshot lacks it.
    pub(super) fn handle_failed_reuse(&mut self, failed_check: ReuseCheck, parent_entries: Vec<Entry>) {
        let path = self.stack.path_of(&failed_check.entry.name);
        match failed_check.reason {
            ReuseReason::Unchanged => self.start_reading(path, failed_check.entry.name, parent_entries),
            ReuseReason::CloudOnly => self.leave_out_cloud_only(&path),
            ReuseReason::Unreadable(reason) => self.report_lost_file(&path, reason.as_deref()),
        }
    }
}
