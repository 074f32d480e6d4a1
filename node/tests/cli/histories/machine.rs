//! The model of a machine, and the steps that change and back up its files.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use super::{
    claims::Listed,
    files::{Files, is_below_any},
    household::Household,
    jobs::Job,
    policies::Exclusion,
    rules::{Checked, Rule},
    shell::{ADMIN, json},
    steps::{Location, Sources},
};
use crate::{emergencies::last_state::model::Backup, support::fleet::Done};

/// The manual promises no hold for fewer files.
pub const ATTACKED_FILES_MIN: usize = 20;
/// The time after which the user stops a backup that waits for space.
const WAIT_FOR_SPACE: Duration = Duration::from_secs(4);

/// A run of `backup`. One that was killed has no id, but may have made a snapshot.
pub struct Run {
    pub id: Option<String>,
    started_ms: u64,
    pub backup: Backup,
    /// Its named job.
    pub job: Option<String>,
    /// Whether it is in a series of its job's policy.
    pub is_of_policy: bool,
    /// The excluded entries of the directories that it has stored.
    pub omitted: BTreeSet<PathBuf>,
    pub unread: BTreeSet<PathBuf>,
    /// The file of the kit that the machine had then.
    pub kit: String,
}

/// A snapshot that a rewrite has made.
struct Replacement {
    original: Listed,
    /// The number of the run that made its first original.
    run_number: usize,
    run: Run,
    /// Whether a disk has had a round since the rewrite.
    is_copied: bool,
}

/// The data that retention must keep. Only an admin or an accident ends such a promise.
#[derive(Default)]
pub struct Promises {
    /// The newest snapshot of each job and set of sources, until a backup with more sources may continue its series.
    pub newest: BTreeMap<(Option<String>, &'static [&'static str]), String>,
    /// The snapshots that a job had when it was removed or renamed.
    pub of_removed_jobs: BTreeSet<String>,
    /// The last snapshot before an attack.
    pub before_attack: Option<String>,
    /// The last snapshot before a large exclusion, and the time until which it stays.
    pub before_exclusion: Option<(String, u64)>,
    /// A file that has become unreadable, with the label of its last version in a backup.
    pub unreadable: Option<(PathBuf, String)>,
}

impl Promises {
    /// Ends the promises that depend on a snapshot which may be gone.
    pub fn retain(&mut self, survives: impl Fn(&str) -> bool) {
        self.newest.retain(|_, id| survives(id));
        self.of_removed_jobs.retain(|id| survives(id));
        self.before_attack.take_if(|id| !survives(id));
        self.before_exclusion.take_if(|(id, _)| !survives(id));
        self.unreadable = None;
    }

    /// Passes the promises of one snapshot on to another version of it.
    fn transfer(&mut self, from: &str, to: &str) {
        let before_exclusion = self.before_exclusion.as_mut().map(|(id, _)| id);
        for id in self.newest.values_mut().chain(self.before_attack.as_mut()).chain(before_exclusion) {
            if id.as_str() == from {
                to.clone_into(id);
            }
        }
        if self.of_removed_jobs.remove(from) {
            self.of_removed_jobs.insert(to.to_owned());
        }
    }
}

pub struct Machine {
    /// The name of the client, and of its data directory.
    pub name: &'static str,
    pub enrolled_at: Instant,
    /// The moment at which a token last gave it new keys, and the household's time then.
    pub rekeyed_at: Option<(Instant, u64)>,
    pub files: Files,
    pub sources: Sources,
    pub exclusions: BTreeSet<Exclusion>,
    pub job: Option<Job>,
    pub job_exclusions: BTreeSet<Exclusion>,
    /// The number of names that its jobs have had.
    pub job_names: u32,
    /// The number of kits that it has had.
    pub kits: u32,
    pub promises: Promises,
    /// Whether anything but an edit of its policy may explain a hold.
    pub has_cause_for_alarm: bool,
    /// The paths of its rewrites, oldest first.
    pub removed_paths: Vec<PathBuf>,
    runs: Vec<Run>,
    /// The number of runs before the last round of a disk.
    copied_runs: usize,
    /// The rewritten snapshots by their ids.
    replacements: BTreeMap<String, Replacement>,
    was_attacked: bool,
}

impl Machine {
    pub fn new(name: &'static str, files: Files) -> Self {
        let promises = Promises::default();
        Self {
            name,
            enrolled_at: Instant::now(),
            rekeyed_at: None,
            files,
            sources: Sources::Home,
            exclusions: BTreeSet::new(),
            job: None,
            job_exclusions: BTreeSet::new(),
            job_names: 0,
            kits: 0,
            promises,
            has_cause_for_alarm: false,
            removed_paths: Vec::new(),
            runs: Vec::new(),
            copied_runs: 0,
            replacements: BTreeMap::new(),
            was_attacked: false,
        }
    }

    /// The file of its current kit.
    pub fn kit(&self) -> String {
        format!("{}-{}.kit", self.name, self.kits)
    }

    /// The run that made a snapshot, with its number.
    pub fn run_of(&self, snapshot: &Listed) -> (usize, &Run) {
        if let Some(replacement) = self.replacements.get(&snapshot.id) {
            return (replacement.run_number, &replacement.run);
        }
        let by_id = self.runs.iter().position(|run| run.id.as_ref() == Some(&snapshot.id));
        let by_time = self.runs.iter().rposition(|run| run.started_ms <= snapshot.taken_ms);
        let number = by_id.or(by_time).expect("a backup has made the snapshot");
        (number, &self.runs[number])
    }

    /// Adds the snapshot that replaces `original` without a file, and passes the original's promises on to it.
    pub fn add_replacement(&mut self, original: &Listed, id: &str, removed: &Path) {
        let (run_number, run) = self.run_of(original);
        let mut tree = run.backup.tree.clone();
        tree.remove(removed);
        let run = Run {
            id: Some(id.to_owned()),
            started_ms: run.started_ms,
            backup: Backup { sources: run.backup.sources, tree, is_imported: false },
            job: run.job.clone(),
            is_of_policy: run.is_of_policy,
            omitted: run.omitted.iter().cloned().chain([removed.into()]).collect(),
            unread: run.unread.clone(),
            kit: self.kit(),
        };
        // A repeated rewrite also reports the replacements that exist already.
        let replacement = Replacement { original: original.clone(), run_number, run, is_copied: false };
        self.replacements.entry(id.to_owned()).or_insert(replacement);

        self.promises.transfer(&original.id, id);
        self.promises.unreadable.take_if(|(path, _)| path == removed);
    }

    pub fn is_replacement(&self, snapshot: &Listed) -> bool {
        self.replacements.contains_key(&snapshot.id)
    }

    pub fn was_rewritten(&self, snapshot: &Listed) -> bool {
        self.replacements.values().any(|replacement| replacement.original.id == snapshot.id)
    }

    /// The snapshots from which this one was rewritten, newest first.
    pub fn originals_of(&self, snapshot: &Listed) -> Vec<Listed> {
        let original_of = |version: &Listed| Some(self.replacements.get(&version.id)?.original.clone());
        iter::successors(original_of(snapshot), original_of).collect()
    }

    /// Records that a disk has received all snapshots.
    pub fn record_round(&mut self) {
        self.copied_runs = self.runs.len();
        for replacement in self.replacements.values_mut() {
            replacement.is_copied = true;
        }
    }

    /// The version of a snapshot that the disk with the last round has, which may be one of its originals.
    pub fn copied_version(&self, snapshot: &Listed) -> Option<Listed> {
        let is_copied = |version: &Listed| match self.replacements.get(&version.id) {
            Some(replacement) => replacement.is_copied,
            None => self.run_of(version).0 < self.copied_runs,
        };
        iter::once(snapshot.clone()).chain(self.originals_of(snapshot)).find(is_copied)
    }

    /// Precedes a rebuild from a disk, which lists the originals of the replacements that the disk lacks.
    pub fn return_promises_to_originals(&mut self) {
        for (id, replacement) in self.replacements.iter().filter(|(_, replacement)| !replacement.is_copied) {
            if let Some(original) = self.copied_version(&replacement.original) {
                self.promises.transfer(id, &original.id);
            }
        }
    }

    pub fn absolute(&self, sources: Sources) -> Vec<String> {
        sources.paths().iter().map(|path| self.files.root.join(path).display().to_string()).collect()
    }

    /// The files below a path that the last run has stored, with their labels.
    fn stored_below(&self, ancestor: &Path) -> Vec<(PathBuf, String)> {
        let Some(run) = self.runs.last().filter(|run| run.id.is_some()) else { return Vec::new() };
        let files = run.backup.tree.iter().filter_map(|(path, label)| Some((path.clone(), label.clone()?)));
        files.filter(|(path, _)| path.starts_with(ancestor) && !is_below_any(path, &run.unread)).collect()
    }
}

impl Household {
    /// Gives a new machine its sources, or one whose policy a rebuild may have set back.
    pub fn set_sources(&mut self, index: usize, sources: Sources) -> Checked {
        let machine = &mut self.machines[index];
        machine.sources = sources;
        let line =
            format!("policy set client:{} sources={}", machine.name, machine.absolute(sources).join(" sources+="));
        self.shell.succeed(ADMIN, &line)?;
        self.read_exclusions(index)
    }

    pub fn change_files(&mut self, index: usize, change: impl FnOnce(&mut Files)) -> Checked {
        change(&mut self.machines[index].files);
        self.back_up(index)
    }

    /// Returns whether this is the machine's first attack. Only that one must be held, because a loss that repeats
    /// counts as usual. A later one follows the previous step without a backup in between.
    pub fn prepare_attack(&mut self, index: usize) -> Checked<bool> {
        if std::mem::replace(&mut self.machines[index].was_attacked, true) {
            return Ok(false);
        }
        // The manual promises a hold only in a series that has had two backups to show what is usual.
        self.back_up(index)?;
        self.back_up(index)?;
        Ok(true)
    }

    pub fn attack(&mut self, index: usize, directory: &Path) -> Checked {
        let is_first = self.prepare_attack(index)?;
        let machine = &mut self.machines[index];
        let victims = machine.stored_below(directory);
        if is_first && victims.len() >= ATTACKED_FILES_MIN {
            machine.promises.before_attack.clone_from(&machine.runs.last().unwrap().id);
        }
        self.change_files(index, |files| victims.iter().for_each(|(path, _)| files.encrypt(path)))
    }

    pub fn lock(&mut self, index: usize, path: &Path) -> Checked {
        self.back_up(index)?;
        let machine = &mut self.machines[index];
        if let Some(file) = machine.stored_below(path).pop() {
            machine.promises.unreadable = Some(file);
        }
        self.change_files(index, |files| files.lock(path))
    }

    /// Runs the machine's job, and then backs up the policy's sources.
    pub fn back_up(&mut self, index: usize) -> Checked {
        self.run_job(index)?;
        self.back_up_paths(index, None)
    }

    /// Runs the machine's job, if it has one that is not skipped.
    pub fn run_job(&mut self, index: usize) -> Checked {
        if let Some(job) = self.machines[index].job.clone().filter(|job| !job.is_skipped) {
            let done = self.run_backup(index, self.machines[index].name, Some(job), None);
            self.check_backup(index, &done)?;
        }
        Ok(())
    }

    /// Backs up the named paths, or else the policy's sources.
    pub fn back_up_paths(&mut self, index: usize, named: Option<Sources>) -> Checked {
        let done = self.try_backup(index, self.machines[index].name, named);
        self.check_backup(index, &done)
    }

    fn check_backup(&self, index: usize, done: &Done) -> Checked {
        let run = self.machines[index].runs.last().unwrap();
        let has_files = run.backup.tree.values().any(Option::is_some);
        let may_fail = !has_files || self.full == Some(Location::Primary);
        Rule::CommandSucceeds.require(run.id.is_some() || may_fail, "the backup made no snapshot")?;

        let has_unread = run.backup.tree.keys().any(|path| is_below_any(path, &run.unread));
        Rule::RestoreIsExact.require(done.code != 0 || !has_unread, "a backup without some files exits with 0")
    }

    /// Runs a backup of a machine's files with the keys on `host`, and adds it to the model.
    pub fn try_backup(&mut self, index: usize, host: &str, named: Option<Sources>) -> Done {
        self.run_backup(index, host, None, named)
    }

    fn run_backup(&mut self, index: usize, host: &str, job: Option<Job>, named: Option<Sources>) -> Done {
        let allows_false_hold = self.allows_false_hold();
        let machine = &mut self.machines[index];
        machine.has_cause_for_alarm |= allows_false_hold;
        let sources = named.or(job.as_ref().map(|job| job.sources)).unwrap_or(machine.sources).paths();
        let job = job.map(|job| job.name);
        let exclusions = if job.is_some() { &machine.job_exclusions } else { &machine.exclusions };
        let tree = machine.selected_by(exclusions, sources);
        let is_omitted = |path: &PathBuf| !tree.contains_key(path) && tree.contains_key(path.parent().unwrap());
        let omitted = machine.files.below(sources).into_keys().filter(is_omitted).collect();
        let is_same_series = |run: &Run| run.is_of_policy && run.job == job && run.backup.sources == sources;
        let is_of_policy = named.is_none() || machine.runs.iter().any(is_same_series);
        let backup = Backup { sources, tree, is_imported: false };
        let started_ms = self.shell.now_ms();

        let paths = named.map(|named| machine.absolute(named)).unwrap_or_default();
        let options = job.as_ref().map(|job| format!(" --job {job}")).unwrap_or_default();
        let line = format!("backup --json --retry-for 30s{options} {}", paths.join(" "));
        let done = if self.full == Some(Location::Primary) {
            self.shell.run_for(host, &line, WAIT_FOR_SPACE)
        } else {
            self.shell.change(host, &line)
        };

        let id = json(&done)["snapshot"].as_str().map(str::to_owned);
        let is_contained = |path: &&str| sources.iter().any(|source| Path::new(path).starts_with(source));
        let may_continue = |earlier: &[&str]| earlier == sources || named.is_none() && earlier.iter().all(is_contained);
        machine.promises.newest.retain(|(of_job, earlier), _| *of_job != job || !may_continue(earlier));
        machine.promises.newest.extend(id.clone().map(|id| ((job.clone(), sources), id)));
        machine.promises.unreadable.take_if(|(path, _)| !is_below_any(path, &machine.files.locked));
        machine.runs.push(Run {
            id,
            started_ms,
            backup,
            job,
            is_of_policy,
            omitted,
            unread: machine.files.locked.clone(),
            kit: machine.kit(),
        });
        done
    }
}
