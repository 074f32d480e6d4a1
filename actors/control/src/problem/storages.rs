//! The problems of a storage, and those that its primary shares with its copies.

use std::fmt;

use protocol::{
    record::Storage,
    replicated::{HealthIssue, IssueKind, Severity},
    time::UnixMillis,
    wire::StorageSpace,
};

use super::Problem;
use crate::{
    advice::{Cure, check_storage, free_space, sentences::Outage},
    cluster_health::space::forecast,
    damage::Rescue,
    quota::size,
};

/// A storage's primary or one of its copies. It displays as the subject of a sentence, without the article.
#[derive(Debug, Clone, Copy)]
pub enum Subject<'a> {
    /// The primary of the storage with this name.
    Primary(&'a str),
    /// The copy with this name, which no other location in the cluster has.
    Copy(&'a str),
}

impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Primary(name) => write!(f, "storage {name}"),
            Self::Copy(name) => write!(f, "copy {name}"),
        }
    }
}

impl Subject<'_> {
    fn after_expiry(self) -> &'static str {
        match self {
            Self::Primary(_) => "Backups and restores fail after that.",
            Self::Copy(_) => "The copy cannot be used after that.",
        }
    }
}

pub fn none() -> HealthIssue {
    Problem::new("The cluster has no storage for backups.")
        .step(format!("Add one with {}.", Cure::AddStorage))
        .issue(IssueKind::NoStorage)
}

/// No orchestrator reaches a storage.
pub fn unreachable(storage: &str, outage: Outage, error: &str, is_built_in: bool) -> HealthIssue {
    let adopt = format!("If its credential has changed, run {}.", Cure::AdoptStorage(storage, None));
    let waits = Problem::new(format!("The storage {storage} cannot be reached, so backups wait."));
    let is_missing = |headline: String, step: &str| {
        Problem::new(headline)
            .cause("Backups wait until it is back.")
            .explain(format!("Reason: {}.", error.trim_end_matches('.')))
            .step(step)
    };
    let problem = match outage {
        Outage::Empty if is_built_in => is_missing(
            format!("The disk of the storage {storage} is not mounted, or has lost its data."),
            "Check that the disk is mounted.",
        ),
        Outage::Empty => is_missing(
            format!("The data of the storage {storage} is missing."),
            "Check that its disk is mounted, or that its bucket is right.",
        ),
        Outage::DiskFailed => is_missing(
            format!("The disk of the storage {storage} is unplugged or failing."),
            "Check that the disk is connected, and mount it again.",
        ),
        Outage::Foreign => waits.error(error).step("Check that the right disk or bucket is at its address."),
        Outage::Refused => waits.error(error).step(adopt),
        Outage::Silent | Outage::Unconnected | Outage::Other => waits.error(error).step(check_storage(storage, None)),
    };
    problem.issue(IssueKind::StorageUnreachable)
}

/// Rewords the issue of an `unreachable` storage, once the server's own machine has found its directory missing.
pub fn not_mounted(unreachable: &HealthIssue, directory: &str) -> HealthIssue {
    let original = Problem::from(unreachable);
    Problem::new("The backup disk is not mounted.")
        .cause(format!("Backups wait until {directory} is back."))
        .explain(if original.explanation.is_empty() { original.cause } else { original.explanation })
        .step("Mount the disk.")
        .otherwise(original.alternatives)
        .issue(IssueKind::StorageUnreachable)
}

/// Adds to the issue of an `unreachable` storage the advice to promote a copy, which was last brought up to date at
/// `as_of`.
pub fn with_promotion(unreachable: &HealthIssue, copy: &str, as_of: &str, is_incomplete: bool) -> HealthIssue {
    let omission =
        if is_incomplete { "The copy also lacks data of earlier ones, which that command names." } else { "" };
    Problem::from(unreachable)
        .otherwise(format!(
            "If it stays down, {} makes the copy {copy:?} the primary, so that backups continue there. Snapshots made \
             after {as_of} then cannot be restored until the old primary returns.",
            Cure::PromoteCopy(copy)
        ))
        .otherwise(omission)
        .issue(IssueKind::StorageUnreachable)
}

pub fn partly_unreachable(storage: &str, orchestrators: &str, error: &str) -> HealthIssue {
    Problem::new(format!("The storage {storage} is unreachable from {orchestrators}."))
        .error(error)
        .explain("Other orchestrators reach it.")
        .step(format!("Check the network of {orchestrators}."))
        .issue(IssueKind::Network)
}

pub fn full(storage: &str) -> HealthIssue {
    Problem::new(format!("The storage {storage} is full and accepts no backups."))
        .step(free_space(storage))
        .issue(IssueKind::StorageFull)
}

/// A location is short of space but still accepts uploads. `ample` is a capacity that would end that.
pub fn short_of_space(subject: Subject<'_>, space: &StorageSpace, is_used_up: bool, ample: u64) -> HealthIssue {
    let capacity = size(space.capacity);
    let (kind, problem) = if is_used_up {
        (IssueKind::StorageFull, Problem::new(format!("The {subject} has reached its stated capacity of {capacity}.")))
    } else {
        let free = size(space.free);
        let forecast = forecast(space).map(|phrase| format!("At its recent growth, it is {phrase}."));
        let problem = Problem::new(format!("The {subject} is running out of space: {free} of {capacity} are free."));
        (IssueKind::StorageLow, problem.cause(forecast.unwrap_or_default()))
    };
    let problem = match subject {
        Subject::Copy(name) => problem
            .step("Enlarge its disk, or remove other files from it.")
            .otherwise(format!("Or keep fewer snapshots. {} then measures it again.", Cure::RunCopy(name))),
        Subject::Primary(name) if space.is_stated => {
            problem.step(format!("Raise it, for example with {}.", Cure::SetCapacity(name, ample))).otherwise(format!(
                "Or keep fewer snapshots, or run {} to see what can go today.",
                Cure::FreeStorage(name)
            ))
        }
        Subject::Primary(name) => problem
            .step(format!("{} shows what can go today.", Cure::FreeStorage(name)))
            .otherwise("Or enlarge the disk, or keep fewer snapshots."),
    };
    problem.issue(kind)
}

/// `objects` is their number with its noun, and `storage` is the only storage or a placeholder.
pub fn damaged_objects(objects: &str, is_one: bool, storage: &str, rescue: &Rescue) -> HealthIssue {
    Problem::new(format!("{objects} {} missing or damaged in the storage.", if is_one { "is" } else { "are" }))
        .explain("New backups do not rely on such objects.")
        .rescue(rescue, "Let each machine back up, which uploads again the data that it still has.")
        .otherwise(format!(
            "{verify} on a machine lists the files that are lost. This warning ends when no snapshot needs the damaged \
             objects, and a prune has deleted them. If no restore is running, {prune_now} does that without waiting a \
             day, or names the snapshots that stop it. A snapshot that has expired or was forgotten keeps its objects \
             for another seven days.",
            verify = Cure::Verify,
            prune_now = Cure::PruneNow(storage)
        ))
        .issue(IssueKind::ObjectsDamaged)
}

/// `is_read_since` says whether a pass over all objects has ended since the last repair. A round does not read objects,
/// so it misses those that are damaged and have kept their length.
pub fn repaired(location: &str, count: u64, at: UnixMillis, is_read_since: bool) -> HealthIssue {
    const CHECK: &str = "Check that disk or bucket, because it may be failing.";
    const END: &str = "This warning ends after a week without repairs.";
    let objects = if count == 1 { "object was" } else { "objects were" };
    let headline =
        format!("{count} missing or damaged {objects} repaired in {location}, most recently at {}.", at.utc());
    let problem = if is_read_since {
        Problem::new(headline).step(CHECK).otherwise(END)
    } else {
        Problem::new(headline)
            .step(format!("Find further damage with {}.", Cure::ReadCopy(location)))
            .otherwise(format!("{CHECK} {END}"))
    };
    problem.issue(IssueKind::Repaired)
}

/// `obstacle` is a clause.
pub fn locks_blocked(location: &str, obstacle: &str) -> HealthIssue {
    Problem::new(format!("The locks of {location} cannot be renewed, because {obstacle}."))
        .step(format!("Run {} for the remedy.", Cure::RenewLocks(location)))
        .issue(IssueKind::Lock)
}

/// `state` is a sentence about the end of the locks.
pub fn locks_late(location: &str, state: &str) -> HealthIssue {
    Problem::new(format!("The locks of {location} were not renewed in time."))
        .cause(state)
        .step(format!("Run {}.", Cure::RenewLocks(location)))
        .otherwise("If this warning stays, the leader's log has the reason.")
        .issue(IssueKind::Lock)
}

pub fn certificate_ends(subject: Subject<'_>, endpoint: &str, end: UnixMillis, severity: Severity) -> HealthIssue {
    Problem::new(format!("The TLS certificate of the {subject} is valid until {}.", end.utc()))
        .cause(subject.after_expiry())
        .step(format!("Renew the certificate of {endpoint}, and make the server load it."))
        .issue_as(IssueKind::Certificate, severity)
}

pub fn temporary_credential(subject: Subject<'_>, location: &Storage) -> HealthIssue {
    let cure = match subject {
        Subject::Primary(name) => Cure::AdoptStorage(name, Some(location)),
        Subject::Copy(_) => Cure::AdoptCopy(location),
    };
    Problem::new(format!("The credential of the {subject} has a session token, so it will expire."))
        .explain(subject.after_expiry())
        .explain("Nuthatch cannot renew it.")
        .step(format!("Create a permanent access key, and give it to {cure}."))
        .issue(IssueKind::Configuration)
}

pub fn unsigned_copy_source(storage: &Storage) -> HealthIssue {
    let name = &storage.name;
    Problem::new(format!("On the storage {name:?}, a client can copy any object that the cluster's key may read."))
        .explain("The server obeys an unsigned x-amz-copy-source.")
        .step("Apply the policy from `nuthatch storage policy`.")
        .otherwise(format!("Then run {}.", Cure::AdoptStorage(name, Some(storage))))
        .issue(IssueKind::Configuration)
}

/// `warning` names a storage or domain whose name is not unique, and says what follows from that.
pub fn shared_name(warning: &str) -> HealthIssue {
    Problem::read(warning, "").issue(IssueKind::Configuration)
}
