//! The replicated log: the commands that orchestrators commit, and the types in them.
//!
//! Invariant: applying a command reads nothing but the state of the log and the
//! command itself, signed records that it depends on included, so that every
//! replica comes to the same state.

pub mod audit;
pub mod cluster_version;
pub mod ledger;

mod alarm;
mod alert;
mod attest;
mod checks;
mod client;
mod command;
mod copy;
mod copy_damage;
mod custody;
mod floor;
mod index;
mod issue_kind;
mod jobs;
mod lease;
mod prune;
mod recovery;
mod report;
mod retention;
mod rollback;
mod runs;
mod share;
mod snapshot;
mod torn;
mod waiting_disks;

pub use self::{
    alarm::{AlarmMark, LossKind},
    alert::{Alert, AlertChange, Condition, HealthIssue, Severity},
    attest::{Attest, ClientAttest, IncompleteSnapshot},
    checks::{CheckScope, GuestBoot, PassedCheck, ShareRead},
    client::{ClientKeys, Clones, Enrollment, Former, Machine, Presence, Redemption, Separation},
    command::{Applied, Command, Entry, Outcome},
    copy::{
        CopyError, CopyPhase, CopyProgress, CopyRepairs, CopyRequest, CopyRound, CopyScrub, CopyStep, CopySweep,
        DeleteProtection, LocationState,
    },
    copy_damage::{CopyDamage, CopyShortfall, ReturnedBackups, SnapshotRange},
    custody::{Custody, Deposition, KitProof, Ownership, Succession, Tenure},
    floor::{Floor, SeriesSummary},
    index::{NewSegment, Publication, Suspect},
    issue_kind::IssueKind,
    jobs::JobReport,
    lease::{Lease, ParentSnapshot, SharedSegment, SuspectObject, View},
    ledger::LedgerBackup,
    prune::{
        ClientUsage, Measurement, PruneAction, PruneOptions, PruneProgress, PruneReport, PruneStatement, PruneStep,
        PruneTotals, Usage,
    },
    report::{Cause, ClientReport, DETAILS_HPKE_INFO, FailedUpgrade, OrderAnswer, Run},
    retention::{
        ChangeAmount, Comparison, Coverage, Disposition, DispositionAction, DispositionStatement, Excluded, Expiry,
        Extent, FileCounts, Findings, Forgotten, ForgottenBy, Loss, Measure, TreeSize,
    },
    rollback::PolicyLoss,
    runs::{RunKey, RunRecord},
    share::{Offer, Share},
    snapshot::SnapshotRecord,
    torn::{TornFiles, TornPaths},
    waiting_disks::WaitingDisks,
};
