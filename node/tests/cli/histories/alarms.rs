//! Checks that an edit of a policy raises no alarm, and that it hides no attack.

use std::{
    fs,
    path::{Path, PathBuf},
};

use clap::ValueEnum;

use super::{
    claims::{Standing, settles},
    files::is_below_any,
    household::Household,
    machine::{ATTACKED_FILES_MIN, Machine},
    policies::{Change, Exclusion},
    rules::{Checked, Rule},
    shell::json,
};

const HELD: &str = "held";
const MOSTLY_EXCLUDED: &str = "mostly_excluded";
/// The cautions which say that a snapshot has lost data.
const LOSSES: [&str; 3] = ["held", "shrank", "replaced"];
/// A day less than the time for which the snapshot before a large exclusion stays.
const KEPT_MS: u64 = 29 * 86_400_000;
/// A day less than the time after a rotation in which files that are stored once more count as unchanged.
const ROTATION_WINDOW_MS: u64 = 6 * 86_400_000;
/// A little more than the size below which holds ignore a series.
const NOTABLE_BYTES: u64 = 120_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Harm {
    Encrypt,
    /// One file is spared, so that no source becomes empty.
    Delete,
}

/// An estimate of what the program measures, so the rules leave a margin around each of its thresholds.
#[derive(Clone, Copy)]
pub struct Size {
    /// One for each file and each directory, including those above the sources.
    chunks: u64,
    bytes: u64,
}

impl Size {
    pub fn of_next_backup(machine: &Machine) -> Self {
        let files = files_of_next_backup(machine);
        let bytes = files.iter().map(|path| fs::metadata(machine.files.root.join(path)).unwrap().len()).sum();
        let chunks = machine.selected(machine.sources.paths()).len() + machine.files.root.components().count();
        Self { chunks: chunks as u64, bytes }
    }

    /// Whether a notable size has shrunk to less than a third.
    fn loses_most(self, later: Self) -> bool {
        self.bytes >= NOTABLE_BYTES && later.bytes * 3 < self.bytes
    }

    /// Whether less than one part in so many is left by both measures.
    fn leaves_less_than(self, parts: u64, later: Self) -> bool {
        later.chunks * parts < self.chunks && later.bytes * parts < self.bytes
    }
}

fn files_of_next_backup(machine: &Machine) -> Vec<PathBuf> {
    let entries = machine.selected(machine.sources.paths()).into_iter();
    entries.filter(|(_, label)| label.is_some()).map(|(path, _)| path).collect()
}

/// The newest snapshot of the policy's sources.
fn newest(machine: &Machine) -> Option<String> {
    machine.promises.newest.get(&(None, machine.sources.paths())).cloned()
}

impl Standing {
    fn has_issue(&self, kind: &str) -> bool {
        self.issue_kinds.iter().any(|other| other == kind)
    }
}

impl Household {
    /// Whether the manual allows a false hold for a backup that starts now. After a rotation, a machine stores a file
    /// once more if it cannot read the file's entry in the previous snapshot, and after a week that counts as a loss.
    pub fn allows_false_hold(&self) -> bool {
        let is_past_window = |rotated_ms: u64| rotated_ms + ROTATION_WINDOW_MS < self.shell.now_ms();
        self.is_primary_damaged && self.first_rotation_ms.is_some_and(is_past_window)
    }

    /// Runs after every step, because an alarm may follow its edit only some backups later.
    pub fn check_alarms(&self, index: usize, standing: &Standing) -> Checked {
        let machine = &self.machines[index];
        if let Some((id, until_ms)) = &machine.promises.before_exclusion {
            let may_expire = self.shell.now_ms() > *until_ms;
            Rule::ExcludedIsKept.require(may_expire || standing.keeps(id), format!("snapshot {id} is not kept"))?;
        }

        let has_alarm = standing.has_issue(HELD) || standing.snapshots.iter().any(|snapshot| snapshot.is_held);
        let finding = format!("{} is held, although it has lost no file", machine.name);
        Rule::EditRaisesNoAlarm.require(machine.has_cause_for_alarm || !has_alarm, finding)
    }

    /// The backup after an edit becomes the last good one, and its readers are not warned of a loss.
    pub fn back_up_after_edit(&mut self, index: usize) -> Checked {
        let started_ms = self.shell.now_ms();
        self.back_up(index)?;
        let machine = &self.machines[index];
        if machine.has_cause_for_alarm || self.has_damage {
            return Ok(());
        }

        self.check_alarms(index, &self.standing(index)?)?;
        let has_moved_on = settles(|| Ok(self.standing(index)?.last_good_ms >= Some(started_ms)))?;
        Rule::EditRaisesNoAlarm.require(has_moved_on, format!("the last good backup of {} is frozen", machine.name))?;

        let shown = json(&self.shell.succeed(machine.name, "snapshot show latest --json")?);
        let mut cautions = shown["cautions"].as_array().unwrap().iter();
        let Some(loss) = cautions.find(|caution| LOSSES.iter().any(|kind| caution["kind"] == *kind)) else {
            return Ok(());
        };
        // The loss of nearly everything deserves a warning until the admin has confirmed it.
        let is_deserved = settles(|| Ok(self.standing(index)?.has_issue(MOSTLY_EXCLUDED)))?;
        Rule::EditRaisesNoAlarm.require(is_deserved, format!("`latest` has the caution {loss}"))
    }

    /// The same after a change of exclusions, before which a backup had the size `earlier`.
    pub fn back_up_after_exclusion(&mut self, index: usize, earlier: Size) -> Checked {
        let predecessor = newest(&self.machines[index]);
        let was_reported = self.standing(index)?.has_issue(MOSTLY_EXCLUDED);
        self.back_up_after_edit(index)?;

        let machine = &self.machines[index];
        let Some(predecessor) = predecessor.filter(|_| !machine.has_cause_for_alarm && !self.has_damage) else {
            return Ok(());
        };
        let later = Size::of_next_backup(machine);
        let is_reported = || Ok(self.standing(index)?.has_issue(MOSTLY_EXCLUDED));
        let mut until_ms = self.shell.now_ms() + KEPT_MS;
        if earlier.loses_most(later) && earlier.leaves_less_than(20, later) {
            Rule::ExcludedIsKept.require(settles(is_reported)?, "no issue says that nearly everything is excluded")?;
            until_ms = u64::MAX;
        } else if !earlier.leaves_less_than(5, later) && !was_reported && machine.job.is_none() {
            Rule::EditRaisesNoAlarm.require(!is_reported()?, "much is left, but is called mostly excluded")?;
        }

        if earlier.loses_most(later) {
            self.machines[index].promises.before_exclusion = Some((predecessor, until_ms));
        }
        Ok(())
    }

    /// The first backup after an exclusion, or else after a rotation of the domain, also has an attack.
    pub fn attack_during_edit(
        &mut self,
        index: usize,
        harm: Harm,
        directory: &Path,
        exclusion: Option<Exclusion>,
    ) -> Checked {
        let is_first = self.prepare_attack(index)?;
        let last_good = newest(&self.machines[index]).filter(|_| is_first);
        if let Some(exclusion) = exclusion {
            self.edit_policy(&exclusion.edit(Some(index), Change::Add))?;
            self.read_exclusions(index)?;
        } else {
            self.rotate_domain()?;
        }

        let attacked_ms = self.shell.now_ms();
        let is_notable = harm.strike(&mut self.machines[index], directory);
        self.back_up(index)?;
        let Some(last_good) = last_good.filter(|_| is_notable && !self.has_damage) else { return Ok(()) };

        // The exclusion alone may keep the snapshot, so only the alarm shows that the attack was noticed.
        let is_noticed = settles(|| {
            let standing = self.standing(index)?;
            let is_held = standing.snapshots.iter().any(|snapshot| snapshot.id == last_good && snapshot.is_held);
            Ok(is_held && standing.has_issue(HELD) && standing.last_good_ms < Some(attacked_ms))
        })?;
        Rule::AttackIsHeld.require(is_noticed, format!("no alarm holds snapshot {last_good}"))?;
        // The hold for a deletion ends by itself when the machine has as much data again.
        if harm == Harm::Encrypt {
            self.machines[index].promises.before_attack = Some(last_good);
        }
        Ok(())
    }
}

impl Harm {
    /// Harms the files below a directory that are still backed up. Returns whether the manual promises a hold.
    fn strike(self, machine: &mut Machine, directory: &Path) -> bool {
        let mut victims = files_of_next_backup(machine);
        victims.retain(|path| path.starts_with(directory) && !is_below_any(path, &machine.files.locked));
        if self == Self::Encrypt {
            for path in &victims {
                machine.files.encrypt(path);
            }
            return victims.len() >= ATTACKED_FILES_MIN;
        }

        let before = Size::of_next_backup(machine);
        for path in victims.iter().skip(1) {
            machine.files.remove(path);
        }
        machine.files.locked.is_empty() && before.loses_most(Size::of_next_backup(machine))
    }
}
