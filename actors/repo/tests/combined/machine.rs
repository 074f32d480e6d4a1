//! A client with its files, its journal and a backup that may be paused, and the checks of its snapshots.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, atomic::Ordering},
};

use env::files::Kind as FileKind;
use proptest::sample::Index;
use protocol::record::Chunker;
use repo::{
    BackupCheckpoint, BackupRun, CancellationToken, IndexSegments, PackJournal, RepoContext, RepoError, RepoErrorKind,
    RestoreOptions, RestoreRun, RunProgress, StoredPack,
};

use crate::{
    cluster::{Cluster, Kept},
    prune::{self, Packs},
    small,
    support::{
        MemoryCache, World, domain,
        files::{MemoryFiles, Seen},
        keys, noise,
    },
};

/// The number of files that are edited.
pub const FILES: u8 = 4;
const SOURCE: &str = "/src";
/// More leases than any of these backups takes.
const LEASES_MAX: usize = 100;

pub type Tree = BTreeMap<PathBuf, Seen>;

#[derive(Debug, Clone)]
pub enum Edit {
    Write {
        seed: u64,
        len: usize,
    },
    /// Inserts a few kilobytes.
    Patch {
        seed: u64,
        at: Index,
    },
    /// Overwrites a few bytes in several places.
    Overwrite {
        seed: u64,
    },
    Truncate {
        at: Index,
    },
    /// Gives the file the name of another, or copies it there.
    Move {
        to: u8,
        is_copy: bool,
    },
    Sparse {
        seed: u64,
    },
    Remove,
    /// Adds so many small files that their directory takes several nodes.
    Crowd,
}

/// The end of a lease.
#[derive(Debug, Clone, Copy)]
pub enum Ending {
    Committed,
    /// The process dies after so many uploads.
    Crash {
        puts: usize,
    },
    /// The lease expires after so many uploads, and the process lives on.
    Fenced {
        puts: usize,
    },
    /// The lease expires after the commit object was uploaded.
    CommitRefused,
}

#[derive(Default)]
struct MemoryJournal(Mutex<Vec<StoredPack>>);

impl PackJournal for MemoryJournal {
    fn record_pack(&self, pack: StoredPack) {
        self.0.lock().unwrap().push(pack);
    }
}

pub struct Machine {
    pub cluster: Cluster,
    world: World,
    journal: Arc<MemoryJournal>,
    checkpoint: Option<BackupCheckpoint>,
    has_lost_pack: bool,
}

impl Machine {
    pub fn new(chunker: Chunker) -> Self {
        let mut world = small::world();
        world.context.keys = Arc::new(keys(domain(chunker)));
        let cluster = Cluster::default();
        let journal = Arc::default();
        let mut machine = Self { cluster, world, journal, checkpoint: None, has_lost_pack: false };
        for (file, len) in [(0, 110_000), (1, 40_000), (2, 9_000)] {
            machine.edit(file, &Edit::Write { seed: file.into(), len });
        }
        machine
    }

    pub fn edit(&mut self, file: u8, edit: &Edit) {
        self.checkpoint = None;
        let files = &self.world.files;
        let path_of = |file: u8| format!("{SOURCE}/d{}/f{file}", file / 2);
        let path = path_of(file);
        let exists = files.metadata(path.as_ref()).is_ok();
        let mut old = if exists { files.read(&path) } else { Vec::new() };
        match *edit {
            Edit::Write { seed, len } => files.write(path, noise(seed, len)),
            Edit::Patch { seed, at } => {
                let (head, tail) = old.split_at(at.index(old.len() + 1));
                files.write(path, [head, &noise(100 + seed, 3000), tail].concat());
            }
            Edit::Overwrite { seed } => {
                for byte in old.iter_mut().skip(seed as usize * 1500).step_by(13_000) {
                    *byte ^= 1;
                }
                files.write(path, old);
            }
            Edit::Truncate { at } => files.write(path, &old[..at.index(old.len() + 1)]),
            Edit::Move { to, is_copy } => {
                if exists && !is_copy {
                    files.unlink(path);
                }
                files.write(path_of(to), old);
            }
            Edit::Sparse { seed } => {
                files.write_sparse(path, 200_000, &[(0, noise(seed, 20_000)), (100_000, noise(seed + 1, 20_000))]);
            }
            Edit::Remove if exists => files.unlink(path),
            Edit::Remove => {}
            Edit::Crowd => {
                for number in 0..200 {
                    files.write(format!("{SOURCE}/crowd/{number}"), noise(number, 512));
                }
            }
        }
    }

    /// Backs up under one lease. Returns whether that committed a complete snapshot.
    pub async fn back_up(&mut self, part_bytes: u64, ending: Ending) -> bool {
        if self.checkpoint.is_none() {
            // A new process remembers nothing of the objects that the last one found damaged.
            self.world.context.damaged_objects = Arc::default();
        }
        let world = &self.world;
        let lease = self.cluster.grant(self.world.lease());
        let left = self.journal.0.lock().unwrap().clone();
        let journal = self.journal.clone();
        let job = BackupRun {
            lease: lease.clone(),
            uncommitted_packs: left,
            journal,
            part_bytes_max: part_bytes,
            ..world.job(&[SOURCE])
        };
        let failure = match ending {
            Ending::Crash { puts } => Some((puts, RepoErrorKind::Retry)),
            Ending::Fenced { puts } => Some((puts, RepoErrorKind::Fenced)),
            Ending::Committed | Ending::CommitRefused => None,
        };
        let before = world.objects.puts.load(Ordering::SeqCst);
        *world.objects.fail_put_from.lock().unwrap() =
            failure.map(|(puts, kind)| (before + puts, RepoError::new(kind, "interrupted")));
        match world.go_on(job, &mut self.checkpoint).await {
            Ok(_) if matches!(ending, Ending::CommitRefused) => {}
            Ok(outcome) => {
                assert_eq!(outcome.problems.count, 0, "{:?}", outcome.problems);
                let commit = repo::load_snapshot(&world.context, outcome.commit_facts.object).await.unwrap().commit;
                self.cluster.commit(&lease, &outcome, [commit.nodes, commit.held].concat(), world.files.seen(SOURCE));
                self.checkpoint.take_if(|_| outcome.commit_facts.complete);
                return outcome.commit_facts.complete;
            }
            Err(error) => {
                let is_injected = failure.is_some_and(|(_, kind)| kind == error.kind);
                assert!(
                    is_injected || error.kind == RepoErrorKind::Poisoned && self.has_lost_pack,
                    "{}",
                    error.full_message()
                );
                self.checkpoint.take_if(|_| error.kind != RepoErrorKind::Fenced);
            }
        }
        false
    }

    pub async fn finish(&mut self, part_bytes: u64) {
        for _ in 0..LEASES_MAX {
            if self.back_up(part_bytes, Ending::Committed).await {
                return;
            }
        }
        panic!("the backup does not finish");
    }

    /// The number of chunks that the newest snapshot needs.
    pub fn newest_chunk_count(&self) -> usize {
        let roots = self.cluster.kept.last().unwrap().roots.clone();
        Packs::read(&self.world).mark(&self.world, roots).live.len()
    }

    /// Deletes a pack. The orchestrators notice that only if a commit has put it into the index.
    pub fn lose_pack(&mut self, which: Index) {
        let packs = Packs::read(&self.world);
        let count = packs.chunks_by_pack.len();
        let Some((key, chunks)) = packs.chunks_by_pack.iter().nth(which.index(count.max(1))) else { return };
        for kept in &mut self.cluster.kept {
            let live = packs.mark(&self.world, kept.roots.clone()).live;
            kept.is_damaged |= chunks.iter().any(|id| live.contains(id));
            kept.is_checked = false;
        }
        self.world.objects.remove(&key.to_string());
        self.has_lost_pack = true;
        if !self.cluster.left.contains(&key.name.lease) {
            self.cluster.suspect(key.name);
        }
    }

    /// Forgets all but the newest snapshots, and prunes. Returns the number of deleted packs.
    pub fn prune(&mut self, keep: usize) -> usize {
        let kept = &mut self.cluster.kept;
        kept.drain(..kept.len().saturating_sub(keep));
        for kept in kept.iter_mut() {
            kept.is_checked = false;
        }
        self.checkpoint.take_if(|_| !self.cluster.may_go_on());
        prune::prune(&self.world, &mut self.cluster)
    }

    /// Restores every snapshot that is new, or from whose storage something was deleted since its last restore.
    pub async fn check(&mut self) {
        for (number, kept) in self.cluster.kept.iter().enumerate().filter(|(_, kept)| !kept.is_checked) {
            match self.restore(kept).await {
                Ok(restored) => compare(kept, &restored, number),
                Err(why) => assert!(kept.is_damaged, "snapshot {number} does not restore: {why}"),
            }
        }
        for kept in &mut self.cluster.kept {
            kept.is_checked = true;
        }
    }

    /// Restores on another machine, which has nothing in its cache.
    async fn restore(&self, kept: &Kept) -> Result<Tree, String> {
        let files = Arc::new(MemoryFiles::new());
        let cache = Arc::new(MemoryCache::default());
        let context =
            RepoContext { files: files.clone(), cache, damaged_objects: Arc::default(), ..self.world.context.clone() };
        let job = RestoreRun {
            snapshot: kept.parent.object,
            segments: IndexSegments::of_view(&self.cluster.view()),
            path: None,
            target: "/out".into(),
            options: RestoreOptions::default(),
            memory_bytes: 96 << 20,
            downloads: Some(4),
            cancel: CancellationToken::new(),
        };
        match repo::restore(context, job, Arc::new(RunProgress::default())).await {
            Ok(outcome) if outcome.problems.count == 0 => Ok(files.seen(format!("/out{SOURCE}"))),
            Ok(outcome) => Err(format!("{:?}", outcome.problems)),
            Err(error) => Err(error.full_message()),
        }
    }
}

/// A complete snapshot holds the whole source, and a partial one some of its files.
fn compare(kept: &Kept, restored: &Tree, number: usize) {
    assert!(!kept.complete || restored.keys().eq(kept.source.keys()), "snapshot {number} holds {:?}", restored.keys());
    for (path, seen) in restored.iter().filter(|(_, seen)| seen.kind == FileKind::File) {
        assert!(kept.source.get(path) == Some(seen), "snapshot {number} restores a wrong {}", path.display());
    }
}
