//! The problems of a storage, and those that its primary shares with its copies.

use std::fmt;

use protocol::{
    record::Storage,
    replicated::{HealthIssue, IssueKind, Severity},
    time::UnixMillis,
    wire::StorageSpace,
};

use super::{ProblemText, forecast_phrase};
use crate::{
    advice::{
        Cure, check_storage_advice, free_space_advice,
        sentences::{OutageCause, classify_outage, with_details},
    },
    damage::Rescue,
    quota::size_for_message,
};

/// A storage's primary or one of its copies. It displays as the subject of a sentence, without the article.
#[derive(Debug, Clone, Copy)]
pub enum NamedLocation<'a> {
    /// The primary of the storage with this name.
    Primary(&'a str),
    /// The copy with this name, which no other location in the cluster has.
    Copy(&'a str),
}

impl fmt::Display for NamedLocation<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Primary(name) => write!(f, "storage {name}"),
            Self::Copy(name) => write!(f, "copy {name}"),
        }
    }
}

impl NamedLocation<'_> {
    fn after_expiry(self) -> &'static str {
        match self {
            Self::Primary(_) => "Backups and restores fail after that.",
            Self::Copy(_) => "The copy cannot be used after that.",
        }
    }
}

pub fn none() -> HealthIssue {
    ProblemText::new("The cluster has no storage for backups.")
        .step(format!("Add one with {}.", Cure::AddStorage))
        .into_issue(IssueKind::NoStorage)
}

/// No orchestrator reaches a storage.
pub fn unreachable(storage: &str, outage: OutageCause, error: &str, is_built_in: bool) -> HealthIssue {
    let adopt = format!("If its credential has changed, run {}.", Cure::AdoptStorage(storage, None));
    let waits = ProblemText::new(format!("The storage {storage} cannot be reached, so backups wait."));
    let is_missing = |headline: String, step: &str| {
        ProblemText::new(headline)
            .cause("Backups wait until it is back.")
            .explain(format!("Reason: {}.", error.trim_end_matches('.')))
            .step(step)
    };
    let problem = match outage {
        OutageCause::MarkerMissing if is_built_in => is_missing(
            format!("The disk of the storage {storage} is not mounted, or has lost its data."),
            "Check that the disk is mounted.",
        ),
        OutageCause::MarkerMissing => is_missing(
            format!("The data of the storage {storage} is missing."),
            "Check that its disk is mounted, or that its bucket is right.",
        ),
        OutageCause::DiskFailed => is_missing(
            format!("The disk of the storage {storage} is unplugged or failing."),
            "Check that the disk is connected, and mount it again.",
        ),
        OutageCause::OtherRepository => {
            waits.error(error).step("Check that the right disk or bucket is at its address.")
        }
        OutageCause::CredentialRefused => waits.error(error).step(adopt),
        OutageCause::NoRoleCredential | OutageCause::RoleRefused => waits.error(error).step(check_role_advice()),
        OutageCause::TimedOut | OutageCause::ConnectFailed | OutageCause::Other => {
            waits.error(error).step(check_storage_advice(storage, None))
        }
    };
    problem.into_issue(IssueKind::StorageUnreachable)
}

/// Rewords the issue of an `unreachable` storage, once the server's own machine has found its directory missing.
pub fn not_mounted(unreachable: &HealthIssue, directory: &str) -> HealthIssue {
    let original = ProblemText::from(unreachable);
    ProblemText::new("The backup disk is not mounted.")
        .cause(format!("Backups wait until {directory} is back."))
        .explain(if original.explanation.is_empty() { original.cause } else { original.explanation })
        .step("Mount the disk.")
        .otherwise(original.alternatives)
        .into_issue(IssueKind::StorageUnreachable)
}

/// Adds to the issue of an `unreachable` storage the advice to promote a copy, which was last brought up to date at
/// `as_of`.
pub fn with_promotion(unreachable: &HealthIssue, copy: &str, as_of: &str, is_incomplete: bool) -> HealthIssue {
    let omission =
        if is_incomplete { "The copy also lacks data of earlier ones, which that command names." } else { "" };
    ProblemText::from(unreachable)
        .otherwise(format!(
            "If it stays down, {} makes the copy {copy:?} the primary, so that backups continue there. Snapshots made \
             after {as_of} then cannot be restored until the old primary returns.",
            Cure::PromoteCopy(copy)
        ))
        .otherwise(omission)
        .into_issue(IssueKind::StorageUnreachable)
}

pub fn partly_unreachable(storage: &str, orchestrators: &str, error: &str) -> HealthIssue {
    let step = match classify_outage(error) {
        OutageCause::NoRoleCredential | OutageCause::RoleRefused => check_role_advice(),
        _ => format!("Check the network of {orchestrators}."),
    };
    ProblemText::new(format!("The storage {storage} is unreachable from {orchestrators}."))
        .error(error)
        .explain("Other orchestrators reach it.")
        .step(step)
        .into_issue(IssueKind::Network)
}

pub fn full(storage: &str) -> HealthIssue {
    ProblemText::new(format!("The storage {storage} is full and accepts no backups."))
        .step(free_space_advice(storage))
        .into_issue(IssueKind::StorageFull)
}

/// A location is short of space but still accepts uploads. `ample` is a capacity that would end that.
pub fn short_of_space(subject: NamedLocation<'_>, space: &StorageSpace, is_used_up: bool, ample: u64) -> HealthIssue {
    let capacity = size_for_message(space.capacity);
    let (kind, problem) = if is_used_up {
        (
            IssueKind::StorageFull,
            ProblemText::new(format!("The {subject} has reached its stated capacity of {capacity}.")),
        )
    } else {
        let free = size_for_message(space.free);
        let forecast = forecast_phrase(space).map(|phrase| format!("At its recent growth, it is {phrase}."));
        let problem =
            ProblemText::new(format!("The {subject} is running out of space: {free} of {capacity} are free."));
        (IssueKind::StorageLow, problem.cause(forecast.unwrap_or_default()))
    };
    let problem = match subject {
        NamedLocation::Copy(name) => problem
            .step("Enlarge its disk, or remove other files from it.")
            .otherwise(format!("Or keep fewer snapshots. {} then measures it again.", Cure::RunCopy(name))),
        NamedLocation::Primary(name) if space.is_stated => {
            problem.step(format!("Raise it, for example with {}.", Cure::SetCapacity(name, ample))).otherwise(format!(
                "Or keep fewer snapshots, or run {} to see what can go today.",
                Cure::FreeStorage(name)
            ))
        }
        NamedLocation::Primary(name) => problem
            .step(format!("{} shows what can go today.", Cure::FreeStorage(name)))
            .otherwise("Or enlarge the disk, or keep fewer snapshots."),
    };
    problem.into_issue(kind)
}

/// `objects` is their number with its noun, and `storage` is the only storage or a placeholder.
pub fn damaged_objects(objects: &str, is_one: bool, storage: &str, rescue: &Rescue) -> HealthIssue {
    ProblemText::new(format!("{objects} {} missing or damaged in the storage.", if is_one { "is" } else { "are" }))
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
        .into_issue(IssueKind::ObjectsDamaged)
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
        ProblemText::new(headline).step(CHECK).otherwise(END)
    } else {
        ProblemText::new(headline)
            .step(format!("Find further damage with {}.", Cure::ReadCopy(location)))
            .otherwise(format!("{CHECK} {END}"))
    };
    problem.into_issue(IssueKind::Repaired)
}

/// `obstacle` is a clause.
pub fn locks_blocked(location: &str, obstacle: &str) -> HealthIssue {
    ProblemText::new(format!("The locks of {location} cannot be renewed, because {obstacle}."))
        .step(format!("Run {} for the remedy.", Cure::RenewLocks(location)))
        .into_issue(IssueKind::Lock)
}

/// `state` is a sentence about the end of the locks.
pub fn locks_late(location: &str, state: &str) -> HealthIssue {
    ProblemText::new(format!("The locks of {location} were not renewed in time."))
        .cause(state)
        .step(format!("Run {}.", Cure::RenewLocks(location)))
        .otherwise("If this warning stays, the leader's log has the reason.")
        .into_issue(IssueKind::Lock)
}

pub fn certificate_ends(
    subject: NamedLocation<'_>,
    endpoint: &str,
    end: UnixMillis,
    severity: Severity,
) -> HealthIssue {
    ProblemText::new(format!("The TLS certificate of the {subject} is valid until {}.", end.utc()))
        .cause(subject.after_expiry())
        .step(format!("Renew the certificate of {endpoint}, and make the server load it."))
        .into_issue_as(IssueKind::Certificate, severity)
}

pub fn temporary_credential(subject: NamedLocation<'_>, location: &Storage) -> HealthIssue {
    let cure = match subject {
        NamedLocation::Primary(name) => Cure::AdoptStorage(name, Some(location)),
        NamedLocation::Copy(_) => Cure::AdoptCopy(location),
    };
    ProblemText::new(format!("The credential of the {subject} has a session token, so it will expire."))
        .explain(subject.after_expiry())
        .explain("Nuthatch cannot renew it.")
        .step(format!("Create a permanent access key, and give it to {cure}."))
        .otherwise("Or let the orchestrators renew it from a role: see docs/storage/roles.md.")
        .into_issue(IssueKind::Configuration)
}

/// An orchestrator gets no new credential from its role. It may still have one, which may end at `usable_until`.
pub fn renewal_fails(
    subject: NamedLocation<'_>,
    error: &str,
    has_credential: bool,
    usable_until: Option<UnixMillis>,
) -> HealthIssue {
    let headline = match usable_until {
        Some(end) => format!("The credential for the {subject} cannot be renewed, and ends at {}.", end.utc()),
        None if has_credential => format!("The credential for the {subject} cannot be renewed."),
        None => format!("This orchestrator has no credential for the {subject}."),
    };
    ProblemText::new(headline).error(error).step(check_role_advice()).into_issue(IssueKind::Credential)
}

/// A copy refuses the credential that an orchestrator has from its role.
pub fn copy_refuses_role(copy: &str) -> HealthIssue {
    ProblemText::new(format!("The copy {copy} refuses the credential of its role."))
        .step(check_role_advice())
        .into_issue(IssueKind::Configuration)
}

pub(super) fn check_role_advice() -> String {
    with_details(
        "Check [[bucket_role]] and its provider.",
        "That section is in each orchestrator's configuration, and a change of it needs a restart. Work continues by \
         itself when the provider gives a credential that the bucket accepts.",
    )
}

pub fn unsigned_copy_source(storage: &Storage) -> HealthIssue {
    let name = &storage.name;
    ProblemText::new(format!("On the storage {name:?}, a client can copy any object that the cluster's key may read."))
        .explain("The server obeys an unsigned x-amz-copy-source.")
        .step("Apply the policy from `nuthatch storage policy`.")
        .otherwise(format!("Then run {}.", Cure::AdoptStorage(name, Some(storage))))
        .into_issue(IssueKind::Configuration)
}

/// `warning` names a storage or domain whose name is not unique, and says what follows from that.
pub fn shared_name(warning: &str) -> HealthIssue {
    ProblemText::from_issue_text(warning, "").into_issue(IssueKind::Configuration)
}
