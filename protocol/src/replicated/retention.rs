//! Dispositions of snapshots: pinned, forgotten and purged.
//!
//! Invariant: a snapshot's commit object is never removed, so the client's signed chain and its key rings stay complete.
//! Its record stays until weeks after it was purged.

use serde::{Deserialize, Serialize};

use crate::{
    codec::{
        self, DecodeError,
        extensions::{Extensible, Extensions},
    },
    crypto::sign::{self, Signed, Signer},
    ids::{ClientId, ClusterId, LeaseId, RepositoryId, SnapshotId},
    job::JobId,
    limits,
    time::UnixMillis,
};

/// The disposition of a snapshot. An ordinary snapshot has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Disposition {
    /// It cannot be forgotten, and it never expires.
    Pinned,
    /// It is hidden.
    Forgotten(Forgotten),
}

impl Disposition {
    /// The details, if the snapshot is forgotten.
    pub fn forgotten(&self) -> Option<&Forgotten> {
        match self {
            Self::Pinned => None,
            Self::Forgotten(forgotten) => Some(forgotten),
        }
    }

    /// Whether the snapshot's data may be deleted.
    pub fn is_purged(&self) -> bool {
        self.forgotten().is_some_and(|forgotten| forgotten.purged.is_some())
    }
}

/// The details of a forgotten snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forgotten {
    /// The decided time at which it was forgotten, or purged if it has been.
    pub at: UnixMillis,
    /// What authorized forgetting it.
    pub by: ForgottenBy,
    /// The log position of the purge. Only a takeover by a copy that still has its data lists it again.
    pub purged: Option<LeaseId>,
}

impl Forgotten {
    /// The time from which a prune may purge it.
    pub fn grace_ends(&self) -> UnixMillis {
        if self.by == ForgottenBy::AdminNow { self.at } else { self.at.plus_secs(limits::GRACE_SECS) }
    }
}

/// What authorized forgetting a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ForgottenBy {
    /// The retention policy, as it was after the amendment with this entry number.
    Policy(u64),
    /// An admin.
    Admin,
    /// An admin who waived the grace period.
    AdminNow,
    /// The owner of the machine.
    Owner,
    /// A prune record that was found when the cluster was rebuilt.
    Rebuild,
}

/// A change that a person makes to the dispositions of snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DispositionAction {
    /// Hide them, and purge them after the grace period.
    Forget,
    /// Hide them, and let the next prune purge them.
    ForgetNow,
    /// Bring forgotten ones back, pinned.
    Undelete,
    /// Pin them.
    Pin,
    /// Remove their pins.
    Unpin,
}

/// A person's signed instruction about snapshots of one client (`sign::DISPOSITIONS`).
#[derive(Debug, Clone, PartialEq, Eq, Extensible)]
#[extensible(stored)]
pub struct DispositionStatement {
    /// The cluster that it is meant for.
    pub cluster: ClusterId,
    /// The ledger's incarnation, so that it cannot be replayed after a rebuild.
    pub incarnation: u32,
    /// The client whose snapshots these are.
    pub client: ClientId,
    /// One more than the number of statements about this client, so that it cannot be replayed after an undelete.
    pub number: u64,
    /// The change.
    pub action: DispositionAction,
    /// The snapshots.
    #[serde(deserialize_with = "codec::at_most::<{ limits::MARKS_AT_ONCE }, _, _>")]
    pub snapshots: Vec<SnapshotId>,
    /// The replacements of the first `snapshots`, if it declares any.
    #[tag(1, if_malformed = Some(Vec::new()))]
    pub successors: Option<Vec<SnapshotId>>,
    /// The signer's time, if it gives up all backups of the client, including those that are not listed.
    #[tag(2)]
    pub gives_up_all_at: Option<UnixMillis>,
    /// Whether an undelete also brings back purged snapshots, because a copy still has their data.
    #[tag(3)]
    pub undoes_purges: bool,
    /// The same as `gives_up_all_at`, for one job. `None` is `main`.
    #[tag(4)]
    pub gives_up_job: Option<(UnixMillis, Option<JobId>)>,
    /// The other extensions.
    pub more: Extensions,
}

impl DispositionStatement {
    const WHAT: &str = "statement about snapshots";
    /// The originals with the snapshots that take their places.
    pub fn replacements(&self) -> Vec<(SnapshotId, SnapshotId)> {
        self.snapshots.iter().copied().zip(self.successors.iter().flatten().copied()).collect()
    }

    /// Makes it a statement that forgets these originals, and gives their places to their replacements.
    pub fn set_replacements(&mut self, pairs: &[(SnapshotId, SnapshotId)]) {
        let (originals, replacements): (Vec<SnapshotId>, Vec<SnapshotId>) = pairs.iter().copied().unzip();
        self.action = DispositionAction::Forget;
        self.snapshots = originals;
        self.successors = Some(replacements);
    }

    /// The signer's time, if the statement belongs to a command that gave up all backups of this job or of its client.
    pub fn gives_up_job_at(&self, job: Option<JobId>) -> Option<UnixMillis> {
        self.gives_up_job.filter(|(_, named)| *named == job).map(|(at, _)| at).or(self.gives_up_all_at)
    }

    /// Signs it.
    pub fn sign(&self, person: &Signer) -> Signed {
        Signed::new(person, sign::DISPOSITIONS, codec::encode(self))
    }

    /// Checks the signature and decodes it. The caller checks the author's role.
    pub fn verify(signed: &Signed) -> Result<Self, DecodeError> {
        let statement: Self = signed.verify_and_decode(Self::WHAT, sign::DISPOSITIONS)?;
        statement.more.check_critical(Self::WHAT, &[1, 3]).map(|()| statement)
    }
}

/// The result of applying the retention policy to one client's snapshots in one repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    /// The client.
    pub client: ClientId,
    /// The repository.
    pub repository: RepositoryId,
    /// The entry number of the last policy amendment that the proposer knew. An outdated one is refused.
    pub policy: u64,
    /// Sequence numbers of snapshots that the policy no longer keeps.
    #[serde(deserialize_with = "codec::at_most::<{ limits::MARKS_AT_ONCE }, _, _>")]
    pub expire: Vec<u64>,
    /// Sequence numbers of expired snapshots that it keeps again.
    #[serde(deserialize_with = "codec::at_most::<{ limits::MARKS_AT_ONCE }, _, _>")]
    pub restore: Vec<u64>,
}

/// The size and the coverage of a complete snapshot, from which retention derives its holds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// The size, as an orchestrator measured it.
    pub size: TreeSize,
    /// The coverage, as the client signed it.
    pub coverage: Coverage,
}

/// The size of a snapshot. A chunk counts once for each tree node that refers to it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeSize {
    /// The number of chunks, including tree nodes.
    pub chunks: u64,
    /// Their stored length.
    pub bytes: u64,
}

impl TreeSize {
    /// The difference by each measure, which is at least zero.
    pub fn minus(self, other: Self) -> Self {
        Self { chunks: self.chunks.saturating_sub(other.chunks), bytes: self.bytes.saturating_sub(other.bytes) }
    }

    /// The sum by each measure.
    pub fn plus(self, other: Self) -> Self {
        Self { chunks: self.chunks.saturating_add(other.chunks), bytes: self.bytes.saturating_add(other.bytes) }
    }

    /// The smaller value by each measure.
    pub fn at_most(self, other: Self) -> Self {
        Self { chunks: self.chunks.min(other.chunks), bytes: self.bytes.min(other.bytes) }
    }
}

/// The data of earlier snapshots of its series that a snapshot lacks, as an orchestrator measured it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Comparison {
    /// The generation of the domain when it was measured.
    pub generation: u32,
    /// The first is about its predecessor. There are none if it has no predecessor that can be read.
    #[serde(deserialize_with = "codec::at_most::<{ limits::COMPARED_SNAPSHOTS_MAX }, _, _>")]
    pub losses: Vec<Loss>,
}

impl Comparison {
    /// The lowest reserved value of `Loss::base`.
    const RETURN_BASE: u64 = u64::MAX - 2;
    /// The most losses that have a reserved base.
    pub const RESERVED_LOSSES_MAX: usize = 3;

    /// The losses against earlier snapshots, the predecessor first. It leaves out the entries with a reserved
    /// base.
    pub fn snapshot_losses(&self) -> &[Loss] {
        let count = self.losses.iter().take_while(|loss| loss.base < Self::RETURN_BASE).count();
        &self.losses[..count]
    }

    /// The sequence number of the last good snapshot before an alarm, if this one has its data again.
    pub fn returns_to(&self) -> Option<u64> {
        self.losses.iter().find(|loss| loss.base == Self::RETURN_BASE).map(|loss| loss.size.chunks)
    }

    /// Records the value of [`Self::returns_to`], after the other losses.
    pub fn add_return(&mut self, sequence: u64) {
        self.losses.push(Loss { base: Self::RETURN_BASE, size: TreeSize { chunks: sequence, bytes: 0 } });
    }

    /// The recorded amount of a measure, which is zero unless it was notable.
    pub fn amount(&self, measure: Measure) -> ChangeAmount {
        let loss = self.losses.iter().find(|loss| loss.base == measure.reserved_base());
        loss.map_or_else(ChangeAmount::default, |loss| ChangeAmount {
            seen: loss.size.chunks,
            unusual: loss.size.bytes,
        })
    }

    /// Records an amount after the other losses, under a sequence number that no snapshot has. Releases that do not
    /// know the measure thus keep the same ledger, and ignore it.
    pub fn add_amount(&mut self, measure: Measure, amount: ChangeAmount) {
        self.losses.push(Loss {
            base: measure.reserved_base(),
            size: TreeSize { chunks: amount.seen, bytes: amount.unusual },
        });
    }
}

/// A way to count the changes to a part of a series, however small that part is beside the rest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Measure {
    /// The new or changed files that look encrypted, as the client has counted them.
    EncryptedFiles,
    /// The chunks of the directories whose data was all replaced, as an orchestrator has measured them.
    WipedChunks,
}

impl Measure {
    /// Every measure.
    pub const ALL: [Self; 2] = [Self::EncryptedFiles, Self::WipedChunks];

    /// The reserved value of `Loss::base` that marks an amount of this measure. No snapshot has such a sequence number.
    fn reserved_base(self) -> u64 {
        match self {
            Self::EncryptedFiles => u64::MAX,
            Self::WipedChunks => u64::MAX - 1,
        }
    }
}

/// The change of one backup by a [`Measure`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ChangeAmount {
    /// The whole change, which shows later backups what is usual.
    pub seen: u64,
    /// The part that has replaced earlier data, if that was unusual for the series. Otherwise zero.
    pub unusual: u64,
}

/// The files of a backup, as the client has counted them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileCounts {
    /// All regular files.
    pub all: u64,
    /// Those that begin with new data which looks random, and that have no known compressed format.
    pub encrypted: u64,
}

/// The file data of one earlier snapshot that a snapshot lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    /// The sequence number of the earlier snapshot.
    pub base: u64,
    /// The amount, without tree nodes.
    pub size: TreeSize,
}

/// The part of its predecessor that a backup lacks because the signed policy has come to exclude it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excluded {
    /// The sequence number of the predecessor.
    pub base: u64,
    /// The number of the policy revision that excludes it.
    pub revision: u64,
    /// The file chunks.
    pub data: TreeSize,
    /// The tree nodes, which also hold the smallest files.
    pub nodes: TreeSize,
    /// The mount points, as digests of the predecessor's `Coverage`.
    #[serde(deserialize_with = "codec::at_most::<{ limits::COVERAGE_MAX }, _, _>")]
    pub mounts: Vec<u64>,
}

impl Excluded {
    /// The part of a predecessor of this size that remains after the excluded data and nodes are subtracted.
    pub fn remainder_of(&self, size: TreeSize) -> TreeSize {
        size.minus(self.data).minus(self.nodes)
    }
}

/// The facts that an orchestrator establishes when it measures a snapshot. Nothing changes them later.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The part of the client's statement that the signed policies and the measured loss bear out.
    pub excluded: Option<Excluded>,
    /// Whether its files look encrypted, or it lacks most of the data of a snapshot that is held for that reason.
    pub looks_attacked: bool,
}

/// The disks that a backup has read or missed. Each path is given as a keyed digest, which reveals no name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The mount points that were backed up.
    #[serde(deserialize_with = "codec::at_most::<{ limits::COVERAGE_MAX }, _, _>")]
    pub mounted: Vec<u64>,
    /// The sources and mount points that are missing or unreadable, or are empty although they had files before.
    #[serde(deserialize_with = "codec::at_most::<{ limits::COVERAGE_MAX }, _, _>")]
    pub emptied: Vec<u64>,
}

impl Coverage {
    /// A reserved digest in `mounted`. The first backup of a series that has it says that only the corrected default
    /// exclusions make it smaller than its predecessor. All later backups have it too, so that it is never missed.
    pub const CORRECTED_DEFAULTS: u64 = 0;
}
