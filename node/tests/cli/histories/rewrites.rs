//! The step that removes a file from all snapshots of a machine.

use std::path::Path;

use super::{
    claims::Listed,
    disks::DISKS,
    household::Household,
    rules::{Checked, Rule},
    shell::{ADMIN, json, text},
};

impl Household {
    /// The machine rewrites its snapshots, and the admin checks the replacements and forgets the originals.
    pub fn rewrite(&mut self, index: usize, path: &Path) -> Checked {
        // The model takes every snapshot before the newest copied one for copied, which needs a round of both disks.
        if self.full.is_some() {
            return Ok(());
        }
        let kill_after = self.shell.postpone_kill();
        self.change_files(index, |files| files.remove(path))?;
        let originals = self.standing(index)?.snapshots;

        let machine = &self.machines[index];
        let name = machine.name;
        let line = format!("snapshot rewrite --remove {} --json", machine.files.root.join(path).display());
        self.run_without_effect(name, &line)?;
        if let Some(time) = kill_after {
            self.shell.kill_next_after(time);
        }
        let done = self.shell.change(name, &format!("{line} --yes"));
        let result = json(&done);
        let may_fail = self.has_damage || result["code"] == "not_found";
        Rule::CommandSucceeds.require(matches!(done.code, 0 | 3) || may_fail, "the rewrite has failed")?;

        let mut pairs: Vec<(Listed, String)> = Vec::new();
        for row in result["snapshots"].as_array().into_iter().flatten() {
            let is_excused = row["state"] == "held" || row["state"] == "elsewhere" || self.has_damage;
            let is_done = row["state"] == "replaced" || row["state"] == "dispensable";
            Rule::RewriteRemoves.require(is_done || is_excused, format!("the rewrite leaves {row}"))?;
            let original = originals.iter().find(|original| row["id"] == *original.id);
            if let Some(original) = original.filter(|_| row["state"] == "replaced") {
                pairs.push((original.clone(), text(&row["replacement"])));
            }
        }
        if pairs.is_empty() {
            return Ok(());
        }
        for (original, replacement) in &pairs {
            self.machines[index].add_replacement(original, replacement, path);
        }

        let done = self.shell.run(ADMIN, &format!("{line} --data-dir {name} --check --forget --yes"));
        Rule::CommandSucceeds
            .require(matches!(done.code, 0 | 3) || self.has_damage, "the originals are not forgotten")?;
        let standing = self.standing(index)?;
        for (original, _) in &pairs {
            let is_listed = standing.snapshots.iter().any(|snapshot| snapshot.id == original.id);
            Rule::RewriteRemoves.require(!is_listed || self.has_damage, format!("{} is still listed", original.id))?;
        }
        DISKS.into_iter().try_for_each(|disk| self.visit(disk))
    }
}
