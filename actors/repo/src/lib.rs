//! The data plane: backup (walk, chunk, encrypt, pack, index, upload), restore and verify.
//!
//! Invariant: nothing here knows an orchestrator, a ticket or a connection.
//! Objects go through [`RepoObjects`], everything else of the world through [`RepoContext`].
//! Memory is bounded by the run's budget whatever the size or number of files.
//!
//! # Modules
//!
//! `backup`, `restore`, `verify`, `rewrite`, `ls`, `find` and `diff` are *operations*, and one execution is a *run*.
//! Dependencies run one way. No module imports one on a later floor.
//!
//! ```text
//! keys, objects, relay ◀── context ◀── index, upload_slots ◀── view ◀── diff, find, last_state, ls, verify, excerpt
//! ◀── backup, own_files ◀── restore, rewrite, contains
//! ```
//!
//! - `encrypt` and `decrypt` process chunks, `packs` reads the tables of packs, and `index` maps chunk ids to packs.
//! - `damaged_objects` collects the objects that a run found missing or corrupt.
//! - `spool` keeps what a run has downloaded, `window` chooses the number of transfers in both directions, and
//!   `objects/uplink` and `upload_slots` fit uploads to a slow link.
//! - `view` presents a snapshot as a read-only file system. In it, `frontier` and `tree_packs` read directories ahead,
//!   and `downloads` plans file data by pack. `merged` joins the layers of a state. `sizes` measures directories.
//! - `last_state` assigns each path of a lost machine, or of a folder that several jobs hold, to one snapshot.
//! - `own_files` filters a snapshot for a local user, or for the folders that root has granted to a household's page
//!   (`client::folder_grant`).
//! - `data_dirs` recognises the directories of Nuthatch's own roles by their contents, so that their keys are neither
//!   backed up nor replaced.
//! - `rewrite` finds the removed paths and their other names, and rebuilds the nodes above them.
//!   `client::backup::rewrite` commits each result as an import in its original's series.
//!
//! ## Inside `backup`
//!
//! - `sources` has the paths and streams to read, `rules` the exclusion rules, and `parents` the earlier snapshots that
//!   a backup builds on.
//! - `scan` is the directory walk. Only its `scanner` has the control flow, and each other folder has one part of its
//!   state. `scanner/unreadable` keeps the previous version of an entry that cannot be read, and `prefetch` runs ahead
//!   on a slow file system.
//! - `pipeline` has the actors that read, encrypt, write and upload. `assembly` builds packs, trees and index segments,
//!   and `resume` keeps checkpoints and uncommitted packs.
//! - `import` feeds another program's entries into a backup, `fs_snapshot` redirects a backup's reads into file system
//!   snapshots, `shortfall` accounts for the data that it has not read, and `torn_paths` for what it has stored torn.
//!   `online_copies` has the host copy running databases and guests.
//!
//! ## Inside `restore`
//!
//! - `plan` selects entries and cuts them into batches, `survey` inspects the target, and `write` writes and resumes
//!   files.
//! - `target` reaches the target's entries safely, `attributes` maps owners, and `outcome` counts what the target
//!   cannot store.
//! - `delete` removes the files that a snapshot lacks, and `superseded` those that a recovery took from older
//!   snapshots.
//! - `device` writes an image to a block device.

mod backup;
mod buffers;
mod chunker;
mod contains;
mod context;
mod damaged_objects;
mod data_dirs;
mod decrypt;
mod diff;
mod encrypt;
mod error;
mod excerpt;
mod find;
mod index;
mod keys;
mod last_state;
mod ls;
mod objects;
mod own_files;
pub mod packs;
mod paths;
mod problems;
mod progress;
mod randomness;
mod recheck;
mod region;
mod relay;
mod restore;
mod rewrite;
mod sizes;
mod spelling;
pub mod spool;
mod sqlite_names;
mod upload_slots;
mod verify;
pub mod view;
mod wildcard;
mod window;

pub use backup::{
    BackupCheckpoint, BackupOutcome, BackupRules, BackupRun, BackupStream, DefaultExclusions, DryRunEntry,
    DryRunListener, DryRunOutcome, EntrySource, FsSnapshotFiles, FsSnapshotPlan, ImportEntry, ImportKind,
    ImportMetadata, ImportOrigin, NoPackJournal, PackJournal, ProtectedDirs, SET_ASIDE_SUFFIX, SkeletonShape,
    StoredPack, SuspendedSizeEstimate, UnreadDataCounts, add_guests, backup, begin_online_copies, dry_run,
    estimate_size, from_kopia_pattern, is_unnamed_snapshot, measure_size,
};
pub use chunker::ChunkCutter;
pub use contains::{PathSearch, search_path};
pub use context::RepoContext;
pub use damaged_objects::DamagedObjects;
pub use data_dirs::DataDir as RoleDirectory;
pub use decrypt::ChunkDecryptor;
pub use diff::{
    AddedData, AddedPath, ChangeKind, DiffSummary, MoveEnd, MoveFinder, Moves, PathChange, compare_snapshots,
    find_added_data,
};
pub use encrypt::ChunkEncryptor;
pub use error::{RepoError, RepoErrorKind};
pub use excerpt::{ExcerptRun, excerpt};
pub use find::{FoundPath, NamePattern, PathVersion, SnapshotSearch, SnapshotSet};
pub use index::{ChunkIndex, FallbackIndex, IndexSegments, ListedPack};
pub use keys::{AuthorKeys, RepoKeys};
pub use last_state::{LastState, SnapshotLayer, is_stream, journal_paths_of, sources};
pub use ls::{MeasuredVisitor, ls_with_sizes};
pub use objects::{
    ExpectedObject, RepoObjects, probe_lost_objects,
    uplink::{MeteredUpload, UploadMeter},
};
pub use own_files::{GRANTED_EXCERPT_PATH, LocalUser, encrypted_chunks};
pub use paths::{drive_directory, resolve_parents, with_drive_directory};
pub use patterns::{Misspelling, escape_pattern};
pub use problems::{FileProblems, PathProblem, TornProblems};
pub use progress::{FileAccess, ProgressCounter, RunProgress};
pub use region::PathRegion;
pub use relay::AgentRelay;
pub use restore::{
    AffectedEntries, CloudOnlyItems, ContinuedRestore, DataDirGuard, DeletionOutcome, DeletionPlan, DeviceRestore,
    DiskNeed, HardLinks, LinkRelation, OlderEntries, OverwritePolicy, PASSWD_PATH, RestoreAction, RestoreListener,
    RestoreOptions, RestoreOutcome, RestoreRun, RestoreSelection, SkippedAttributes, SpaceNeeds, SpacePrecision,
    StaleJournal, SupersededEntry, TargetLimitations, WithdrawalOutcome, damaged_copy_path, is_device_path,
    open_trusted_directory, plan_deletion, restore, restore_size, restore_with_total, withdraw_superseded,
};
pub use rewrite::{OtherName, OtherNameSearch, ReplacementSnapshot, SnapshotRemoval, SnapshotRewriter};
pub use sizes::{DirectorySize, DirectorySizer, LargestItems};
pub use spelling::{all_forms, on_disk_spelling, starts_with_ignoring_case};
pub use tokio_util::sync::CancellationToken;
pub use verify::{DamageImpact, ReadData, ReportedDamage, VerifyReport, VerifyRun, verify};
pub use view::{
    DirectoryPage, SnapshotView,
    chunk_cache::ChunkCache,
    file::SnapshotFileReader,
    prefetch::PrefetchingWalk,
    snapshot::{Snapshot, load_snapshot, load_snapshots},
    spelling::stored_spelling,
    trees::{DirectoryStream, MergedNodes, TreeReader},
    walk::{SnapshotWalk, WalkEvent},
};
pub use wildcard::{SourceWildcard, WildcardExpansion};
pub use window::WorkMeter;
