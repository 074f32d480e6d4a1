//! Puts the server back to an image, and follows the advice of `status`.

use super::{
    claims::settles,
    household::{Household, SERVER_CONFIG},
    rules::{Checked, Rule},
    shell::ADMIN,
};

impl Household {
    pub fn roll_back_server(&mut self) -> Checked {
        // After `cluster rebuild`, the server is no longer one that `setup` has made. A full disk takes no backup.
        if !self.shell.path("home/setup.json").exists() || self.full.is_some() {
            return self.lose_server();
        }
        self.server = None;
        self.shell.system("cp -a home/server image");
        self.restart_server();
        self.work_on_every_machine()?;
        let whole = (0..self.machines.len()).map(|index| Ok(self.standing(index)?.whole()));
        let survivors = whole.collect::<Checked<Vec<_>>>()?;

        self.server = None;
        self.shell.system("rm -r home/server && mv image home/server");
        // A revert of the file system would keep the inodes.
        self.shell.succeed(ADMIN, &format!("node vouch --config {SERVER_CONFIG}"))?;
        self.restart_server();
        let is_noticed = settles(|| Ok(self.issues()?.iter().any(|issue| issue.advice.contains("setup --rebuild"))))?;
        Rule::AdviceCures.require(is_noticed, "no issue says that the server was rolled back")?;

        self.server = None;
        let done = self.shell.change(ADMIN, "setup --rebuild --passphrase-file passphrase --no-run --yes");
        Rule::CommandSucceeds.require(done.code == 0 || done.code == 3 && self.has_damage, "the rebuild has failed")?;
        self.restart_server();
        self.shell.succeed(ADMIN, "storage prune --enable")?;
        self.check_survivors(&survivors)?;
        self.reconnect_disks()?;
        self.reconnect_machines()
    }
}
