//! Promotes a removable disk after the loss of the primary, and then moves the backups to the server's new disk.

use std::path::PathBuf;

use super::{
    household::Household,
    rules::{Checked, Rule},
    shell::{ADMIN, output, text},
    steps::Location,
};
use crate::support::fleet::Node;

impl Household {
    pub fn promote_disk(&mut self) -> Checked {
        // A new server cannot serve a disk that it has not adopted, and the advice for a refill leads to that.
        if !self.disk_config(self.newest_disk).exists() {
            return self.lose_primary();
        }
        let survivors = self.expect_damage()?;
        let old_primary = text(&self.shell.list("storage copy list", "primaries")?[0]["name"]);
        self.replace_primary_disk()?;

        let location = self.newest_disk;
        self.serve_disk(location, |household| {
            household.promote(&household.disks[&location].name)?;
            household.confirm(ADMIN, &format!("storage copy remove {old_primary}"))?;
            household.check_survivors(&survivors)?;
            if !household.hidden_rot.contains(&location) {
                household.check_refilled(&survivors)?;
            }
            household.work_on_every_machine()?;
            household.move_to_server(&old_primary)
        })?;
        self.visit(location)?;
        self.check_survivors(&survivors)
    }

    /// Follows "Move to another storage" in the manual.
    fn move_to_server(&self, name: &str) -> Checked {
        let add = format!(
            "storage copy add {name} --endpoint https://127.0.0.1:{}/nuthatch/repository \
             --ca-file primary/nuthatch/access/ca.pem --credentials-file primary/nuthatch/access/credentials",
            self.storage_port
        );
        self.shell.succeed(ADMIN, &add)?;
        self.promote(name)
    }

    fn promote(&self, name: &str) -> Checked {
        let mut line = format!("storage copy promote {name} --yes");
        let mut done = self.shell.change(ADMIN, &line);
        // Nothing is left that could give a complete round.
        if done.code != 0 && output(&done).contains("add --force") {
            line += " --force";
            done = self.shell.run(ADMIN, &line);
        }
        let was_killed_late = output(&done).contains("is the primary already");
        Rule::CommandSucceeds.require(done.code == 0 || was_killed_late, format!("`{line}` exits with {}", done.code))
    }

    fn disk_config(&self, location: Location) -> PathBuf {
        self.shell.path(format!("home/copy-{}.toml", self.disks[&location].port))
    }

    /// Keeps a disk plugged in and served while `work` runs.
    fn serve_disk(&mut self, location: Location, work: impl FnOnce(&mut Self) -> Checked) -> Checked {
        let config = self.disk_config(location);
        self.shell.system(&format!("mount --bind {} usb", location.mount_point()));
        let node = Node::start_as(self.shell.program(ADMIN), &config, &["serving "]);
        let result = work(self);
        drop(node);
        self.shell.system("umount --lazy usb");
        result
    }
}
