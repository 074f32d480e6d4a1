//! The manifest of a snapshot: its metadata and its root directory.
//!
//! It is encrypted under the client's own secret and bound to the lease. It refers to the root's nodes by their
//! positions in the commit, where orchestrators can see them.

use std::convert::Infallible;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{
        self, DecodeError,
        blob::Blob,
        extensions::{Extensible, Extensions},
    },
    crypto::siv,
    format::{
        chunk::PayloadCodec,
        guest::DiskDoubt,
        keys,
        node::{ChunkPositions, NodeNeeds, PositionedRef, ReferenceResolver},
        platform::NotStoredCounts,
        reading::Reading,
        tree::{Directory, Entry, EntryContent},
    },
    ids::{ChunkId, LeaseId, SnapshotId},
    limits,
    time::UnixMillis,
};

const WHAT: &str = "manifest";
/// The snapshot that a rewritten one replaces. The removed paths are not recorded, because a name can be a secret too.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewriteOriginal {
    /// Its id.
    pub id: SnapshotId,
    /// Whether its files were backed up by another program, however often it has been rewritten since.
    pub is_foreign: bool,
}

/// The files that changes of the policy have taken out of a series since its first backup. The totals only grow, so
/// any two snapshots show what was excluded between them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExcludedFiles {
    /// Their number.
    pub files: u64,
    /// Their total length.
    pub bytes: u64,
}

impl ExcludedFiles {
    /// The part that was added after an `earlier` total.
    pub fn since(self, earlier: Self) -> Self {
        Self { files: self.files.saturating_sub(earlier.files), bytes: self.bytes.saturating_sub(earlier.bytes) }
    }
}

/// A snapshot's metadata and root directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Extensible)]
#[extensible(stored)]
pub struct Manifest {
    /// The machine.
    pub host: String,
    /// The absolute source paths.
    pub paths: Vec<Blob>,
    /// The start of the backup, by the client's clock.
    pub started: UnixMillis,
    /// The end of the backup.
    pub finished: UnixMillis,
    /// A free-form description.
    pub description: String,
    /// Labels for users and policies.
    pub tags: Vec<String>,
    /// The exclude patterns and command-line options, for display.
    pub excludes: Vec<String>,
    /// The program and version that wrote it.
    pub program: String,
    /// The backup's statistics.
    pub stats: BackupStats,
    /// The paths of the file systems that entries refer to by index. An empty path marks an unused index.
    pub volumes: Vec<Blob>,
    /// The names of the users that own entries.
    pub users: Vec<Owner>,
    /// The names of the groups.
    pub groups: Vec<Owner>,
    /// The paths that could not be read. The list may be truncated.
    pub problems: Vec<PathProblem>,
    /// The root directory, `/`. It has no name.
    #[serde(skip)]
    pub root: Entry,
    /// The way in which its files were read. `None` if the backup did not try to take file system snapshots.
    #[tag(18)]
    pub readings: Option<Vec<Reading>>,
    /// The code of the system on which the backup ran, and its counts. A backup on Linux records neither.
    #[tag(20)]
    pub origin: Option<(u8, NotStoredCounts)>,
    /// The number of kept cloud-only files, if the directories count their cloud-only entries.
    #[tag(30)]
    pub cloud_kept: Option<u64>,
    /// The cluster time at which the backup's lease was granted. Old snapshots do not record it.
    #[tag(60)]
    pub lease_granted_at: Option<UnixMillis>,
    /// The files that changes of the policy have taken out of the series.
    #[tag(64)]
    pub excluded_files: ExcludedFiles,
    /// The snapshot that this one claims to replace, if it was rewritten.
    #[tag(66)]
    pub original: Option<RewriteOriginal>,
    /// The latest doubts about the guests' disks in earlier snapshots of the series.
    #[tag(140)]
    pub disk_doubts: Vec<DiskDoubt>,
    /// The other extensions.
    pub more: Extensions,
}

/// A user or group of the machine.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Owner {
    /// The uid or gid.
    pub id: u32,
    /// The name.
    pub name: Blob,
}

/// An error that affected one path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathProblem {
    /// Its path, for people: bytes that are not UTF-8 are replaced.
    pub path: String,
    /// The error message.
    pub reason: String,
}

/// The statistics of a backup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupStats {
    /// Regular files.
    pub files: u64,
    /// Of them: taken over from the parent snapshot without being opened.
    pub files_unchanged: u64,
    /// Directories.
    pub directories: u64,
    /// Symbolic links, pipes, sockets and devices.
    pub others: u64,
    /// Length of all files, hard links counted once.
    pub bytes_source: u64,
    /// Bytes that were read from files.
    pub bytes_read: u64,
    /// Chunks that were not stored before, of files and of trees.
    pub chunks_new: u64,
    /// Their plaintext.
    pub bytes_new: u64,
    /// Bytes of packs and index segments that were written.
    pub bytes_stored: u64,
    /// Packs that were written.
    pub packs: u64,
    /// Files that could not be read, or changed while they were.
    pub problems: u64,
    /// Excluded entries, not counting the contents of excluded directories.
    pub excluded: u64,
    /// Entries that disappeared between listing and reading.
    pub vanished: u64,
}

/// The exclusion rules of a backup, in a form that a program can apply again. This is a skippable extension of the
/// manifest. If it is present, the snapshot's directories also record their [`Omissions`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exclusions {
    /// The rules of the command line.
    pub rules: ExclusionRules,
    /// The policy's rules at and below some absolute paths, parents first.
    pub path_rules: Vec<(Blob, ExclusionRules)>,
    /// Sources that were reached through a symbolic link, each with the path of the link.
    pub aliases: Vec<(Blob, Blob)>,
}

impl Exclusions {
    /// The tag among the extensions of a manifest.
    pub const TAG: u32 = 16;
}

/// One set of exclusion rules.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExclusionRules {
    /// Gitignore patterns.
    pub patterns: Vec<String>,
    /// Further patterns, which ignore letter case.
    pub caseless_patterns: Vec<String>,
    /// The patterns that take precedence over ignore files.
    pub overriding: Vec<String>,
    /// Whether other file systems were excluded.
    pub one_file_system: bool,
    /// Whether directories with a cache tag were excluded.
    pub caches: bool,
    /// The names of marker files.
    pub if_present: Vec<Blob>,
    /// Whether ignore files were disabled.
    pub no_ignore_files: bool,
    /// The names of further ignore files.
    pub ignore_file_names: Vec<Blob>,
    /// The size limit for files, in bytes.
    pub largest_file: Option<u64>,
}

/// The names that a directory had and that its entry in a snapshot lacks, because they were excluded or could not be
/// read. This is a skippable extension of the directory's entry, and is absent if nothing was omitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Omissions {
    /// The digests of the names that the backup omitted.
    Names(Vec<[u8; 8]>),
    /// Any name may be missing: the directory was not listed, or too many names were omitted.
    Unknown,
}

impl Omissions {
    /// The tag among the extensions of an entry.
    pub const TAG: u32 = 8;
    /// The most digests of one directory. They take half of the space for an entry's extensions.
    pub const NAMES_MAX: usize = 4096;

    /// The digest of a name. Digests have a fixed size, and keep excluded names out of the snapshot.
    pub fn digest(name: &[u8]) -> [u8; 8] {
        let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(name).as_bytes();
        [a, b, c, d, e, f, g, h]
    }
}

impl Manifest {
    /// Its bytes, and the nodes of its root, which the commit names.
    pub fn encode(&self) -> (Vec<u8>, Vec<ChunkId>) {
        let mut positions = ChunkPositions::default();
        let mut position = |reference, is_node| Ok::<_, Infallible>(positions.positioned(reference, is_node));
        let Ok(root) = self.root.clone().map(&mut position);
        (codec::encode(&(self, root)), positions.finish().nodes)
    }

    /// Decodes a manifest, given the nodes that its commit lists.
    pub fn decode(bytes: &[u8], nodes: &[ChunkId]) -> Result<Self, DecodeError> {
        let (manifest, root): (Self, Entry<PositionedRef>) = codec::decode(WHAT, bytes)?;
        let needs = NodeNeeds { nodes: nodes.to_vec(), chunks: Vec::new() };
        let mut finder = ReferenceResolver::new(&needs);
        let root = root.map(&mut |stored, is_node| finder.resolve(stored, is_node))?;
        finder.finish()?;
        root.check()?;
        manifest.more.check_critical(WHAT, &[])?;
        let is_sane = manifest.volumes.len() <= limits::VOLUMES_MAX
            && [&manifest.users, &manifest.groups].iter().all(|owners| owners.len() <= limits::OWNERS_MAX)
            && matches!(root.what, EntryContent::Directory { .. });
        if is_sane {
            Ok(Self { root, ..manifest })
        } else {
            Err(DecodeError::Malformed {
                what: WHAT,
                reason: "its root is not a directory, or it lists too many volumes or owners".into(),
            })
        }
    }

    /// The nodes of the root directory.
    pub fn root_directory(&self) -> Directory {
        if let EntryContent::Directory { content } = &self.root.what { content.clone() } else { Directory::new() }
    }
}

/// Encrypts an encoded manifest and binds it to the lease.
pub fn encrypt(client_secret: &[u8; 32], lease: &LeaseId, (codec, data): (PayloadCodec, &[u8])) -> Vec<u8> {
    let payload = [&[codec as u8], data].concat();
    siv::seal(&keys::manifest_key(client_secret), &codec::encode(lease), &payload)
}

/// Decrypts the manifest of a lease's commit, and returns its codec and data.
pub fn decrypt(
    client_secret: &[u8; 32],
    lease: &LeaseId,
    sealed: &[u8],
) -> Result<(PayloadCodec, Vec<u8>), DecodeError> {
    let mut payload = siv::open(WHAT, &keys::manifest_key(client_secret), &codec::encode(lease), sealed)?;
    let codec = PayloadCodec::of(WHAT, payload.first().copied())?;
    payload.drain(..1);
    Ok((codec, payload))
}
