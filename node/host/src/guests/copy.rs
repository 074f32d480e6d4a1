//! Gives the disks of one guest one moment, from the first that a walk opens until the last is closed. Everything blocks.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use ::env::files::{DiskChanges, DiskExtent, DiskMoment, GuestDisk, Metadata};

use super::{
    definition::{Definition, DiskDefinition},
    job::BackupJob,
    nbd::client::NbdClient,
    qcow2::{self, Qcow2Image},
    stopped::{StoppedDisk, StoppedImages},
};

/// The source of a moment.
enum Moment {
    Running(BackupJob),
    Stopped(StoppedImages),
}

pub struct GuestCopy {
    name: String,
    uuid: String,
    /// The disks that the walk reads.
    disks: Vec<DiskDefinition>,
    series_tag: String,
    state: Mutex<CopyState>,
}

struct CopyState {
    moment: Option<Result<Arc<Moment>, String>>,
    /// The number of paths under which the walk has yet to open a disk.
    paths_left: usize,
}

impl GuestCopy {
    /// Prepares the copy of these disks, which the walk will open under `path_count` paths.
    pub fn new(guest: &Definition, disks: Vec<DiskDefinition>, path_count: usize, series_tag: &str) -> Self {
        let state = Mutex::new(CopyState { moment: None, paths_left: path_count });
        Self { name: guest.name.clone(), uuid: guest.uuid.clone(), disks, series_tag: series_tag.into(), state }
    }

    /// Opens a disk as a file with these attributes. It is a qcow2 image if `is_qcow2`, and raw otherwise.
    pub fn open(
        &self,
        target: &str,
        is_qcow2: bool,
        attributes: &Metadata,
        previous_moment: Option<&str>,
    ) -> io::Result<Box<dyn GuestDisk>> {
        let source = self.take_moment()?;
        let mut needs_tables = is_qcow2;
        let mut len_min = 0;
        let (name, is_frozen, changes, len, connection) = match &*source {
            Moment::Running(job) => {
                let client = job.connect(target, previous_moment)?;
                let changes = if client.has_map() { DiskChanges::Mapped } else { DiskChanges::Unknown };
                (job.moment.clone(), job.is_frozen, changes, client.size(), Connection::Open(client))
            }
            Moment::Stopped(images) => {
                let mut disk = images.disks.get(target).ok_or(io::ErrorKind::InvalidInput)?.clone();
                if is_qcow2 && disk.is_best_stored_as_file {
                    // A file that shrank whenever its guest stops would look like a loss. qcow2 ignores the padding.
                    len_min = qcow2::image_len(disk.size);
                    disk = disk.as_file()?;
                    needs_tables = false;
                }
                let is_unchanged = previous_moment == Some(&images.moment);
                let changes = if is_unchanged { DiskChanges::None } else { DiskChanges::Unknown };
                (images.moment.clone(), false, changes, disk.size, Connection::Pending(disk))
            }
        };
        let metadata = Metadata { len: len.max(len_min), ..attributes.clone() };
        let moment = DiskMoment { guest: self.name.clone(), name, is_frozen, metadata, changes };
        let disk = Box::new(ExportedDisk { connection, exported_len: len, moment, source });
        Ok(if needs_tables { Box::new(Qcow2Image::new(disk)) } else { disk })
    }

    /// Ends the moment once the open disks are closed.
    pub fn end(&self) {
        self.lock_state().end();
    }

    fn lock_state(&self) -> MutexGuard<'_, CopyState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take_moment(&self) -> io::Result<Arc<Moment>> {
        let mut state = self.lock_state();
        let begin = || self.begin().map(Arc::new).map_err(|error| error.to_string());
        let moment = state.moment.get_or_insert_with(begin).clone();
        state.paths_left = state.paths_left.saturating_sub(1);
        if state.paths_left == 0 {
            state.end();
        }
        moment.map_err(io::Error::other)
    }

    fn begin(&self) -> io::Result<Moment> {
        // Hours may have passed since the search.
        let guest = Definition::load(&self.uuid)?;
        let as_it_is_now = |wanted: &DiskDefinition| {
            let is_same = |disk: &&DiskDefinition| (&disk.target, &disk.path) == (&wanted.target, &wanted.path);
            guest.disks.iter().find(is_same)
        };
        let disks: Option<Vec<&DiskDefinition>> = self.disks.iter().map(as_it_is_now).collect();
        let disks = disks.ok_or_else(|| io::Error::other("the guest got other disks during the backup"))?;
        if guest.id.is_some() {
            BackupJob::begin(&guest, &disks, &self.series_tag).map(Moment::Running)
        } else {
            StoppedImages::survey(&disks).map(Moment::Stopped)
        }
    }
}

impl CopyState {
    fn end(&mut self) {
        self.moment = Some(Err("the guest's other disks were read at an earlier moment".into()));
    }
}

enum Connection {
    Open(NbdClient),
    /// An unchanged image needs no server.
    Pending(StoppedDisk),
}

/// A disk as its guest sees it. The connection closes before the job ends.
struct ExportedDisk {
    connection: Connection,
    /// A hole follows these bytes, if the moment is longer.
    exported_len: u64,
    moment: DiskMoment,
    source: Arc<Moment>,
}

impl ExportedDisk {
    fn request<T>(&mut self, request: impl FnOnce(&mut NbdClient) -> io::Result<T>) -> io::Result<T> {
        let result = match &mut self.connection {
            Connection::Open(client) => request(client),
            Connection::Pending(disk) => {
                self.connection = Connection::Open(disk.connect()?);
                return self.request(request);
            }
        };
        result.map_err(|error| self.confirm().err().unwrap_or(error))
    }
}

impl GuestDisk for ExportedDisk {
    fn moment(&self) -> &DiskMoment {
        &self.moment
    }

    fn extent_at(&mut self, offset: u64) -> io::Result<DiskExtent> {
        if self.moment.changes == DiskChanges::None {
            return Ok(DiskExtent { end: self.moment.metadata.len, is_zero: false, is_changed: false });
        }
        if offset >= self.exported_len {
            return Ok(DiskExtent { end: self.moment.metadata.len, is_zero: true, is_changed: true });
        }
        self.request(|client| client.extent_at(offset))
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let (exported, padding) =
            buffer.split_at_mut(self.exported_len.saturating_sub(offset).min(buffer.len() as u64) as usize);
        padding.fill(0);
        if exported.is_empty() { Ok(()) } else { self.request(|client| client.read_at(offset, exported)) }
    }

    fn confirm(&mut self) -> io::Result<()> {
        match &*self.source {
            Moment::Running(job) => job.confirm(),
            Moment::Stopped(images) => images.confirm(),
        }
    }
}
