//! The table of health issues: everything that depends only on the kind of an issue.
//!
//! Invariant: the match has no wildcard, so a new kind does not compile until it has a row.

use protocol::replicated::{
    HealthIssue, IssueKind,
    Severity::{self, Critical, Info, Warning},
};

/// One row of the table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IssueDescription {
    /// The issue in one line. `{}` stands for the machine, storage or orchestrator that has it; see [`title`].
    pub title: &'static str,
    /// The usual severity. A detector changes it only for a circumstance, such as damage to an earlier snapshot alone.
    pub severity: Severity,
    /// The sentences for a user of the machine. None if the issue is only for admins.
    pub for_user: Option<&'static str>,
    /// Whether it often ends by itself within seconds, as an election does.
    pub is_transient: bool,
    /// Whether the cluster can commit nothing while it lasts.
    pub blocks_commits: bool,
    /// Whether the cluster alerts without the grace period that allows for a restart or an election.
    pub is_alerted_at_once: bool,
    /// Whether it is alerted despite a silence. Such an issue is about the stored snapshots, which a machine's absence
    /// does not explain, and waiting can make the loss permanent.
    pub is_never_silenced: bool,
    /// Whether it prevents the detection of late clients, or withholds their alerts, when it is critical.
    pub hides_lateness: bool,
    /// Whether a machine only has it because its storage does, which has one alert for all machines.
    pub is_of_storage: bool,
    /// Whether a machine cannot back up while it has this as a critical issue. `status` then exits with 1.
    pub stops_backups: bool,
    /// Whether a machine's next complete backup shows that it is over.
    pub ends_with_backup: bool,
}

const HELD_USER_TEXT: &str = "Files have suddenly changed or disappeared, which can mean ransomware or a missing disk. Their \
    older versions are kept. Tell your admin now.";

/// The row of a kind.
pub fn describe_kind(kind: IssueKind) -> IssueDescription {
    match kind {
        IssueKind::Late => row(Critical, "The backup of {} is late")
            .ending_with_backup()
            .for_user("This computer has not been backed up for too long. Tell your admin."),
        IssueKind::Damaged => row(Critical, "A snapshot of {} is damaged")
            .never_silenced()
            .for_user("Some backed-up data is damaged or missing, and may not be restorable. Tell your admin."),
        IssueKind::Unfounded => row(Critical, "The cluster's records about {} cannot be trusted")
            .never_silenced()
            .hiding_lateness()
            .for_user("The newest backup was not found in the storage. Tell your admin."),
        IssueKind::Failing => row(Warning, "The backups of {} are failing")
            .stopping_backups()
            .for_user("The backups of this computer are failing. Tell your admin."),
        IssueKind::Outdated => row(Critical, "The program on {} is too old")
            .stopping_backups()
            .for_user("Backups are refused, because Nuthatch on this computer is too old. Tell your admin."),
        IssueKind::Quota => row(Critical, "The backups of {} have reached their quota")
            .stopping_backups()
            .for_user("New backups are refused, because the space for them is used up. Tell your admin."),
        IssueKind::Held => row(Warning, "Older snapshots of {} are held, because later ones lack their data")
            .never_silenced()
            .for_user(HELD_USER_TEXT),
        IssueKind::UnfinishedLockout => row(Warning, "The lockout of {} is unfinished").never_silenced(),
        IssueKind::MostlyExcluded => row(Warning, "The policy of {} has come to exclude nearly all of its data")
            .for_user(
                "The backup settings have changed, and now leave out most files. Ask your admin if that is meant.",
            ),
        IssueKind::Recovering => row(Warning, "The recovery of {} has not finished").for_user(
            "The recovery of this computer has not finished, so files may be missing. To continue it, an admin runs \
                 `nuthatch recover` here.",
        ),
        IssueKind::Unscheduled => row(Warning, "The scheduled backup of {} is overdue")
            .ending_with_backup()
            .for_user("The scheduled backup has not run for too long. Tell your admin."),
        IssueKind::FileErrors => row(Warning, "Some files on {} were not backed up")
            .for_user("The last backup lacks files that it could not read."),
        IssueKind::Inconsistent => row(Warning, "Some files on {} changed while they were backed up")
            .for_user("Some files changed while they were backed up, and may be unusable after a restore."),
        IssueKind::CloudOnly => row(Info, "Cloud-only files on {} are not backed up")
            .for_user("Files that are only in the cloud are not backed up."),
        IssueKind::Empty => row(Warning, "The last backup of {} is empty")
            .ending_with_backup()
            .for_user("The last backup contains no files. Tell your admin."),
        IssueKind::CheckFailed => row(Warning, "The backup of {} has failed its check")
            .for_user("The last test of the backups failed, so they may not be restorable. Tell your admin."),
        IssueKind::Unchecked => row(Warning, "The backup of {} has not passed a check for too long")
            .for_user("The backups have not been tested for too long. Tell your admin."),
        IssueKind::UpgradeFailed => row(Warning, "The upgrade of {} has failed"),
        IssueKind::NoKit => row(Warning, "The recovery kit of {} is not saved")
            .for_user("No recovery kit is saved, so the backups may be lost with this computer. Tell your admin."),
        IssueKind::LeftEscrow => row(Warning, "The company's machine {} has left escrow"),
        IssueKind::Cloned => row(Warning, "Several machines use the keys of {}")
            .never_silenced()
            .for_user("Another computer backs up under the name of this one. Tell your admin."),
        IssueKind::ReadByKit => row(Warning, "Somebody has read the backups of {} with its recovery kit"),
        IssueKind::Forgotten => row(Warning, "The owner of {} has forgotten snapshots").never_silenced(),
        IssueKind::Policy => row(Warning, "The policy of {} cannot be fully applied")
            .stopping_backups()
            .for_user("The backup settings of this computer cannot be fully applied. Tell your admin."),
        IssueKind::PolicyLost => row(Warning, "The machine {} backs up less since its policy went back")
            .for_user("The server has lost backup settings, so some files are no longer backed up. Tell your admin."),
        IssueKind::DiskWaiting => row(Critical, "A disk of {} is not backed up, because it does not fit the storage")
            .for_user("A disk or folder is not backed up, because the storage is too small for it. Tell your admin."),
        IssueKind::Paused => row(Info, "The backups of {} are paused").for_user("Backups are paused."),
        IssueKind::Silenced => row(Info, "The alerts about {} are silenced"),
        IssueKind::Missed => row(Info, "Scheduled backups of {} were missed"),
        IssueKind::Behind => row(Info, "The program on {} should be upgraded"),
        IssueKind::Manual => row(Info, "No backup is scheduled on {}")
            .for_user("This computer is backed up only when somebody starts a backup."),
        IssueKind::StorageFull => row(Critical, "The storage {} is full")
            .stopping_backups()
            .alerted_at_once()
            .of_storage()
            .for_user("New backups are refused, because the storage is full. Tell your admin."),
        IssueKind::StorageUnreachable => row(Critical, "The storage {} cannot be reached")
            .stopping_backups()
            .of_storage()
            .for_user("Nothing can be backed up or restored, because the storage cannot be reached. Tell your admin."),
        IssueKind::StorageLow => row(Warning, "The storage {} will soon be full").alerted_at_once(),
        IssueKind::Certificate => row(Warning, "The TLS certificate of the storage {} expires soon").alerted_at_once(),
        IssueKind::Credential => {
            row(Warning, "The orchestrator {} cannot renew a storage's credential").alerted_at_once()
        }
        IssueKind::NoStorage => row(Warning, "The cluster has no storage"),
        IssueKind::ObjectsDamaged => row(Warning, "Stored data is missing or damaged"),
        IssueKind::Archived => row(Critical, "A storage has moved data to an archive class"),
        IssueKind::Lifecycle => row(Critical, "A bucket is set to delete backups").alerted_at_once(),
        IssueKind::Lock => row(Warning, "The locks of {} are not being renewed"),
        IssueKind::Prune => row(Warning, "A scheduled prune has stopped early").alerted_at_once(),
        IssueKind::Integrity => row(Critical, "Data was deleted that should have stayed"),
        IssueKind::CopyLate => row(Warning, "The copy {} is out of date").alerted_at_once(),
        IssueKind::CopyFailing => row(Warning, "The copy {} cannot be updated").alerted_at_once(),
        IssueKind::CopyDamaged => row(Warning, "The copy {} has failed its check").alerted_at_once(),
        IssueKind::Repaired => {
            row(Warning, "The storage location {} had damaged data, which was repaired").alerted_at_once()
        }
        IssueKind::Erasure => row(Info, "An erasure in {} is unfinished"),
        IssueKind::NoCopy => row(Info, "The storage {} has no second copy"),
        IssueKind::NoQuorum => row(Critical, "The cluster has no quorum").blocking_commits(),
        IssueKind::NoLeader => row(Critical, "The cluster has no leader").transient().blocking_commits(),
        IssueKind::Rebuilding => {
            row(Critical, "The rebuild of the cluster has not finished").transient().blocking_commits()
        }
        IssueKind::RolledBack => row(Critical, "The server was rolled back to an earlier state")
            .stopping_backups()
            .alerted_at_once()
            .hiding_lateness()
            .for_user("Backups have stopped, because the server was put back to an earlier state. Tell your admin."),
        IssueKind::OrchestratorDown => row(Warning, "The orchestrator {} is down or cut off").hiding_lateness(),
        IssueKind::OrchestratorDisk => row(Warning, "The disk of the orchestrator {} is nearly full"),
        IssueKind::Network => row(Warning, "An orchestrator has a network problem").transient(),
        IssueKind::Membership => row(Warning, "A change of orchestrators has not finished").transient(),
        IssueKind::Lagging => row(Warning, "An orchestrator lags behind the others").transient(),
        IssueKind::Clocks => row(Warning, "A clock in the cluster is wrong").hiding_lateness(),
        IssueKind::Versions => row(Warning, "The orchestrators run different versions"),
        IssueKind::LedgerBackup => row(Critical, "The cluster's ledger is not being backed up"),
        IssueKind::Limit => row(Warning, "The cluster is approaching a limit"),
        IssueKind::LeasesOverdue => row(Warning, "Expired leases are still open").transient(),
        IssueKind::TokenOverused => row(Warning, "Too many machines have presented one token"),
        IssueKind::Unreached => row(Warning, "Alerts cannot be delivered to a target"),
        IssueKind::Configuration => row(Warning, "The cluster's configuration needs attention"),
        IssueKind::Other(name) if name == "test" => row(Info, "This is a test alert from {}"),
        // A later release has raised it.
        IssueKind::Other(_) => row(Warning, "There is an issue of the kind {kind} with {}"),
    }
}

/// An issue with the usual severity of its kind.
pub fn new_issue(kind: IssueKind, text: impl Into<String>, advice: impl Into<String>) -> HealthIssue {
    let severity = describe_kind(kind.clone()).severity;
    HealthIssue { kind, severity, text: text.into(), advice: advice.into() }
}

/// The title of an issue of the machine, storage or orchestrator `about`. The caller escapes it for its medium.
pub fn title(kind: &IssueKind, severity: Severity, about: &str) -> String {
    if *kind == IssueKind::Held && severity == Critical {
        return format!("{about} may have ransomware");
    }
    let parts = describe_kind(kind.clone()).title.split("{}");
    let parts: Vec<String> = parts.map(|part| part.replace("{kind}", kind.name())).collect();
    parts.join(about)
}

fn row(severity: Severity, title: &'static str) -> IssueDescription {
    IssueDescription { title, severity, ..IssueDescription::default() }
}

impl IssueDescription {
    fn for_user(self, sentences: &'static str) -> Self {
        Self { for_user: Some(sentences), ..self }
    }

    fn transient(self) -> Self {
        Self { is_transient: true, ..self }
    }

    fn blocking_commits(self) -> Self {
        Self { blocks_commits: true, ..self }
    }

    fn alerted_at_once(self) -> Self {
        Self { is_alerted_at_once: true, ..self }
    }

    fn never_silenced(self) -> Self {
        Self { is_never_silenced: true, ..self }
    }

    fn hiding_lateness(self) -> Self {
        Self { hides_lateness: true, ..self }
    }

    fn stopping_backups(self) -> Self {
        Self { stops_backups: true, ..self.ending_with_backup() }
    }

    fn ending_with_backup(self) -> Self {
        Self { ends_with_backup: true, ..self }
    }

    fn of_storage(self) -> Self {
        Self { is_of_storage: true, ..self.hiding_lateness() }
    }
}
