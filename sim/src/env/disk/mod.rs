//! A machine's in-memory data directory, which distinguishes written data from durable data.
//!
//! Invariant: data that was synced or written by `replace` survives crashes and power losses. Of a database's unsynced
//! writes, a power loss keeps none, a prefix or any subset, possibly torn at sector boundaries.

mod database;

use std::{
    collections::BTreeMap,
    fmt, io,
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use database::{Change, Copy, Database, byte_range, read_at};

use crate::kernel::{Life, fault::Moment, lock, rng::Stream};

/// The capacity that a disk reports.
const CAPACITY_BYTES: u64 = 1 << 40;

/// The contents of a machine's data directory, which persist across reboots.
#[derive(Debug)]
pub struct Drive {
    contents: Mutex<Contents>,
    sync_us: Range<u64>,
    costs: Mutex<Stream>,
}

#[derive(Debug, Default)]
struct Contents {
    /// Whether database syncs report success without making anything durable.
    lies: bool,
    small: BTreeMap<String, Vec<u8>>,
    /// The inode number of each small file. Rewriting or copying a file changes it.
    inodes: BTreeMap<String, u64>,
    /// The last inode number allocated.
    inodes_made: u64,
    databases: BTreeMap<String, Database>,
    /// The open databases and held locks, each with the number of the life that holds it.
    held: BTreeMap<(Holding, String), u64>,
}

/// A copy of a drive's contents, which models a backup of the data directory or a disk snapshot.
#[derive(Debug, Clone)]
pub struct Image {
    small: BTreeMap<String, Vec<u8>>,
    inodes: BTreeMap<String, u64>,
    databases: BTreeMap<String, Database>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Holding {
    Database,
    Lock,
}

impl Drive {
    /// Creates an empty drive. The duration of each sync is drawn from `sync_us`.
    pub fn new(sync_us: Range<u64>, costs: Stream) -> Self {
        Self { contents: Mutex::default(), sync_us, costs: Mutex::new(costs) }
    }

    /// Simulates a power loss: releases all locks, and may lose unsynced writes.
    pub fn lose_power(&self, stream: &mut Stream) {
        let mut contents = lock(&self.contents);
        contents.held.clear();
        for database in contents.databases.values_mut() {
            database.lose_power(stream);
        }
    }

    /// Simulates the death of the process: the operating system releases its locks and flushes its writes.
    pub fn release(&self) {
        let mut contents = lock(&self.contents);
        contents.held.clear();
        for database in contents.databases.values_mut() {
            _ = database.sync();
        }
    }

    /// Makes later database syncs report success without making anything durable.
    pub fn lie(&self) {
        lock(&self.contents).lies = true;
    }

    /// Erases the drive.
    pub fn wipe(&self) {
        let mut contents = lock(&self.contents);
        *contents = Contents { inodes_made: contents.inodes_made, ..Contents::default() };
    }

    /// Deletes one database. The machine must be down.
    pub fn lose(&self, database: &str) {
        lock(&self.contents).databases.remove(database);
    }

    /// Copies the durable contents.
    pub fn image(&self) -> Image {
        let contents = lock(&self.contents);
        let durable = |database: &Database| Database::of(database.durable.clone());
        Image {
            small: contents.small.clone(),
            inodes: contents.inodes.clone(),
            databases: contents.databases.iter().map(|(name, database)| (name.clone(), durable(database))).collect(),
        }
    }

    /// Copies the files back like `cp -a`, so they get new inodes. The machine must be down.
    pub fn restore_files(&self, image: &Image) {
        self.roll_back(image);
        let mut contents = lock(&self.contents);
        let names: Vec<String> = contents.small.keys().cloned().collect();
        for name in &names {
            contents.renumber(name);
        }
    }

    /// Restores a disk snapshot. Inodes are kept, so no file reveals the rollback. The machine must be down.
    pub fn roll_back(&self, image: &Image) {
        let Image { small, inodes, databases } = image.clone();
        let mut contents = lock(&self.contents);
        *contents = Contents { small, inodes, databases, inodes_made: contents.inodes_made, ..Contents::default() };
    }

    /// Reads a small file for a checker.
    pub fn small_file(&self, name: &str) -> Option<Vec<u8>> {
        lock(&self.contents).small.get(name).cloned()
    }

    /// Names of all small files and databases.
    pub fn names(&self) -> Vec<String> {
        let contents = lock(&self.contents);
        contents.small.keys().chain(contents.databases.keys()).cloned().collect()
    }

    /// Copies a database as of its last sync, for a checker to open.
    pub fn durable_copy(&self, name: &str) -> Option<impl redb::StorageBackend> {
        let contents = lock(&self.contents);
        contents.databases.get(name).map(|database| Copy(Mutex::new(database.durable.clone())))
    }

    fn cost(&self) -> Duration {
        Duration::from_micros(lock(&self.costs).within(&self.sync_us))
    }
}

/// One life's handle to the data directory.
#[derive(Debug)]
pub struct SimDisk {
    life: Life,
    drive: Arc<Drive>,
}

impl SimDisk {
    /// The drive of this life's machine.
    pub fn new(life: Life, drive: Arc<Drive>) -> Self {
        Self { life, drive }
    }

    fn hold(&self, holding: Holding, name: &str) -> io::Result<Hold> {
        self.life.check()?;
        let key = (holding, name.to_owned());
        let mut contents = lock(&self.drive.contents);
        if contents.held.contains_key(&key) {
            return Err(io::Error::new(io::ErrorKind::WouldBlock, format!("{name} is in use")));
        }
        contents.held.insert(key.clone(), self.life.number());
        Ok(Hold { life: self.life.clone(), drive: Arc::clone(&self.drive), key })
    }

    /// Changes a whole file atomically and durably. A power loss can be injected just before or after.
    fn commit(&self, name: &str, change: impl FnOnce(&mut Contents)) -> io::Result<()> {
        self.life.moment(Moment::BeforeSync);
        self.life.check()?;
        self.life.charge(self.drive.cost());
        {
            let mut contents = lock(&self.drive.contents);
            change(&mut contents);
            contents.renumber(name);
        }
        self.life.note(format_args!("disk sync {name}"));
        self.life.moment(Moment::AfterSync);
        self.life.check()
    }
}

impl Contents {
    /// Gives the file a new inode number.
    fn renumber(&mut self, name: &str) {
        self.inodes_made += 1;
        self.inodes.insert(name.to_owned(), self.inodes_made);
    }
}

/// Fails while the disk is full.
fn check_space(life: &Life) -> io::Result<()> {
    let full = life.kernel().machine(life.node(), |machine| machine.disk_full);
    if full == Some(true) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
}

impl env::Disk for SimDisk {
    fn file(&self, name: &str) -> io::Result<Box<dyn redb::StorageBackend>> {
        let hold = self.hold(Holding::Database, name)?;
        lock(&self.drive.contents).databases.entry(name.to_owned()).or_default();
        Ok(Box::new(Backend { name: name.to_owned(), hold: Mutex::new(Some(hold)), disk: self.again() }))
    }

    fn exists(&self, name: &str) -> io::Result<bool> {
        self.life.check()?;
        let contents = lock(&self.drive.contents);
        Ok(contents.small.contains_key(name) || contents.databases.contains_key(name))
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        self.life.check()?;
        let found = lock(&self.drive.contents).small.get(name).cloned();
        found.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("there is no file {name}")))
    }

    fn replace(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        check_space(&self.life)?;
        self.commit(name, |contents| {
            contents.small.insert(name.to_owned(), bytes.to_vec());
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.commit(name, |contents| {
            contents.small.remove(name);
            contents.databases.remove(name);
        })
    }

    fn lock(&self, name: &str) -> io::Result<Box<dyn env::disk::DiskLockGuard>> {
        Ok(Box::new(self.hold(Holding::Lock, name)?))
    }

    fn marker(&self, name: &str) -> io::Result<env::disk::CopyFingerprint> {
        self.life.check()?;
        let contents = lock(&self.drive.contents);
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("there is no file {name}"));
        let inode = contents.small.get(name).and_then(|_| contents.inodes.get(name)).ok_or_else(missing)?;
        Ok(env::disk::CopyFingerprint { inode: *inode, born_ns: None, changed_ns: i128::from(*inode), machine: None })
    }

    fn space(&self) -> io::Result<env::disk::DiskSpace> {
        self.life.check()?;
        let free = if check_space(&self.life).is_ok() { CAPACITY_BYTES } else { 0 };
        Ok(env::disk::DiskSpace { free, total: CAPACITY_BYTES })
    }

    fn location(&self) -> String {
        format!("the simulated disk of {}", self.life.node())
    }
}

impl SimDisk {
    fn again(&self) -> Self {
        Self { life: self.life.clone(), drive: Arc::clone(&self.drive) }
    }
}

/// Exclusive use of a database or lock, until the guard is dropped or its life ends.
struct Hold {
    life: Life,
    drive: Arc<Drive>,
    key: (Holding, String),
}

impl fmt::Debug for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Hold({})", self.key.1)
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let mut contents = lock(&self.drive.contents);
        if contents.held.get(&self.key) == Some(&self.life.number()) && !self.life.is_over() {
            contents.held.remove(&self.key);
        }
    }
}

impl env::disk::DiskLockGuard for Hold {}

/// The storage of one open redb database.
struct Backend {
    name: String,
    hold: Mutex<Option<Hold>>,
    disk: SimDisk,
}

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Backend({})", self.name)
    }
}

impl Backend {
    fn with<T>(&self, work: impl FnOnce(&mut Database) -> io::Result<T>) -> io::Result<T> {
        self.disk.life.check()?;
        match lock(&self.disk.drive.contents).databases.get_mut(&self.name) {
            Some(database) => work(database),
            None => Err(io::ErrorKind::NotFound.into()),
        }
    }

    /// Makes the unsynced changes durable unless the disk lies, and returns their number.
    fn commit(&self) -> io::Result<usize> {
        if lock(&self.disk.drive.contents).lies {
            return Ok(0);
        }
        self.with(|database| Ok(database.sync()))
    }
}

impl redb::StorageBackend for Backend {
    fn len(&self) -> Result<u64, io::Error> {
        self.with(|database| Ok(database.seen.len() as u64))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), io::Error> {
        self.with(|database| read_at(&database.seen, offset, out))
    }

    fn set_len(&self, len: u64) -> Result<(), io::Error> {
        let length = byte_range(len, 0)?.start;
        let grows = self.with(|database| Ok(length > database.seen.len()))?;
        if grows {
            check_space(&self.disk.life)?;
        }
        self.with(|database| {
            database.change(Change::Length(length));
            Ok(())
        })
    }

    fn sync_data(&self) -> Result<(), io::Error> {
        let life = &self.disk.life;
        life.moment(Moment::BeforeSync);
        life.check()?;
        life.charge(self.disk.drive.cost());
        let changes = self.commit()?;
        life.note(format_args!("disk sync {} changes {changes}", self.name));
        life.moment(Moment::AfterSync);
        life.check()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), io::Error> {
        check_space(&self.disk.life)?;
        let byte_range = byte_range(offset, data.len())?;
        self.with(|database| {
            database.change(Change::Write { offset: byte_range.start, bytes: data.to_vec() });
            Ok(())
        })
    }

    fn close(&self) -> Result<(), io::Error> {
        lock(&self.hold).take();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
