//! The steps that add, change, neglect and remove a machine's named job.

use super::{
    claims::settles,
    household::Household,
    machine::Machine,
    previews::Edit,
    rules::{Checked, Rule},
    shell::ADMIN,
    steps::Sources,
};

/// A job is late after this many days.
const OVERDUE_DAYS: u64 = 2;

/// A job that the machine's cron would run.
#[derive(Clone)]
pub struct Job {
    pub name: String,
    pub sources: Sources,
    /// Whether it is left out of the machine's backups at present.
    pub is_skipped: bool,
}

impl Job {
    /// The arguments of `policy set` that define it.
    fn settings(&self, machine: &Machine) -> String {
        let sources = machine.absolute(self.sources).join(" sources+=");
        format!("--job {} schedule=manual overdue={OVERDUE_DAYS}d keep_last=2 sources={sources}", self.name)
    }
}

impl Household {
    pub fn set_job(&mut self, index: usize, sources: Sources, rename: bool) -> Checked {
        if rename {
            self.remove_job(index)?;
        }
        let machine = &mut self.machines[index];
        machine.job_names += u32::from(machine.job.is_none());
        let name = format!("job{}", machine.job_names);
        let job = Job { name, sources, is_skipped: false };
        let settings = job.settings(machine);
        machine.job = Some(job);
        self.edit_policy(&Edit::of_machine(index, settings))?;
        self.read_exclusions(index)?;
        self.back_up_after_edit(index)
    }

    /// Repeats the edits of a machine's jobs, which the ledger backup of a rebuild may have lacked.
    pub fn repeat_job_edits(&mut self, index: usize) -> Checked {
        let machine = &self.machines[index];
        let command = format!("policy set client:{}", machine.name);
        let removed_jobs = machine.job_names - u32::from(machine.job.is_some());
        for number in 1..=removed_jobs {
            // The rebuilt policy usually has no such job, so a refusal is no fault.
            self.shell.run(ADMIN, &format!("{command} --job job{number} --clear"));
        }

        let Some(job) = &machine.job else { return Ok(()) };
        self.shell.succeed(ADMIN, &format!("{command} {}", job.settings(machine)))?;
        self.read_exclusions(index)
    }

    pub fn remove_job(&mut self, index: usize) -> Checked {
        let kept = self.standing(index)?.whole();
        let machine = &mut self.machines[index];
        let Some(job) = machine.job.take() else { return Ok(()) };
        for snapshot in kept {
            if machine.run_of(&snapshot).1.job.as_ref() == Some(&job.name) {
                machine.promises.of_removed_jobs.insert(snapshot.id);
            }
        }
        self.edit_policy(&Edit::of_machine(index, format!("--job {} --clear", job.name)))?;
        self.back_up_after_edit(index)
    }

    /// The job's hook fails once. The good backup of `main` that follows must not hide that.
    pub fn fail_job(&mut self, index: usize) -> Checked {
        let machine = &self.machines[index];
        let Some(job) = machine.job.clone() else { return Ok(()) };
        let set = format!("policy set client:{} --job {}", machine.name, job.name);
        self.shell.succeed(ADMIN, &format!("{set} before=missing-hook"))?;
        let failed = self.shell.run(machine.name, &format!("backup --job {}", job.name));
        Rule::FailedJobIsReported.require(failed.code == 1, format!("the failed run exits with {}", failed.code))?;
        self.shell.succeed(ADMIN, &format!("{set} --unset before"))?;
        self.back_up_paths(index, None)?;

        let is_reported = settles(|| {
            let mut issues = self.issues()?.into_iter().filter(|issue| issue.machine == Some(index));
            Ok(issues.any(|issue| issue.kind == "failing" && issue.text.contains(&job.name)))
        })?;
        Rule::FailedJobIsReported.require(is_reported, format!("no issue says that {} has failed", job.name))?;
        self.back_up(index)
    }

    pub fn skip_job(&mut self, index: usize) -> Checked {
        let Some(job) = self.machines[index].job.clone() else { return Ok(()) };
        self.machines[index].job = Some(Job { is_skipped: true, ..job.clone() });
        self.pass_time(OVERDUE_DAYS + 1, 1)?;

        let is_reported = settles(|| {
            let mut issues = self.issues()?.into_iter().filter(|issue| issue.machine == Some(index));
            Ok(issues.any(|issue| issue.kind == "late" && issue.text.contains(&job.name)))
        })?;
        Rule::LateJobIsReported.require(is_reported, format!("no issue says that {} is late", job.name))?;
        self.machines[index].job = Some(job);
        self.back_up(index)
    }
}
