//! The disks of guests in the walk, and the images whose backing files it would miss.

use env::files::Metadata;
use patterns::ANY_NAME;
use protocol::{
    codec::blob::Blob,
    format::{
        guest,
        tree::{Entry, EntryContent},
    },
    path::{OsStr, OsStrExt as _, Path, PathBuf},
};

use super::{NOTHING_CARRIED, SourceScanner};
use crate::{
    backup::{
        parents::cursor::ParentLookup,
        pipeline::batch::WalkItem,
        rules::reach::walked_paths,
        scan::{
            ParentNodeRequest, WalkStep, describe_io_error,
            guest_disk::{DiskProgress, DiskReading},
            is_file, xattrs_memory_bytes,
        },
    },
    paths,
};

/// Only files with these endings are examined for a backing file, because that opens them even if they are unchanged.
const IMAGE_SUFFIXES: [&str; 3] = [".qcow2", ".qcow", ".img"];
/// QEMU writes the name of a backing file, which has at most 1,023 bytes, directly after the header's extensions.
const IMAGE_HEADER_BYTES: usize = 4096;

impl SourceScanner {
    /// Handles a path if it is the disk of a guest. Returns false if it must be read as an ordinary file.
    pub(super) fn try_visit_guest_disk(
        &mut self,
        path: &Path,
        name: &Blob,
        metadata: &Metadata,
        parent_entries: &[Entry],
    ) -> bool {
        if !self.stack.files().is_guest_disk(path) {
            return false;
        }
        if self.report.is_dry_run() {
            self.store_without_reading(name.clone(), metadata);
            return true;
        }

        let parent = parent_entries.iter().find(|entry| entry.disk_record().is_some());
        let previous = parent.and_then(Entry::disk_record).filter(|_| !self.rules.matcher().is_always_read(path));
        let previous_version = self.stack.previous_version(parent_entries).filter(is_file);
        let started_at = self.opener.now();
        match self.stack.files().guest_disk(path, previous.as_ref().map(|record| &*record.moment)) {
            Ok(disk) => {
                self.current_file.set_previous_version(previous_version);
                let reading =
                    DiskReading::new(path.into(), name.clone(), disk, parent.cloned(), started_at, &self.batch);
                self.current_file.disk = Some(Box::new(reading));
            }
            // A host on which this has never worked must not be left without any copy of the image.
            Err(error) if parent.is_none() && guest::name_in(path).is_none() => {
                self.report.warn(format!("{} is read as an ordinary file: {error}.", path.display()));
                return false;
            }
            Err(error) => self.report_unreadable(path, previous_version, &describe_io_error(&error)),
        }
        true
    }

    /// Reads more of a disk. Returns `Some` if the step ends here.
    pub(super) fn read_more_of_disk(&mut self, mut reading: Box<DiskReading>) -> Option<WalkStep> {
        if reading.must_find_parent {
            let parent_entries = match self.stack.current_mut()?.parent_cursor.lookup(&reading.name) {
                ParentLookup::Found(entries) => entries,
                ParentLookup::NeedsNode(branch) => {
                    self.current_file.disk = Some(reading);
                    return Some(WalkStep::NeedsParentNode(ParentNodeRequest::DirectoryNode(branch)));
                }
            };
            reading.keep_parent_if_among(&parent_entries);
            self.current_file.set_previous_version(self.stack.previous_version(&parent_entries).filter(is_file));
        }

        self.report.progress().record_access(Some(&reading.path));
        let step = match reading.step(&mut self.batch, &self.parent_chunks.suspects, self.report.progress()) {
            Ok(DiskProgress::Unfinished) => None,
            Ok(DiskProgress::BatchFull) => Some(WalkStep::Batch(self.end_batch(NOTHING_CARRIED))),
            Ok(DiskProgress::NeedsList(list)) => Some(WalkStep::NeedsParentNode(ParentNodeRequest::PieceList(list))),
            Ok(DiskProgress::Finished) => {
                self.store_disk(*reading);
                return None;
            }
            Err(error) => {
                reading.discard_from(&mut self.batch);
                let previous_version = self.current_file.take_previous_version();
                self.report_unreadable(&reading.path, previous_version, &describe_io_error(&error));
                return None;
            }
        };
        self.current_file.disk = Some(reading);
        step
    }

    fn store_disk(&mut self, reading: DiskReading) {
        let path = reading.path.clone();
        let attributes = self.stored_attributes(&reading.moment().metadata);
        let content = EntryContent::File { len: reading.moment().metadata.len, content: Vec::new() };
        // The content is not that of the file at this path, so no backup may reuse the entry for its timestamps.
        let mut entry = Entry { unsettled: true, ..Entry::new(reading.name.clone(), attributes, content) };
        let image = self.stack.current_dir().and_then(|directory| directory.file(paths::to_entry_name(&entry.name)?));
        if let Ok(image) = image {
            entry.xattrs = self.report.readable_xattrs(&path, image.xattrs());
            entry = entry.with_flags(self.stack.system(), image.flags());
        }

        let (record, compared_bytes, doubt) = reading.finish();
        entry.set_disk_record(&record);
        if let Some(doubt) = &doubt {
            let reason = format!(
                "an audit found changes that QEMU had not recorded. This snapshot has the whole disk, but those made \
                 since {} may have outdated blocks",
                doubt.after.utc()
            );
            self.report.add_problem(&path, reason);
        }
        self.batch.add_small_item(WalkItem::EndOfDisk { compared_bytes, doubt });
        let variable_len = xattrs_memory_bytes(&entry.xattrs);
        self.store_entry(WalkItem::ReadFile { entry, expects_links: false }, variable_len);
        self.report.progress().files.add(1);
    }

    /// Reports the backing file of a qcow2 image, if that exists and the backup leaves it out.
    pub(super) fn report_missed_backing_file(&mut self, path: &Path, name: &Blob) {
        if !IMAGE_SUFFIXES.iter().any(|suffix| name.0.ends_with(suffix.as_bytes())) {
            return;
        }
        let Some(backing_file) = self.backing_file_of(name) else { return };
        let files = self.stack.files();
        let resolve = |path: &Path| paths::resolve_parents(files, &path.join(ANY_NAME)).parent().map(Path::to_owned);
        let Some(backing_file) = resolve(&backing_file).filter(|path| files.stat(path).is_ok()) else { return };
        let sources = self.source_tree.clone().into_source_paths("/".into());
        if walked_paths(self.rules.matcher(), files, &sources, &backing_file).is_empty() {
            let reason = format!(
                "it is not backed up, and the image {} cannot be opened without it; add it to the sources",
                path.display()
            );
            self.report.add_problem(&backing_file, reason);
        }
    }

    fn backing_file_of(&self, name: &Blob) -> Option<PathBuf> {
        let mut header = [0; IMAGE_HEADER_BYTES];
        let mut image = self.stack.current_dir().ok()?.file(paths::to_entry_name(name).ok()?).ok()?;
        let len = image.read(&mut header).ok()?;
        let fields = header[..len].strip_prefix(b"QFI\xfb")?;
        let name_offset = usize::try_from(u64::from_be_bytes(*fields.get(4..)?.first_chunk()?)).ok()?;
        let name_len = u32::from_be_bytes(*fields.get(12..)?.first_chunk()?) as usize;
        let backing_name = header.get(name_offset..)?.get(..name_len).filter(|name| !name.is_empty())?;
        Some(self.stack.current_path().join(OsStr::from_bytes(backing_name)))
    }
}
