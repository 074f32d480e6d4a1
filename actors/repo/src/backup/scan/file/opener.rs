//! Opens the files of the current directory, and judges whether any later change will show in their timestamps.

use std::{io, sync::Arc};

use env::{Clock, Files, files::Metadata};
use protocol::{codec::blob::Blob, limits, path::Path, time::UnixMillis};

use super::{
    mapped_files::{HiddenWrites, MappedFileCache},
    open_file::OpenSourceFile,
};
use crate::{
    backup::scan::{directory::DirectoryStack, exclusions::WalkRules, prefetch::latency::LatencyScore},
    paths,
};

/// A file that changed less than this before it was opened is expected to change again.
const RECENT_CHANGE_SECS: i64 = 5;

/// Asking whether a file is in memory costs a system call, so only one in this many is checked.
const FILES_PER_CACHE_CHECK: u64 = 8;

/// Opens files for reading.
pub struct FileOpener {
    files: Arc<dyn Files>,
    clock: Arc<dyn Clock>,
    latency: Arc<LatencyScore>,
    mappings: MappedFileCache,
    is_dry_run: bool,
    opened_count: u64,
}

impl FileOpener {
    pub fn new(files: Arc<dyn Files>, clock: Arc<dyn Clock>, latency: Arc<LatencyScore>, is_dry_run: bool) -> Self {
        Self { files, clock, latency, mappings: MappedFileCache::default(), is_dry_run, opened_count: 0 }
    }

    pub fn now(&self) -> UnixMillis {
        self.clock.now()
    }

    /// Whether any later change to a file will show in its timestamps. `stat_time` precedes the call that gave
    /// `metadata`.
    pub fn has_reliable_timestamps(&self, metadata: &Metadata, stat_time: UnixMillis) -> bool {
        self.mappings.has_reliable_timestamps(&*self.files, metadata, stat_time)
    }

    /// Whether a file has changed so recently that it is expected to change again.
    pub fn is_recently_changed(&self, metadata: &Metadata) -> bool {
        metadata.ctime.secs.saturating_add(RECENT_CHANGE_SECS) >= (self.clock.now().0 / 1000).cast_signed()
    }

    /// Opens a file of the current directory, or the block device that it names, and judges whether later changes will
    /// show in its timestamps. Nothing slow follows the last `stat`, so that the metadata is current.
    pub fn open(
        &mut self,
        path: &Path,
        name: &Blob,
        stack: &DirectoryStack,
        rules: &WalkRules,
    ) -> io::Result<OpenSourceFile> {
        let mut stat_time = self.clock.now();
        let is_device = rules.is_device_source(path);
        let file = if is_device {
            self.files.block_device(path)?
        } else {
            self.latency.time_call(|| stack.current_dir()?.file(paths::to_entry_name(name)?))?
        };
        let mut metadata = file.metadata()?;
        self.opened_count += 1;
        let is_in_new_directory = stack.current().is_some_and(|frame| frame.is_new);
        if is_in_new_directory && !self.is_dry_run && self.opened_count.is_multiple_of(FILES_PER_CACHE_CHECK) {
            self.latency.start_fetching(&*file, 1);
        }
        // The times of a device node do not follow its content.
        let may_trust_timestamps = !is_device && !self.is_dry_run;
        if may_trust_timestamps && self.mappings.sample_if_needed(&*self.files, &*self.clock, &metadata, stat_time) {
            // Sampling the memory mappings takes long on a busy machine, so the metadata may be out of date.
            stat_time = self.clock.now();
            metadata = file.metadata()?;
        }
        if metadata.len > limits::FILE_BYTES_MAX {
            return Err(io::Error::other("it exceeds the maximum file size"));
        }
        let has_reliable_timestamps = may_trust_timestamps && self.has_reliable_timestamps(&metadata, stat_time);
        let is_live = || stack.current_dir().is_ok_and(|directory| !directory.is_in_snapshot());
        let hidden_writes = if may_trust_timestamps && !has_reliable_timestamps && is_live() {
            self.mappings.hidden_writes(&metadata, stat_time, &*self.clock)
        } else {
            HiddenWrites::Impossible
        };
        let mut open_file = OpenSourceFile::new(path.into(), name.clone(), file, metadata, has_reliable_timestamps);
        open_file.hidden_writes = hidden_writes;
        Ok(open_file)
    }

    /// Opens a reflink copy of a file, if file system snapshots were asked for and its file system can make one.
    pub fn open_reflink_copy(&self, path: &Path, name: &Blob, stack: &DirectoryStack) -> Option<OpenSourceFile> {
        // There is no such time unless snapshots were asked for.
        self.files.snapshot_time()?;
        let file = stack.current_dir().and_then(|directory| directory.clone_file(paths::to_entry_name(name)?)).ok()?;
        let metadata = file.metadata().ok().filter(|metadata| metadata.len <= limits::FILE_BYTES_MAX)?;
        let has_reliable_timestamps = false;
        let mut copy = OpenSourceFile::new(path.into(), name.clone(), file, metadata, has_reliable_timestamps);
        copy.is_reflink_copy = true;
        copy.retries_left = 0;
        Some(copy)
    }
}
