//! Loses a machine, and compares the result of `recover` with the model of its last state.

use std::{collections::BTreeSet, path::PathBuf};

use super::{
    claims::Listed,
    files::{difference, is_below_any, read_tree},
    household::Household,
    overlaps::supplied_by_other_jobs,
    rules::{Checked, Rule},
    secrets::THIEF,
    shell::LARGE,
    steps::Location,
};
use crate::{
    emergencies::last_state::model::{Model, Tree},
    support::trees::restored_path,
};

/// About two thirds of a machine's files fit on such a disk.
const SMALL: u64 = 600_000;

impl Household {
    pub fn recover(&mut self, index: usize, has_full_disk: bool) -> Checked {
        let name = self.machines[index].name;
        let kit = self.machines[index].kit();
        let is_protected = self.standing(index)?.is_protected;
        self.shell.system(&format!("mv {name} {THIEF}"));
        self.shell.mount("back", if has_full_disk { SMALL } else { LARGE });

        let preview = format!("recover --orchestrator 127.0.0.1:{} --kit-file {kit} --to back", self.port);
        self.preview(name, &preview)?;
        let line = format!("{preview} --yes");
        let mut done = self.shell.change(name, &line);
        // Nothing expires after a takeover, so these are the snapshots that the command saw.
        let snapshots = self.standing(index)?.snapshots;
        if has_full_disk && done.code != 0 {
            self.move_into_place(index);
            self.try_backup(index, name, None);
            self.shell.resize("back", LARGE);
            done = self.shell.run(name, &line);
        }
        let options = advised_job_options(&format!("{}\n{}", done.stdout, done.stderr));
        if !options.is_empty() {
            done = self.shell.run(name, &format!("{line} {options}"));
        }
        let found = self.move_into_place(index);
        self.shell.system("umount back");

        let (expected, unread) = self.last_state(index, &snapshots);
        if done.code == 0 {
            let difference = difference(&expected, &found, &unread);
            Rule::RecoveryIsExact.require(difference.is_none(), difference.unwrap_or_default())?;
        } else {
            Rule::CommandSucceeds.require(matches!(done.code, 1 | 3), "the recovery has crashed or hung")?;
            let has_cause = !is_protected || self.has_damage || !unread.is_empty();
            Rule::ProtectedRestores.require(has_cause, format!("{name} was called protected"))?;
            self.check_rest_is_saved(index, &snapshots, &expected, &found)?;
        }
        self.require_refusal(THIEF, "snapshot list")?;
        // A recovery with a kit advises this, because the replacement does not inherit the recovery key.
        self.shell.succeed(name, "escrow consent --yes")?;
        self.back_up(index)
    }

    /// Makes the recovered files the machine's, and returns them.
    fn move_into_place(&mut self, index: usize) -> Tree {
        let files = &mut self.machines[index].files;
        let found = read_tree(&restored_path(&files.root, &self.shell.path("back")));
        files.replace_by(&found);
        found
    }

    /// The last state that these snapshots give, and the paths that their last backup could not read.
    fn last_state(&self, index: usize, snapshots: &[Listed]) -> (Tree, BTreeSet<PathBuf>) {
        let runs = || snapshots.iter().map(|snapshot| self.machines[index].run_of(snapshot).1);
        let model: Model = runs().map(|run| run.backup.clone()).collect();
        let mut unread = BTreeSet::new();
        for run in runs() {
            unread.retain(|path| !run.backup.tree.contains_key(path));
            unread.extend(run.unread.clone());
        }
        let job = self.machines[index].job.as_ref().map(|job| &job.name);
        let mut state = model.last_state();
        state.extend(supplied_by_other_jobs(&Vec::from_iter(runs()), job));
        (state, unread)
    }

    fn check_rest_is_saved(&self, index: usize, snapshots: &[Listed], expected: &Tree, found: &Tree) -> Checked {
        let mut missing = expected.clone();
        missing.retain(|path, label| label.is_some() && !found.contains_key(path));
        for snapshot in snapshots {
            let (_, run) = self.machines[index].run_of(snapshot);
            let mut stored = run.backup.tree.iter().filter(|(path, _)| !is_below_any(path, &run.unread));
            if let Some((path, _)) = stored.find(|(path, label)| missing.get(*path) == Some(label)) {
                let is_whole = self.restores(index, snapshot, Location::Primary)?;
                Rule::RecoverySavesTheRest.require(!is_whole, format!("{} has the missing {path:?}", snapshot.id))?;
            }
        }
        Ok(())
    }
}

/// The options that a recovery's output advises for the jobs that are no longer in the policy.
fn advised_job_options(output: &str) -> String {
    let jobs = output.split("--with-job").skip(1).filter_map(|rest| rest.split_whitespace().next());
    let options: BTreeSet<String> = jobs.map(|job| format!("--with-job {}", job.trim_end_matches('.'))).collect();
    Vec::from_iter(options).join(" ")
}
