//! The step that removes a file from all snapshots of a machine. The disks keep the originals until their next rounds.

use std::path::Path;

use clap::ValueEnum;
use serde_json::Value;

use super::{
    claims::{Listed, Standing},
    disks::DISKS,
    household::{Household, SERVER_CONFIG},
    rules::{Checked, Rule},
    shell::{ADMIN, json, output, text},
};

/// Three runs erase two disks in turn. The others are for advice about the primary's trash and about a stopped prune.
const ERASURE_RUNS_MAX: usize = 5;

/// The admin's part of a rewrite.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Erasure {
    /// Checks the replacements, and forgets the originals.
    Forget,
    /// Runs the printed `snapshot erase` once, while both disks are away.
    Erase,
    /// Repeats it with `--now` until it ends, with one disk after the other.
    EraseNow,
}

/// An original with the id of its replacement.
type RewrittenPair = (Listed, String);

/// The items of a list in a rewrite's report. A rewrite that has failed has none.
fn rows<'a>(report: &'a Value, list: &str) -> Vec<&'a Value> {
    report[list].as_array().into_iter().flatten().collect()
}

impl Household {
    /// The machine rewrites its snapshots, and the admin gives up the originals.
    pub fn rewrite(&mut self, index: usize, path: &Path, erasure: Erasure) -> Checked {
        let kill_after = self.shell.postpone_kill();
        self.change_files(index, |files| files.remove(path))?;

        let name = self.machines[index].name;
        let line = self.rewrite_command(index, path);
        let preview = self.run_without_effect(name, &line)?;
        if output(&preview).contains("finish that one first") {
            self.finish_earlier_rewrites(index);
        }
        let before = self.standing(index)?;

        if let Some(time) = kill_after {
            self.shell.kill_next_after(time);
        }
        let done = self.shell.change(name, &format!("{line} --yes"));
        let report = json(&done);
        let may_fail = self.has_damage || report["code"] == "not_found";
        Rule::CommandSucceeds.require(matches!(done.code, 0 | 3) || may_fail, "the rewrite has failed")?;
        let pairs = self.record_rewrite(index, path, &before, &report)?;

        let erase_command = report["erase_command"].as_str().map(|command| command.trim_start_matches("nuthatch "));
        match (erasure, erase_command) {
            (Erasure::Erase, Some(command)) => self.erase(command)?,
            (Erasure::EraseNow, Some(command)) => self.erase_now(index, command, &pairs)?,
            (Erasure::Forget, _) if erase_command.is_some() || !pairs.is_empty() => {
                self.forget_originals(index, path)?
            }
            // A rewrite that has skipped a snapshot prints no command, so its originals stay beside the replacements.
            _ => return self.check_history_is_kept(index, &before, &pairs, &report),
        }
        self.check_forgotten(index, &pairs)?;
        self.check_history_is_kept(index, &before, &pairs, &report)
    }

    fn forget_originals(&self, index: usize, path: &Path) -> Checked {
        let done = self.shell.run(ADMIN, &self.forget_command(index, path));
        Rule::CommandSucceeds.require(matches!(done.code, 0 | 3) || self.has_damage, "the originals are not forgotten")
    }

    fn erase(&mut self, command: &str) -> Checked {
        self.run_without_effect(ADMIN, command)?;
        let done = self.run_pruning(&format!("{command} --yes"))?;
        Rule::CommandSucceeds.require(matches!(done.code, 0 | 3) || self.has_damage, "the erasure has failed")
    }

    fn erase_now(&mut self, index: usize, command: &str, pairs: &[RewrittenPair]) -> Checked {
        self.run_without_effect(ADMIN, &format!("{command} --now"))?;
        let mut line = format!("{command} --now --yes");
        for disk in DISKS.into_iter().cycle().take(ERASURE_RUNS_MAX) {
            // After `cluster rebuild`, only the error of a disk's own round says how the new server adopts it.
            if self.disks[&disk].is_unchecked {
                self.visit(disk)?;
            }
            let done = self.run_beside_disk(disk, &line)?;
            // The originals of an earlier rewrite keep the exit code at 3 until their own erasure has ended.
            let said = output(&done);
            let mut remainders = said.lines().filter(|line| line.starts_with("Not yet erased")).peekable();
            let awaits_earlier = remainders.peek().is_some() && remainders.all(|line| line.contains("does not name"));
            if done.code == 0 || awaits_earlier {
                // A restore that fails is slow, so only the newest original is tried.
                let Some((original, _)) = pairs.last() else { return Ok(()) };
                let is_on_disk = self.restores_from_a_disk(index, original)?;
                return Rule::ErasureEnds.require(!is_on_disk, format!("a disk still has the erased {}", original.id));
            }
            if output(&done).contains("add --config FILE") {
                line = format!("{command} --now --yes --config {SERVER_CONFIG}");
            }
            let is_cured = self.cure_stopped_prune(&done)?;
            if done.code != 3 && !is_cured {
                return Rule::CommandSucceeds.require(self.has_damage, "the erasure has failed");
            }
        }
        Rule::ErasureEnds.require(self.has_damage, "a location may still have the data")
    }

    fn rewrite_command(&self, index: usize, path: &Path) -> String {
        format!("snapshot rewrite --remove {} --json", self.machines[index].files.root.join(path).display())
    }

    fn forget_command(&self, index: usize, path: &Path) -> String {
        let name = self.machines[index].name;
        format!("{} --data-dir {name} --check --forget --yes", self.rewrite_command(index, path))
    }

    /// Originals stay listed beside their replacements if nobody has forgotten them, or a rebuild has lost that step.
    /// The error does not name the unfinished rewrite, so the admin tries each, and a refusal is no fault.
    fn finish_earlier_rewrites(&self, index: usize) {
        for path in &self.machines[index].removed_paths {
            self.shell.run(ADMIN, &self.forget_command(index, path));
        }
    }

    /// Adds the replacements in a report to the model, and returns them.
    fn record_rewrite(
        &mut self,
        index: usize,
        path: &Path,
        before: &Standing,
        report: &Value,
    ) -> Checked<Vec<RewrittenPair>> {
        let mut pairs = Vec::new();
        for row in rows(report, "snapshots") {
            let is_excused = row["state"] == "held" || row["state"] == "elsewhere" || self.has_damage;
            let is_done = row["state"] == "replaced" || row["state"] == "dispensable";
            Rule::RewriteRemoves.require(is_done || is_excused, format!("the rewrite leaves {row}"))?;
            let original = before.snapshots.iter().find(|original| row["id"] == *original.id);
            if let Some(original) = original.filter(|_| row["state"] == "replaced") {
                pairs.push((original.clone(), text(&row["replacement"])));
            }
        }

        let machine = &mut self.machines[index];
        machine.removed_paths.push(path.to_owned());
        for (original, replacement) in &pairs {
            machine.add_replacement(original, replacement, path);
        }
        Ok(pairs)
    }

    fn check_forgotten(&self, index: usize, pairs: &[RewrittenPair]) -> Checked {
        let standing = self.standing(index)?;
        for (original, _) in pairs {
            let is_listed = standing.lists(&original.id);
            Rule::RewriteRemoves.require(!is_listed || self.has_damage, format!("{} is still listed", original.id))?;
        }
        Ok(())
    }

    fn check_history_is_kept(
        &self,
        index: usize,
        before: &Standing,
        pairs: &[RewrittenPair],
        report: &Value,
    ) -> Checked {
        // Retention changes its choice by itself while the leader finds or repairs damage.
        if self.has_damage {
            return Ok(());
        }
        let after = self.standing(index)?;
        let reported = [rows(report, "snapshots"), rows(report, "unlisted")].concat();
        for snapshot in before.whole() {
            let id = snapshot.id.as_str();
            let is_dispensable = reported.iter().any(|row| row["id"] == id && row["state"] == "dispensable");
            // The replacement from an unfinished rewrite was kept as an import, and now shares its original's fate.
            let was_import = reported.iter().any(|row| row["replacement"] == id);
            let is_replaced = pairs.iter().any(|(original, replacement)| original.id == id && after.keeps(replacement));
            let is_explained = after.keeps(id) || is_replaced || is_dispensable || was_import;
            Rule::RewriteKeepsHistory.require(is_explained, format!("no version of {id} is kept"))?;
        }
        Ok(())
    }

    /// Precedes the advice to give up a damaged snapshot. A prune would then delete its forgotten originals too.
    pub fn check_original_stands_in(&self, index: usize, standing: &Standing, damaged: &Listed) -> Checked {
        let originals = self.machines[index].originals_of(damaged);
        if originals.iter().any(|original| standing.lists(&original.id)) {
            return Ok(());
        }
        for original in originals.iter().filter(|original| standing.forgotten.contains(&original.id)) {
            let is_on_disk = self.restores_from_a_disk(index, original)?;
            let finding = format!("a disk still has {}, the forgotten original of {}", original.id, damaged.id);
            Rule::OriginalStandsIn.require(!is_on_disk, finding)?;
        }
        Ok(())
    }
}
