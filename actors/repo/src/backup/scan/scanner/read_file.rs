//! Reads one file, and tries again or verifies it if it changes meanwhile.

use std::io;

use env::files::Metadata;
use protocol::{
    codec::blob::Blob,
    format::tree::{Entry, EntryContent},
    path::{Path, PathBuf},
};

use super::SourceScanner;
use crate::backup::{
    parents::cursor::ParentLookup,
    pipeline::batch::{FileAudience, PlaintextBatch, WalkItem},
    scan::{
        ParentNodeRequest, WalkStep, broken_stream_error, describe_io_error,
        file::{
            mapped_files::HiddenWrites,
            open_file::{CHANGED_FILE_RETRIES, ChangeDuringRead, OpenSourceFile, ReadProgress},
            previous_chunks::PreviousChunks,
            usn_differs,
        },
        is_file,
        prefetch::fetch::PrefetchedFile,
        revisit::visit::WritePattern,
        sqlite::{
            DATABASE_COPY_BYTES_MAX, DatabaseConsistency, SqliteRole,
            journal_files::{JournalHeader, journal_change},
            report_torn_file,
        },
        xattrs_memory_bytes,
    },
};

/// A longer file would most likely change again. It is read again only once, to verify that it is only appended to.
const RETRY_BYTES_MAX: u64 = 64 << 20;
/// A file that is expected to change gets no retry if it is longer than this, because every attempt would upload its
/// changed chunks.
const CHANGING_FILE_BYTES_MAX: u64 = 8 << 20;
const ALL_READ: u32 = 0o044;

impl SourceScanner {
    /// Opens a file; the next steps read it.
    pub(super) fn start_reading(&mut self, path: PathBuf, name: Blob, parent_entries: Vec<Entry>) {
        // The walk has counted the name as unchanged since the parent snapshot, which a file that is read again is not.
        if !parent_entries.is_empty()
            && let Some(frame) = self.stack.current_mut()
        {
            frame.retained_entries = frame.retained_entries.saturating_sub(1);
        }
        // This version stands in for the file if reading it fails.
        self.current_file.set_previous_version(self.stack.previous_version(&parent_entries).filter(is_file));
        self.open_for_reading(path, name, PreviousChunks::new(parent_entries), CHANGED_FILE_RETRIES);
    }

    /// Has the next steps read a new file from its prefetched copy. A database, or a file that could change without its
    /// timestamps showing it, is opened again.
    pub(super) fn read_prefetched(&mut self, path: PathBuf, name: Blob, prefetched: PrefetchedFile) {
        let has_reliable_timestamps = self.opener.has_reliable_timestamps(&prefetched.metadata, prefetched.stat_time);
        let mut open_file =
            OpenSourceFile::new(path, name, Box::new(prefetched.copy), prefetched.metadata, has_reliable_timestamps);
        if !has_reliable_timestamps || self.sqlite().is_live_database(&mut open_file) {
            return self.start_reading(open_file.path, open_file.name, Vec::new());
        }
        self.read_from_start(open_file, PreviousChunks::default());
    }

    /// Opens a file and chooses how to read it: as a SQLite journal that was captured (pinned) with its database, as a
    /// live database, from a reflink copy, or directly. `previous_chunks` has its chunks in the parent snapshots.
    fn open_for_reading(&mut self, path: PathBuf, name: Blob, previous_chunks: PreviousChunks, retries_left: u32) {
        if let Some(journal) = self.stack.take_pinned_journal(&name) {
            return self.read_from_start(journal, previous_chunks);
        }
        let mut open_file = match self.opener.open(&path, &name, &self.stack, &self.rules) {
            Ok(open_file) => open_file,
            // The name exists again, so the file was probably being replaced at that moment.
            Err(error)
                if error.kind() == io::ErrorKind::NotFound
                    && retries_left > 0
                    && self.stack.stat_path(&path).is_ok() =>
            {
                return self.open_for_reading(path, name, previous_chunks, retries_left - 1);
            }
            Err(error) => return self.handle_open_error(&path, &error),
        };

        if self.report.is_dry_run() {
            return self.store_without_reading(name, &open_file.metadata);
        }
        if self.stack.files().is_in_online_copy(&path) {
            return self.read_from_start(open_file, previous_chunks);
        }
        if self.sqlite().is_live_database(&mut open_file) {
            // An idle database will hardly change, so it is not worth the memory for a copy.
            let is_idle = open_file.has_reliable_timestamps && !self.stack.lists_journal_of(&name);
            let wants_copy = !is_idle;
            return self.open_database_for_reading(&path, &name, previous_chunks, wants_copy);
        }

        let is_recently_changed = self.opener.is_recently_changed(&open_file.metadata);
        let is_long = open_file.metadata.len > CHANGING_FILE_BYTES_MAX;
        // A reflink copy cannot change while it is read.
        if is_long
            && (is_recently_changed || !open_file.has_reliable_timestamps)
            && let Some(reflink_copy) = self.opener.open_reflink_copy(&path, &name, &self.stack)
        {
            return self.read_from_start(reflink_copy, previous_chunks);
        }
        open_file.retries_left = if is_recently_changed && is_long { 0 } else { retries_left };
        // A second reading can show that it was only appended to during this last attempt, or not written to at all.
        if open_file.retries_left == 0 || open_file.hidden_writes != HiddenWrites::Impossible {
            open_file.hash_while_reading();
        }
        self.read_from_start(open_file, previous_chunks);
    }

    /// Opens a SQLite database together with its journals; the next steps read it.
    fn open_database_for_reading(
        &mut self,
        path: &Path,
        name: &Blob,
        previous_chunks: PreviousChunks,
        wants_copy: bool,
    ) {
        match self.sqlite().open_database(path, name, wants_copy) {
            Ok(database) => self.read_from_start(database, previous_chunks),
            Err(error) => self.handle_open_error(path, &error),
        }
    }

    /// Has the next steps read this file from its start.
    fn read_from_start(&mut self, mut open_file: OpenSourceFile, previous_chunks: PreviousChunks) {
        open_file.previous_chunks = Some(previous_chunks);
        open_file.audience = self.audience_of(&open_file.metadata);
        self.current_file.start_reading(open_file, &self.batch);
    }

    fn audience_of(&self, file: &Metadata) -> FileAudience {
        let created_secs = u64::try_from(file.birth.unwrap_or(file.mtime).secs).unwrap_or(0);
        if file.mode & ALL_READ == ALL_READ && self.stack.admits_everyone() {
            FileAudience::Everyone
        } else if self.stack.oldest_parent_time().is_some_and(|parent| created_secs <= parent.0 / 1000) {
            FileAudience::RestrictedAndOld
        } else {
            FileAudience::Restricted
        }
    }

    /// Counts a file that a dry run could open as if it had been read.
    pub(super) fn store_without_reading(&mut self, name: Blob, metadata: &Metadata) {
        let entry_kind = EntryContent::File { len: metadata.len, content: Vec::new() };
        let entry = Entry::new(name, self.stored_attributes(metadata), entry_kind);
        let estimated_pieces = 1;
        let expects_links = self.hard_links.try_track(&entry, estimated_pieces);
        self.store_entry(WalkItem::CompleteEntry { entry, expects_links }, 0);
        self.report.progress().files.add(1);
        self.report.progress().bytes.add(metadata.len);
    }

    /// Reads more of a file. Returns `Some` if the step ends here.
    pub(super) fn read_more(&mut self, mut open_file: OpenSourceFile) -> Option<WalkStep> {
        // A stream may be silent for any length of time, so waiting for it does not count as a hanging access.
        self.report.progress().record_access((!open_file.is_stream).then_some(&open_file.path));
        // A second reading stores nothing. It only checks that the bytes of the first are still the same.
        if open_file.is_in_second_reading() {
            match open_file.continue_second_reading() {
                Some(ChangeDuringRead::Modified)
                    if open_file.retries_left > 0
                        && open_file.bytes_read <= RETRY_BYTES_MAX
                        && matches!(open_file.sqlite_role, SqliteRole::Ordinary) =>
                {
                    self.read_again(open_file.retries_left - 1, open_file);
                }
                Some(change) => self.store_file(open_file, change),
                None => self.current_file.continue_reading(open_file),
            }
            return None;
        }

        if let Some(node_request) = self.load_previous_chunks(&mut open_file) {
            self.current_file.continue_reading(open_file);
            return Some(WalkStep::NeedsParentNode(node_request));
        }
        match open_file.read_into(&mut self.batch, self.report.progress()) {
            Ok(ReadProgress::Unfinished) => self.current_file.continue_reading(open_file),
            Ok(ReadProgress::BatchFull) => return Some(WalkStep::Batch(self.end_batch_within_file(open_file))),
            Ok(ReadProgress::EndOfFile) => self.finish_file(open_file),
            // A stream cannot be read again, and a truncated one must not become a snapshot.
            Err(error) if open_file.is_stream => return Some(WalkStep::Failed(broken_stream_error(&error))),
            Err(error) => {
                open_file.discard_from(&mut self.batch);
                let previous_version = self.current_file.take_previous_version();
                self.report_unreadable(&open_file.path, previous_version, &describe_io_error(&error));
            }
        }
        None
    }

    /// Closes the batch in the middle of a file, carrying the incomplete chunk over to the next.
    pub(super) fn end_batch_within_file(&mut self, mut open_file: OpenSourceFile) -> PlaintextBatch {
        let carried_len = open_file.cut_at_batch_end(&mut self.batch);
        self.current_file.continue_reading(open_file);
        self.end_batch(carried_len)
    }

    /// Adds the file's chunks in the parent snapshots to the known chunks, so that unchanged ones are not encrypted
    /// again. Returns a request if a parent node is needed first.
    fn load_previous_chunks(&mut self, open_file: &mut OpenSourceFile) -> Option<ParentNodeRequest> {
        if open_file.previous_chunks.is_none() {
            let parent_entries = match self.stack.current_mut().map(|frame| frame.parent_cursor.lookup(&open_file.name))
            {
                Some(ParentLookup::NeedsNode(branch)) => return Some(ParentNodeRequest::DirectoryNode(branch)),
                Some(ParentLookup::Found(entries)) => entries,
                None => Vec::new(),
            };
            self.current_file.set_previous_version(self.stack.previous_version(&parent_entries).filter(is_file));
            open_file.previous_chunks = Some(PreviousChunks::new(parent_entries));
        }
        let previous_chunks = open_file.previous_chunks.as_mut()?;
        previous_chunks
            .add_to_known_chunks(open_file.bytes_read, self.batch.cutter().average_len(), &self.parent_chunks.known)
            .map(ParentNodeRequest::PieceList)
    }

    /// Stores a file that was read to its end, unless a change during the reading calls for a retry or a verification.
    fn finish_file(&mut self, mut open_file: OpenSourceFile) {
        match open_file.sqlite_role {
            SqliteRole::Ordinary => self.finish_ordinary_file(open_file),
            SqliteRole::Database { wal_header } => self.finish_database(open_file, wal_header),
            SqliteRole::CopiedDatabase(change) => self.store_file(open_file, change),
            SqliteRole::Journal { header, .. } => {
                let change = journal_change(&mut open_file, header);
                self.store_file(open_file, change);
            }
        }
    }

    /// Stores a file that did not change while it was read. A changed one is read again from a reflink copy or by a
    /// retry, or checked for having only been appended to. Failing that, it is normally stored and reported as changed.
    fn finish_ordinary_file(&mut self, open_file: OpenSourceFile) {
        let metadata_before = &open_file.metadata;
        let metadata_after = open_file.file.metadata().ok();
        let is_unchanged = |after: &Metadata| {
            (after.len, after.mtime, after.ctime)
                == (open_file.bytes_read, metadata_before.mtime, metadata_before.ctime)
                && !usn_differs(metadata_before, after)
        };
        let looks_unchanged = metadata_after.as_ref().is_some_and(is_unchanged);
        if open_file.is_stream || looks_unchanged && open_file.hidden_writes == HiddenWrites::Impossible {
            return self.store_file(open_file, ChangeDuringRead::None);
        }
        if self.stack.files().is_in_online_copy(&open_file.path) {
            return self.store_file(open_file, ChangeDuringRead::Harmless);
        }
        if looks_unchanged {
            return self.verify_by_second_reading(open_file, ChangeDuringRead::None);
        }

        if !open_file.is_reflink_copy
            && let Some(reflink_copy) = self.opener.open_reflink_copy(&open_file.path, &open_file.name, &self.stack)
        {
            open_file.discard_from(&mut self.batch);
            return self.read_from_start(reflink_copy, open_file.rewound_previous_chunks());
        }
        let has_grown = open_file.bytes_read == metadata_before.len
            && metadata_after.as_ref().is_some_and(|after| after.len > open_file.bytes_read);
        let is_short = open_file.bytes_read <= RETRY_BYTES_MAX;
        // A long file would most likely change again. It gets one last attempt only if it may be a growing log.
        if open_file.retries_left > 0 && (is_short || has_grown) {
            let retries_left = if is_short { open_file.retries_left - 1 } else { 0 };
            return self.read_again(retries_left, open_file);
        }

        if has_grown {
            self.verify_by_second_reading(open_file, ChangeDuringRead::Harmless);
        } else if !self.keep_if_cut_short(&open_file, metadata_after.as_ref()) {
            self.store_file(open_file, ChangeDuringRead::Modified);
        }
    }

    /// Discards a reading, and opens the file again.
    fn read_again(&mut self, retries_left: u32, open_file: OpenSourceFile) {
        open_file.discard_from(&mut self.batch);
        let previous_chunks = open_file.rewound_previous_chunks();
        self.open_for_reading(open_file.path, open_file.name, previous_chunks, retries_left);
    }

    /// Stores a SQLite database that was read from the disk to its end. If it does not match its journals and is small
    /// enough, it is read again through a copy in memory, which is quicker and so less likely to meet a write.
    fn finish_database(&mut self, mut database: OpenSourceFile, wal_header_before: Option<JournalHeader>) {
        let bytes_read = database.bytes_read;
        let consistency = self.sqlite().check_against_journals(&mut database, bytes_read, wal_header_before);
        if matches!(consistency, DatabaseConsistency::Inconsistent) && database.metadata.len <= DATABASE_COPY_BYTES_MAX
        {
            database.discard_from(&mut self.batch);
            let wants_copy = true;
            let previous_chunks = database.rewound_previous_chunks();
            return self.open_database_for_reading(&database.path, &database.name, previous_chunks, wants_copy);
        }
        self.sqlite().warn_of_excluded_journals(&database.path, &database.name);
        match consistency {
            DatabaseConsistency::Unchanged => self.store_file(database, ChangeDuringRead::None),
            DatabaseConsistency::CoveredByWal => self.store_file(database, ChangeDuringRead::Harmless),
            DatabaseConsistency::ProbablyUnchanged => self.verify_by_second_reading(database, ChangeDuringRead::None),
            DatabaseConsistency::Inconsistent => self.store_file(database, ChangeDuringRead::Modified),
        }
    }

    /// Has the next steps compare the file with the hash of its first reading. Without a hash it counts as modified.
    fn verify_by_second_reading(&mut self, mut open_file: OpenSourceFile, change_if_equal: ChangeDuringRead) {
        if open_file.start_second_reading(change_if_equal) {
            self.current_file.continue_reading(open_file);
        } else {
            self.store_file(open_file, ChangeDuringRead::Modified);
        }
    }

    /// Whether the previous round has a version of a file that is better than a torn one.
    fn has_intact_earlier_version(&self, open_file: &OpenSourceFile) -> bool {
        self.replaced_entry().is_some_and(is_file)
            && !self.report.is_torn(&open_file.path)
            && !self.belongs_to_database(&open_file.name)
    }

    /// Cuts the last chunks of a file, and adds its entry to the batch. If the file has changed, or could change
    /// without its timestamps showing it, the entry is flagged as `unsettled`, so that the next backup reads the file
    /// again.
    fn store_file(&mut self, mut open_file: OpenSourceFile, change: ChangeDuringRead) {
        if change == ChangeDuringRead::Modified && self.has_intact_earlier_version(&open_file) {
            open_file.discard_from(&mut self.batch);
            self.keep_stale_file(&open_file.path, &open_file.name, &open_file.metadata, WritePattern::Rewritten);
            return;
        }
        let inline_content = open_file.cut_at_file_end(&mut self.batch);
        let inline_len: usize = inline_content.iter().map(|piece| piece.len() as usize).sum();
        if self.import_pass.is_some() {
            // An imported file gets its names and attributes in the second pass.
            self.batch.add_item(WalkItem::ImportedContent(inline_content), inline_len);
            return self.report.progress().files.add(1);
        }

        self.note_read_file(&open_file, change);
        let xattrs_result = open_file.file.xattrs();
        if change == ChangeDuringRead::Modified {
            report_torn_file(&open_file, &mut self.stack, self.rules.matcher(), &mut self.report);
        }
        // If the extended attributes are missing, the next backup must not reuse this entry either.
        let must_read_again =
            change != ChangeDuringRead::None || !open_file.has_reliable_timestamps || xattrs_result.is_err();
        let xattrs = self.report.readable_xattrs(&open_file.path, xattrs_result);

        let attributes = self.stored_attributes(&open_file.metadata);
        let variable_len = xattrs_memory_bytes(&xattrs) + inline_len;
        let entry_kind = EntryContent::File { len: open_file.bytes_read, content: inline_content };
        let mut entry =
            Entry { unsettled: must_read_again, xattrs, ..Entry::new(open_file.name, attributes, entry_kind) }
                .with_flags(self.stack.system(), open_file.file.flags())
                .with_windows(|windows_metadata| windows_metadata.has_streams = open_file.file.has_streams());
        // The file is closed first, so that the backup itself does not count as a program that has it open.
        drop(open_file.file);
        entry.unsettled = entry.unsettled || self.stack.is_open_on_windows(&entry.name);
        let entry = entry.with_usn(open_file.metadata.usn);

        let estimated_pieces = open_file.bytes_read / self.batch.cutter().average_len() as u64 + 1;
        // Each other name of a torn file is read, and so gets its own problem.
        let expects_links = change != ChangeDuringRead::Modified && self.hard_links.try_track(&entry, estimated_pieces);
        if expects_links {
            self.hard_links.note_read(&entry.attributes);
        }
        self.store_entry(WalkItem::ReadFile { entry, expects_links }, variable_len);
        self.report.progress().files.add(1);
    }
}
