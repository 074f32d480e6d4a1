//! The rules that every history must keep.

use std::{env, fmt};

use clap::ValueEnum;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Rule {
    /// A command that is typed as the manual says succeeds, also when it is repeated after a kill.
    CommandSucceeds,
    /// A restore that exits with 0 equals the model.
    RestoreIsExact,
    /// A `recover` that exits with 0 equals the machine's last state.
    RecoveryIsExact,
    /// A `recover` that meets damage still brings back the files that a whole snapshot has.
    RecoverySavesTheRest,
    /// A snapshot that is not called damaged restores, and a machine that is called protected has such a snapshot.
    ProtectedRestores,
    /// A snapshot that is called copied restores from a disk with the kit.
    CopiedRestores,
    /// A snapshot restores from a disk exactly if the preview of `promote` does not name it.
    DiskRestoresAsSaid,
    /// The recovery key restores a copied snapshot from its disk, without the cluster.
    WordsRestore,
    /// A disk that has missed its rounds is called late.
    LateCopyIsReported,
    /// A snapshot that is called damaged does not restore.
    LostIsLost,
    /// The newest snapshot of each series stays.
    NewestStays,
    /// Removing or renaming a job expires none of its snapshots.
    RemovedJobStays,
    /// A job that has stopped is named as late, however often the machine's other backups run.
    LateJobIsReported,
    /// A job that has failed is named as failing, also after a good backup of another job.
    FailedJobIsReported,
    /// An exclusion for one job leaves those of the other as they are.
    EditReachesOneJob,
    /// A restored folder has what any of its jobs backs up.
    FolderIsWhole,
    /// The last snapshot before an attack stays until somebody releases it.
    AttackIsHeld,
    /// An edit of a policy or a rotation alone causes no alarm of an attack.
    EditRaisesNoAlarm,
    /// The snapshot before a large exclusion stays for 30 days, or with an issue of its own if hardly anything is left.
    ExcludedIsKept,
    /// The preview of an edit says what then happens.
    PreviewIsTrue,
    /// The last good version of an unreadable file stays.
    UnreadableIsKept,
    /// A rewrite replaces every snapshot that has the file, unless it is held or damaged.
    RewriteRemoves,
    /// A snapshot that was kept before a rewrite is kept afterwards, or its replacement is.
    RewriteKeepsHistory,
    /// `snapshot erase --now` ends once the disks have taken turns, and no disk restores an original afterwards.
    ErasureEnds,
    /// Advice gives up no replacement while a disk restores its original, unless that is listed again.
    OriginalStandsIn,
    /// An advised command succeeds, and has no unknown placeholder.
    AdviceRuns,
    /// Three rounds of advice end every health issue.
    AdviceCures,
    /// Advice gives up no snapshot that a location can still restore.
    AdviceLosesNothing,
    /// A preview or a refusal changes nothing.
    PreviewChangesNothing,
    /// A replaced kit or key is refused.
    OldSecretIsRefused,
    /// After a rebuild, a disk gets its next round, or the error says how.
    DiskContinues,
    /// After a rebuild, a surviving machine backs up, or its error names a cure that works.
    MachineContinues,
}

/// A broken rule.
pub struct Fault {
    pub rule: Rule,
    pub finding: String,
}

pub type Checked<T = ()> = Result<T, Fault>;

impl Rule {
    /// A fault after which the history cannot continue.
    pub fn broken<T>(self, finding: impl Into<String>) -> Checked<T> {
        Err(Fault { rule: self, finding: finding.into() })
    }

    /// Fails unless the condition holds. The history continues if this rule is tolerated.
    pub fn require(self, holds: bool, finding: impl Into<String>) -> Checked {
        if holds {
            return Ok(());
        }
        if self.is_tolerated() {
            eprintln!("Tolerated {self}: {}", finding.into());
            return Ok(());
        }
        self.broken(finding)
    }

    /// Whether the search should look past this rule, because its fault is already known.
    pub fn is_tolerated(self) -> bool {
        let names = env::var("NUTHATCH_HISTORY_TOLERATE").unwrap_or_default();
        let rule = |name| Self::from_str(name, false).unwrap_or_else(|_| panic!("there is no rule {name:?}"));
        names.split_terminator(',').any(|name| rule(name) == self)
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().unwrap().get_name())
    }
}
