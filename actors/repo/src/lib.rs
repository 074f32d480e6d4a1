//! The data plane: backup (walk, chunk, encrypt, pack, index, upload), restore and verify.
//!
//! Invariant: nothing here knows an orchestrator, a ticket or a connection.
//! Objects go through [`Objects`], everything else of the world through [`Context`].
//! Memory is bounded by the run's budget whatever the size or number of files.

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
mod recheck;
mod region;
mod relay;
mod restore;
mod rewrite;
mod sizes;
mod spelling;
pub mod spool;
mod sqlite_names;
mod verify;
pub mod view;
mod wildcard;
mod window;

pub use backup::{
    BackupJob, BuiltIn, Checkpoint, DryRunEntry, DryRunListener, DryRunOutcome, EntrySource, ImportEntry, ImportKind,
    ImportMetadata, ImportOrigin, Journal, NoJournal, Outcome, PausedCount, ProtectedDirs, Rules, Shortfall, Skeleton,
    SnapshotFiles, SnapshotPlan, StoredPack, Stream, backup, count, dry_run, from_kopia_pattern, is_unnamed_snapshot,
};
pub use chunker::Cutter;
pub use contains::{PathSearch, search_path};
pub use context::Context;
pub use damaged_objects::DamagedObjects;
pub use decrypt::ChunkDecryptor;
pub use diff::{Addition, Additions, Change, DiffJob, DiffSummary, Difference, additions, compare, diff};
pub use encrypt::ChunkEncryptor;
pub use error::{Kind, RepoError};
pub use excerpt::{ExcerptJob, excerpt};
pub use find::{FoundPath, NamePattern, Search, SnapshotSet, Version};
pub use index::{FallbackIndex, Index, ListedPack, Segments};
pub use keys::{Author, Keys};
pub use last_state::{LastState, Layer, is_stream, journals, sources};
pub use ls::{ListJob, MeasuredVisitor, ls, ls_measured};
pub use objects::{
    ExpectedObject, Objects, not_found,
    uplink::{Transfer, UploadMeter},
};
pub use own_files::{GRANTED_EXCERPT_PATH, LocalUser, encrypted_chunks};
pub use paths::{drive_directory, resolve_parents, with_drive_directory};
pub use patterns::{Misspelling, escape_pattern};
pub use problems::{Problem, Problems};
pub use progress::{Access, Progress, Tally};
pub use region::Region;
pub use relay::Relay;
pub use restore::{
    ACCOUNTS, Affected, CloudOnlyItems, Continuation, DataDirGuard, DeletionOutcome, DeletionPlan, DeviceRestore,
    HardLinks, Left, Limitations, LinkRelation, Listing, OlderEntries, Overwrite, RestoreAction, RestoreJob,
    RestoreOptions, RestoreOutcome, Selection, StaleJournal, Superseded, Withdrawal, is_device_path, plan_deletion,
    restore, restore_size, restore_with_total, withdraw,
};
pub use rewrite::{OtherName, OtherNameSearch, Removal, Replacement, Rewriter};
pub use sizes::{Largest, Size, Sizes};
pub use spelling::{on_disk_spelling, starts_with_ignoring_case};
pub use tokio_util::sync::CancellationToken;
pub use verify::{Cost, Damage, ReadData, VerifyJob, VerifyReport, verify};
pub use view::{
    Page, View,
    chunk_cache::ChunkCache,
    file::FileReader,
    prefetch::PrefetchingWalk,
    snapshot::{Snapshot, show, show_all},
    spelling::stored_spelling,
    trees::{DirectoryStream, TreeReader},
    walk::{Event, Walk},
};
pub use wildcard::{Expansion, Wildcard};
