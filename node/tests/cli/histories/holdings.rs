//! The rule that a snapshot restores from a disk exactly if the program says so, once the disk's damage is known.

use std::collections::BTreeSet;

use super::{
    claims::Listed,
    household::Household,
    rules::{Checked, Rule},
    shell::text,
    steps::Location,
};

impl Household {
    /// Tests the preview of `promote`, which names the snapshots that a disk cannot restore.
    pub fn check_holdings(&mut self) -> Checked {
        // A full disk may have received a snapshot in a round that then failed.
        if !self.hidden_rot.is_empty() || self.full.is_some() {
            self.tested_holdings.clear();
            return Ok(());
        }
        let disks: Vec<_> = self.disks.iter().map(|(location, disk)| (*location, disk.name.clone())).collect();
        for (location, name) in disks {
            // The preview leaves out an expired snapshot. Retention may bring one back just afterwards to stand in for
            // a damaged one, and no output shows which came first.
            let unexpired = self.unexpired_snapshots()?;
            let preview = self.shell.query(&format!("storage copy promote {name} --force"), "not_copied")?;
            let not_copied = preview["not_copied"].as_array().unwrap();
            let unerased: Vec<String> = preview["unerased"].as_array().into_iter().flatten().map(text).collect();
            for index in 0..self.machines.len() {
                for snapshot in self.standing(index)?.snapshots.into_iter().filter(|it| unexpired.contains(&it.id)) {
                    // The preview names the original that it would list again, and not the replacement that is missing.
                    let originals = self.machines[index].originals_of(&snapshot);
                    let stand_in = originals.iter().find(|original| unerased.contains(&original.id));
                    let is_named = stand_in.is_some() || not_copied.iter().any(|row| row["snapshot"] == *snapshot.id);
                    self.check_holding(index, &snapshot, location, !is_named)?;
                    if let Some(original) = stand_in {
                        self.check_holding(index, original, location, true)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn check_holding(&mut self, index: usize, snapshot: &Listed, location: Location, is_claimed: bool) -> Checked {
        // A disk of unknown contents counts as one that lacks everything.
        if self.disks[&location].is_unchecked && !is_claimed {
            return Ok(());
        }
        let name = self.disks[&location].name.clone();
        // Restores are slow, so each claim is tested once until something rots.
        if !self.tested_holdings.insert((name.clone(), snapshot.id.clone(), is_claimed)) {
            return Ok(());
        }
        let restores = self.restores(index, snapshot, location)?;
        let finding = if restores { "restores, but is said not to" } else { "is said to restore, but does not" };
        Rule::DiskRestoresAsSaid.require(restores == is_claimed, format!("{} on {name} {finding}", snapshot.id))
    }

    fn unexpired_snapshots(&self) -> Checked<BTreeSet<String>> {
        let mut ids = BTreeSet::new();
        for machine in &self.machines {
            let listed = self.shell.list(&format!("client show {}", machine.name), "snapshot_list")?;
            ids.extend(listed.iter().map(|snapshot| text(&snapshot["id"])));
        }
        Ok(ids)
    }
}
