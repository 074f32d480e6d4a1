//! The steps of a history. Each is one line of text, and is possible in any state, so that any step can be dropped.

use std::{path::PathBuf, time::Duration};

use clap::{Parser, ValueEnum};

use super::{
    alarms::Harm,
    household::Household,
    overlaps::Owner,
    policies::{Change, Exclusion, Layer},
    rewrites::Erasure,
    rules::Checked,
};

/// A machine. `twin` means the laptop until a machine has been cloned.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Who {
    Laptop,
    Desk,
    Twin,
}

/// The server's disk, and the two removable ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Location {
    Primary,
    Even,
    Odd,
}

/// The sets of sources, which overlap and nest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Sources {
    Home,
    Both,
    Documents,
    Srv,
}

impl Sources {
    pub fn paths(self) -> &'static [&'static str] {
        match self {
            Self::Home => &["home"],
            Self::Both => &["home", "srv"],
            Self::Documents => &["home/documents"],
            Self::Srv => &["srv"],
        }
    }
}

/// An event in the household. A backup follows each change of a machine's files.
#[derive(Debug, Parser)]
#[command(no_binary_name = true)]
pub enum Step {
    /// Writes a file.
    Edit {
        who: Who,
        path: PathBuf,
    },
    /// Fills a directory up to so many files. Only then can an exclusion leave less than a tenth of the chunks.
    Grow {
        who: Who,
        path: PathBuf,
        count: u32,
    },
    /// Gives the machine a database, which changes in place in the next backups and on every later day.
    Database {
        who: Who,
    },
    /// Deletes a file or a directory.
    Delete {
        who: Who,
        path: PathBuf,
    },
    /// Empties a directory, as a missing mount does.
    Blank {
        who: Who,
        path: PathBuf,
    },
    /// Ransomware renames and encrypts the files below a directory.
    Encrypt {
        who: Who,
        path: PathBuf,
    },
    /// Makes a file or a directory unreadable.
    Lock {
        who: Who,
        path: PathBuf,
    },
    /// Changes the sources in the machine's policy.
    Sources {
        who: Who,
        sources: Sources,
    },
    /// Adds the machine's `srv` to the cluster's sources, follows the advice for that machine, and removes it again.
    ClusterSource {
        who: Who,
    },
    /// Changes the exclusions of a policy.
    Exclusion {
        layer: Layer,
        change: Change,
        exclusion: Exclusion,
        /// The admin follows the advice for the machines on which that has no effect.
        #[arg(long)]
        insist: bool,
    },
    /// An attack is in the first backup after a new exclusion.
    ExcludeAnd {
        harm: Harm,
        who: Who,
        path: PathBuf,
        exclusion: Exclusion,
    },
    /// An attack is in the first backup after a rotation of the domain.
    RotateAnd {
        harm: Harm,
        who: Who,
        path: PathBuf,
    },
    /// Backs up named paths, which makes a second series.
    BackUp {
        who: Who,
        sources: Sources,
    },
    /// Gives the machine a job with a short retention, or changes its sources. It runs before each other backup.
    Job {
        who: Who,
        sources: Sources,
        /// An existing job gets another name.
        #[arg(long)]
        rename: bool,
    },
    /// The job does not run for some days, while the machine's other backups do.
    SkipJob {
        who: Who,
    },
    /// One run of the job fails, and the machine's other backup succeeds.
    FailJob {
        who: Who,
    },
    /// Excludes files from one of two jobs, and restores their folder. It takes a pattern, and not `large-files`.
    ExcludeFrom {
        who: Who,
        owner: Owner,
        exclusion: Exclusion,
    },
    RemoveJob {
        who: Who,
    },
    /// Passes days, each with an edit and a backup on every machine.
    Days {
        count: u64,
    },
    /// Passes days in which everything is switched off.
    Away {
        days: u64,
    },
    /// Replaces the retention rules of `setup` by `keep_last`.
    Keep {
        last: u64,
    },
    /// Forgets a snapshot, counted from the newest.
    Forget {
        who: Who,
        age: usize,
    },
    Prune,
    /// Deletes a file, and removes it from the machine's snapshots.
    Rewrite {
        who: Who,
        path: PathBuf,
        #[arg(default_value = "forget")]
        erasure: Erasure,
    },
    /// Releases the machine's holds.
    Release {
        who: Who,
    },
    /// Plugs a disk in for a round.
    Visit {
        disk: Location,
    },
    /// Flips a bit in a pack, counted from the newest.
    Rot {
        location: Location,
        age: usize,
    },
    /// A disk is full until the admin has heard of it.
    Fill {
        location: Location,
    },
    /// An empty disk replaces the server's.
    LosePrimary,
    /// The server's disk dies. The disk that had the last round is promoted, until the backups move to a new one.
    Promote,
    /// The cluster is rebuilt from the server's disk.
    LoseServer,
    /// The server goes back to an image from before each machine's last backup. Its disk does not.
    RollBack,
    /// The cluster is rebuilt from the disk that had the last round.
    Fire,
    /// The words read the disk that had the last round, and `setup` rebuilds the server from it and the sheet.
    FireAndPaper,
    /// A machine is lost, and recovered with its kit.
    Recover {
        who: Who,
        /// The new disk is too small at first, and the second attempt follows the nightly backup.
        #[arg(long)]
        full_disk: bool,
    },
    /// Replaces a lost kit with a recovery token.
    ReplaceKit {
        who: Who,
    },
    RotateKeys {
        who: Who,
    },
    RotateDomain,
    RotateRoot,
    /// Clones a machine, and separates the clone as `twin`.
    Clone {
        who: Who,
    },
    /// The next command that changes something is killed after this time, and repeated.
    Kill {
        millis: u64,
    },
    /// The admin follows the advice of every health issue.
    FollowAdvice,
}

impl Step {
    pub fn from_line(line: &str) -> Self {
        // The test runs as root, so a path must not lead out of the household.
        let escapes = |word: &str| word.starts_with('/') || word.contains("..");
        assert!(!line.split_whitespace().any(escapes), "the path in {line:?} must be relative, such as home/photos");
        Self::try_parse_from(line.split_whitespace()).unwrap_or_else(|error| panic!("{line:?} is no step: {error}"))
    }

    /// The machine that may lose files.
    fn victim(&self) -> Option<&Who> {
        match self {
            Self::Delete { who, .. }
            | Self::Blank { who, .. }
            | Self::Encrypt { who, .. }
            | Self::Lock { who, .. }
            | Self::ExcludeAnd { who, .. }
            | Self::RotateAnd { who, .. }
            | Self::Recover { who, .. } => Some(who),
            _ => None,
        }
    }
}

impl Household {
    pub fn take(&mut self, step: &Step) -> Checked {
        let count = self.machines.len();
        let index = |who: &Who| *who as usize % count;
        if let Some(who) = step.victim() {
            self.machines[index(who)].has_cause_for_alarm = true;
        }
        match step {
            Step::Edit { who, path } => self.change_files(index(who), |files| files.write(path)),
            Step::Grow { who, path, count } => self.change_files(index(who), |files| files.grow(path, *count)),
            Step::Database { who } => self.add_database(index(who)),
            Step::Delete { who, path } => self.change_files(index(who), |files| files.remove(path)),
            Step::Blank { who, path } => self.change_files(index(who), |files| files.blank(path)),
            Step::Encrypt { who, path } => self.attack(index(who), path),
            Step::Lock { who, path } => self.lock(index(who), path),
            Step::Sources { who, sources } => self.change_sources(index(who), *sources),
            Step::ClusterSource { who } => self.add_cluster_source(index(who)),
            Step::Exclusion { layer, change, exclusion, insist } => {
                self.change_exclusion(&exclusion.edit(layer.machine().as_ref().map(index), *change), *insist)
            }
            Step::ExcludeAnd { harm, who, path, exclusion } => {
                self.attack_during_edit(index(who), *harm, path, Some(*exclusion))
            }
            Step::RotateAnd { harm, who, path } => self.attack_during_edit(index(who), *harm, path, None),
            Step::BackUp { who, sources } => self.back_up_paths(index(who), Some(*sources)),
            Step::Job { who, sources, rename } => self.set_job(index(who), *sources, *rename),
            Step::SkipJob { who } => self.skip_job(index(who)),
            Step::FailJob { who } => self.fail_job(index(who)),
            Step::ExcludeFrom { who, owner, exclusion } => self.exclude_from(index(who), *owner, *exclusion),
            Step::RemoveJob { who } => self.remove_job(index(who)),
            Step::Days { count } => self.pass_time(*count, 1),
            Step::Away { days } => self.pass_time(1, *days),
            Step::Keep { last } => self.keep_last(*last),
            Step::Forget { who, age } => self.forget(index(who), *age),
            Step::Prune => self.prune(),
            Step::Rewrite { who, path, erasure } => self.rewrite(index(who), path, *erasure),
            Step::Release { who } => self.release_holds(index(who)),
            Step::Visit { disk } => self.visit(*disk),
            Step::Rot { location, age } => self.rot(*location, *age),
            Step::Fill { location } => self.fill(*location),
            Step::LosePrimary => self.lose_primary(),
            Step::Promote => self.promote_disk(),
            Step::LoseServer => self.lose_server(),
            Step::RollBack => self.roll_back_server(),
            Step::Fire => self.fire(),
            Step::FireAndPaper => self.fire_and_paper(),
            Step::Recover { who, full_disk } => self.recover(index(who), *full_disk),
            Step::ReplaceKit { who } => self.replace_kit(index(who)),
            Step::RotateKeys { who } => self.rotate_keys(index(who)),
            Step::RotateDomain => self.rotate_domain(),
            Step::RotateRoot => self.rotate_root(),
            Step::Clone { who } => self.clone_machine(index(who)),
            Step::Kill { millis } => {
                self.shell.kill_next_after(Duration::from_millis(*millis));
                Ok(())
            }
            Step::FollowAdvice => self.follow_advice(),
        }
    }
}

#[test]
#[should_panic = "must be relative"]
fn a_step_cannot_name_a_path_of_the_host() {
    Step::from_line("delete laptop /srv");
}
