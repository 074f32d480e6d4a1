//! Tests of the backups of a guest's disk, whose map of changes may be wrong.

use std::{
    collections::BTreeSet,
    io,
    sync::{Arc, Mutex},
};

use env::{
    Files,
    files::{Directory, DiskChanges, DiskExtent, DiskMoment, GuestDisk, Metadata},
};
use protocol::path::Path;
use repo::{BackupOutcome, BackupRun};

use crate::support::{World, noise};

const SOURCE: &[&str] = &["/src"];
const IMAGE: &str = "/src/disk";
const BLOCK: usize = 64 << 10;
const GROUP: usize = 128 * BLOCK;

/// A disk, and QEMU's knowledge of it.
#[derive(Clone, Default)]
struct Disk {
    bytes: Vec<u8>,
    holes: BTreeSet<usize>,
    changed: BTreeSet<usize>,
    moment: u32,
    is_aborted: bool,
}

struct Guest {
    files: Arc<dyn Files>,
    disk: Mutex<Disk>,
}

struct OpenDisk(Disk, DiskMoment);

impl Files for Guest {
    fn directory(&self, path: &Path) -> io::Result<Arc<dyn Directory>> {
        self.files.directory(path)
    }

    fn may_set_owner(&self) -> bool {
        false
    }

    fn mapped(&self) -> Option<BTreeSet<u64>> {
        Some(BTreeSet::new())
    }

    fn is_guest_disk(&self, path: &Path) -> bool {
        path == Path::new(IMAGE)
    }

    fn guest_disk(&self, path: &Path, previous_moment: Option<&str>) -> io::Result<Box<dyn GuestDisk>> {
        let mut disk = self.disk.lock().unwrap();
        let has_map = previous_moment == Some(&disk.moment.to_string());
        let opened = disk.clone();
        if !disk.is_aborted {
            disk.moment += 1;
            disk.changed.clear();
        }
        let moment = DiskMoment {
            guest: "web".into(),
            name: disk.moment.to_string(),
            is_frozen: true,
            metadata: Metadata { len: disk.bytes.len() as u64, ..self.files.stat(path)? },
            changes: if has_map { DiskChanges::Mapped } else { DiskChanges::Unknown },
        };
        Ok(Box::new(OpenDisk(opened, moment)))
    }
}

impl GuestDisk for OpenDisk {
    fn moment(&self) -> &DiskMoment {
        &self.1
    }

    fn extent_at(&mut self, offset: u64) -> io::Result<DiskExtent> {
        let block = offset as usize / BLOCK;
        let end = self.0.bytes.len().min((block + 1) * BLOCK) as u64;
        Ok(DiskExtent { end, is_zero: self.0.holes.contains(&block), is_changed: self.0.changed.contains(&block) })
    }

    fn read_at(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        buffer.copy_from_slice(&self.0.bytes[offset as usize..][..buffer.len()]);
        Ok(())
    }

    fn confirm(&mut self) -> io::Result<()> {
        if self.0.is_aborted { Err(io::Error::other("the job was aborted")) } else { Ok(()) }
    }
}

struct Host {
    world: World,
    guest: Arc<Guest>,
}

impl Host {
    /// A disk with three groups of data, an empty one, and a short last block.
    async fn after_first_backup() -> Self {
        let mut world = World::new();
        world.files.write(IMAGE, "not the disk");
        let bytes = [noise(1, 3 * GROUP), vec![0; GROUP], noise(2, 512)].concat();
        let disk = Mutex::new(Disk { bytes, holes: (3 * 128..4 * 128).collect(), ..Disk::default() });
        let guest = Arc::new(Guest { files: world.files.clone(), disk });
        world.context.files = guest.clone();
        let mut host = Self { world, guest };
        assert_eq!(host.back_up().await.stats.bytes_read, 3 * GROUP as u64 + 512);
        host
    }

    /// Writes to a block, or punches it out.
    fn write(&self, block: usize, seed: Option<u64>, is_recorded: bool) {
        let mut disk = self.guest.disk.lock().unwrap();
        let bytes = seed.map_or_else(|| vec![0; BLOCK], |seed| noise(seed, BLOCK));
        disk.bytes[block * BLOCK..][..BLOCK].copy_from_slice(&bytes);
        disk.holes.remove(&block);
        disk.holes.extend(seed.is_none().then_some(block));
        disk.changed.extend(is_recorded.then_some(block));
    }

    async fn back_up(&mut self) -> BackupOutcome {
        let started_at = env::Clock::now(&*self.world.clock);
        let outcome = self.world.try_backup(BackupRun { started_at, ..self.world.job(SOURCE) }).await.unwrap();
        self.world.history.push(outcome.clone());
        self.world.clock.wall_ms.fetch_add(60_000, std::sync::atomic::Ordering::SeqCst);
        outcome
    }

    async fn restored(&self) -> Vec<u8> {
        let target = format!("/out{}", self.world.history.len());
        assert_eq!(self.world.restore(Some("/src"), &target).await.unwrap().problems.count, 0);
        self.world.files.read(format!("{target}/disk"))
    }

    async fn is_restored_exactly(&self) -> bool {
        self.restored().await == self.guest.disk.lock().unwrap().bytes
    }
}

#[tokio::test]
async fn backup_reads_the_changed_blocks_and_one_share_of_the_rest() {
    let mut host = Host::after_first_backup().await;
    host.write(130, Some(3), true);
    host.write(131, None, true);
    host.write(3 * 128 + 5, Some(4), true);
    let second = host.back_up().await;
    assert_eq!((second.stats.bytes_read, second.problems.count), ((GROUP + 2 * BLOCK) as u64, 0));
    assert!(second.stats.bytes_stored < 3 * BLOCK as u64, "{:?}", second.stats);
    assert!(host.is_restored_exactly().await);

    assert_eq!(host.back_up().await.stats.bytes_read, (GROUP - BLOCK) as u64);
    assert!(host.is_restored_exactly().await);
    assert!(host.world.verify_all_data().await.is_intact());
}

#[tokio::test]
async fn audit_finds_an_unrecorded_write_and_marks_the_snapshots_that_missed_it() {
    let mut host = Host::after_first_backup().await;
    host.write(130, Some(3), false);
    assert_eq!(host.back_up().await.problems.count, 0);
    assert!(!host.is_restored_exactly().await);
    let audited = host.back_up().await;
    assert!(audited.problems.listed[0].reason.contains("an audit found changes"), "{audited:?}");
    assert!(host.is_restored_exactly().await);

    assert_eq!(host.back_up().await.problems.count, 0);
    let mut manifests = Vec::new();
    for outcome in &host.world.history {
        manifests.push(repo::load_snapshot(&host.world.context, outcome.commit_facts.object).await.unwrap().manifest);
    }
    let [doubt] = &manifests[3].disk_doubts[..] else { panic!("{:?}", manifests[3].disk_doubts) };
    let marked: Vec<bool> = manifests.iter().map(|manifest| doubt.concerns(manifest.started, Path::new("/"))).collect();
    assert_eq!(marked, [false, true, false, false]);
}

#[tokio::test]
async fn unrecorded_hole_causes_a_full_reading_at_once() {
    let mut host = Host::after_first_backup().await;
    host.write(300, None, false);
    host.write(130, Some(3), false);
    assert_eq!(host.back_up().await.problems.count, 0);
    assert!(host.is_restored_exactly().await);
}

#[tokio::test]
async fn aborted_job_keeps_the_previous_version_on_which_the_next_backup_builds() {
    let mut host = Host::after_first_backup().await;
    let first = host.restored().await;
    host.write(130, Some(3), true);
    host.guest.disk.lock().unwrap().is_aborted = true;
    let aborted = host.back_up().await;
    assert!(aborted.problems.listed[0].reason.contains("the job was aborted; the snapshot keeps"), "{aborted:?}");
    assert!(host.restored().await == first);

    host.guest.disk.lock().unwrap().is_aborted = false;
    assert_eq!(host.back_up().await.stats.bytes_read, (GROUP + BLOCK) as u64);
    assert!(host.is_restored_exactly().await);
}

#[tokio::test]
async fn reading_continues_across_leases_within_a_group() {
    let mut host = Host::after_first_backup().await;
    for block in (0..3 * 128).filter(|block| block % 5 != 0) {
        host.write(block, Some(10 + block as u64), true);
    }
    let mut checkpoint = None;
    while host.world.history.len() == 1 || !host.world.history.last().unwrap().commit_facts.complete {
        let part = BackupRun { part_bytes_max: 1, ..host.world.job(SOURCE) };
        let outcome = host.world.go_on(part, &mut checkpoint).await.unwrap();
        host.world.history.push(outcome);
    }
    assert!(host.world.history.len() > 3);
    assert_eq!(host.guest.disk.lock().unwrap().moment, 2);
    assert!(host.is_restored_exactly().await);

    assert_eq!(host.back_up().await.stats.bytes_read, GROUP as u64);
    assert!(host.is_restored_exactly().await);
}

#[tokio::test]
async fn doubt_of_an_interrupted_backup_reaches_the_next_complete_one() {
    let mut host = Host::after_first_backup().await;
    host.world.files.write("/src/later", noise(5, 2 * GROUP));
    host.write(5, Some(3), false);
    let mut outcome = host.world.history[0].clone();
    let mut checkpoint = None;
    while outcome.problems.count == 0 {
        let part = BackupRun { part_bytes_max: 1, ..host.world.job(SOURCE) };
        outcome = host.world.go_on(part, &mut checkpoint).await.unwrap();
        host.world.history.push(outcome.clone());
    }
    assert!(!outcome.commit_facts.complete);

    let commit = host.back_up().await.commit_facts.object;
    assert_eq!(repo::load_snapshot(&host.world.context, commit).await.unwrap().manifest.disk_doubts.len(), 1);
}
