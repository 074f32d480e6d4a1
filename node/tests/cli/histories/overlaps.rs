//! Jobs that back up the same folder with different exclusions, and the model of what one supplies to the other.

use std::{collections::BTreeSet, path::Path};

use clap::ValueEnum;

use super::{
    alarms::Size,
    files::{difference, read_tree},
    household::Household,
    machine::Run,
    policies::{Change, Exclusion},
    previews::{Edit, MAIN},
    rules::{Checked, Rule},
    steps::Sources,
};
use crate::emergencies::last_state::model::Tree;

/// One of a machine's two jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Owner {
    Main,
    Job,
}

impl Household {
    /// Adds an exclusion to one job. A machine without a named job first gets one for its home.
    pub fn exclude_from(&mut self, index: usize, owner: Owner, exclusion: Exclusion) -> Checked {
        if self.machines[index].job.is_none() {
            self.set_job(index, Sources::Home, false)?;
        }
        let job = self.machines[index].job.clone().unwrap();
        let [edited, other] = if owner == Owner::Main { [MAIN, &job.name] } else { [&job.name, MAIN] };
        let earlier_size = Size::of_next_backup(&self.machines[index]);

        let before = self.effective_policy(index)?;
        let settings = exclusion.edit(Some(index), Change::Add).settings;
        self.edit_policy(&Edit::of_machine(index, format!("--job {edited} {settings}")))?;
        let is_untouched = self.effective_policy(index)?.exclusions_of(other) == before.exclusions_of(other);
        Rule::EditReachesOneJob.require(is_untouched, format!("the exclusions of {other} have changed"))?;
        self.read_exclusions(index)?;

        // Each job is the last one to run once.
        self.back_up_after_exclusion(index, earlier_size)?;
        self.check_whole_folder(index, job.sources)?;
        self.run_job(index)?;
        self.check_whole_folder(index, job.sources)
    }

    /// Restores the first of the job's sources. Both jobs have just run, so it must have all that either selects.
    fn check_whole_folder(&self, index: usize, sources: Sources) -> Checked {
        let machine = &self.machines[index];
        let folder = sources.paths()[0];
        let is_intact = !self.has_damage && self.hidden_rot.is_empty() && machine.files.locked.is_empty();
        if !is_intact || machine.files.below(&[folder]).len() < 2 {
            return Ok(());
        }

        let mut stored = machine.selected(machine.sources.paths());
        stored.extend(machine.selected_by(&machine.job_exclusions, sources.paths()));
        let mut expected = Tree::new();
        for (path, label) in stored {
            if let Some(below) = path.strip_prefix(folder).ok().filter(|below| *below != Path::new("")) {
                expected.insert(below.into(), label);
            }
        }

        let line = format!("restore latest:{} out", machine.files.root.join(folder).display());
        let done = self.restore_without_cache(machine.name, &line);
        // After a loss, a blank source is filled from a job that has been removed, or from an earlier snapshot.
        if machine.has_cause_for_alarm {
            return Rule::CommandSucceeds.require(matches!(done.code, 0 | 3), "the folder is not restored");
        }
        let difference = difference(&expected, &read_tree(&self.shell.path("out")), &BTreeSet::new());
        Rule::FolderIsWhole.require(difference.is_none(), difference.unwrap_or_default())?;
        Rule::FolderIsWhole.require(done.code == 0, format!("a whole folder has the exit code {}", done.code))
    }
}

/// The entries that the last state takes from one job because the other has excluded them. `runs` have the oldest
/// first, and `job` is the named job in the policy.
pub fn supplied_by_other_jobs(runs: &[&Run], job: Option<&String>) -> Tree {
    let mut supplied = Tree::new();
    for (position, run) in runs.iter().enumerate() {
        for omitted in &run.omitted {
            let parent = omitted.parent().unwrap();
            if runs[position + 1..].iter().any(|later| covers(later, parent)) {
                continue;
            }
            let is_supplier = |(earlier, other): &(usize, &&Run)| {
                let is_in_policy = other.job.is_none() || other.job.as_ref() == job;
                let is_current = is_in_policy && !runs[earlier + 1..].iter().any(|later| supersedes(later, other));
                is_current && other.job != run.job && other.backup.tree.contains_key(omitted)
            };
            let Some((_, supplier)) = runs[..position].iter().enumerate().rfind(is_supplier) else { continue };
            supplied.extend(supplier.backup.tree.clone().into_iter().filter(|(path, _)| path.starts_with(omitted)));
        }
    }
    supplied
}

fn covers(run: &Run, directory: &Path) -> bool {
    let has_content = |source: &str| run.backup.tree.keys().any(|path| path.parent() == Some(Path::new(source)));
    run.backup.sources.iter().any(|source| directory.starts_with(source) && has_content(source))
}

fn supersedes(later: &Run, earlier: &Run) -> bool {
    later.job == earlier.job && (later.is_of_policy || later.backup.sources == earlier.backup.sources)
}
