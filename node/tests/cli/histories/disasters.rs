//! Loses the server, its disk or both, and takes the steps of the manual and of the messages.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use super::{
    claims::{Listed, settles},
    household::{Household, SERVER_CONFIG},
    rules::{Checked, Rule},
    shell::{ADMIN, json, output},
    steps::Location,
};
use crate::{
    manual::advice::commands::{commands, is_placeholder},
    support::fleet::{Done, put},
};

/// The primary's ledger backup follows an enrollment within seconds. This leaves a margin for a busy machine.
const LEDGER_BACKUP_DELAY_MAX: Duration = Duration::from_secs(30);

fn word_after<'a>(text: &'a str, words: &str) -> Option<&'a str> {
    text.split_once(words)?.1.split_whitespace().next()
}

impl Household {
    fn destroy_primary(&mut self) {
        self.server = None;
        self.shell.system("rm -rf primary/*");
        self.hidden_rot.remove(&Location::Primary);
    }

    /// Starts the server with an empty disk, and returns the error of its first attempt.
    pub fn replace_primary_disk(&mut self) -> Checked<String> {
        self.destroy_primary();
        let refusal = output(&self.shell.run(ADMIN, &format!("node run --config {SERVER_CONFIG}")));
        let is_in_home = |file: &&str| Path::new(file).starts_with(self.shell.path("home"));
        let Some(marker) = word_after(&refusal, "remove ").filter(is_in_home) else {
            return Rule::AdviceRuns.broken("the server does not say how to start on a new disk");
        };
        fs::remove_file(marker).unwrap();
        self.restart_server();
        Ok(refusal)
    }

    pub fn lose_primary(&mut self) -> Checked {
        let survivors = self.expect_damage()?;
        let refusal = self.replace_primary_disk()?;

        // The issue names a cure for each possible cause, and the admin knows that the disk is new.
        let mut refill = None;
        settles(|| {
            let mut advised = self.issues()?.into_iter().flat_map(|issue| commands(&issue.text, |_| false));
            refill = advised.find(|args| args.iter().any(|arg| arg == "--refill"));
            Ok(refill.is_some())
        })?;
        let Some(refill) = refill else { return Rule::AdviceCures.broken("no issue says how to fill the new disk") };
        let fill_in = |arg: &String| {
            let value = word_after(&refusal, &format!(" {arg} is ")).filter(|_| is_placeholder(arg));
            value.unwrap_or(arg).to_owned()
        };
        let refill = refill.iter().map(fill_in).collect::<Vec<_>>().join(" ");
        let mut done = self.shell.change(ADMIN, &refill);
        if let Some(absent) = self.disk_named_in(&done.stderr).filter(|_| done.stderr.contains("is not connected")) {
            done = self.run_beside_disk(absent, &refill)?;
        }
        Rule::AdviceRuns.require(done.code == 0, format!("`{refill}` exits with {}", done.code))?;
        let said = output(&done);

        // A rewrite is repeated on its machine, and only if the admin still wants the file erased.
        let advised = commands(&said, |word| word == "storage").into_iter().map(|args| args.join(" "));
        for next in advised.filter(|line| line != "snapshot rewrite") {
            self.run_advised(ADMIN, &next)?;
        }
        self.check_survivors(&survivors)?;
        self.check_refilled(&survivors)
    }

    /// The advice must bring back the newest copied snapshot, whichever disk has it. An original is forgotten, and is
    /// judged when the advice gives up its replacement.
    pub fn check_refilled(&self, survivors: &[Vec<Listed>]) -> Checked {
        for (index, copied) in survivors.iter().enumerate() {
            let machine = &self.machines[index];
            let Some(newest) = copied.iter().rfind(|snapshot| !machine.was_rewritten(snapshot)) else { continue };
            let is_back = self.restores(index, newest, Location::Primary)?;
            Rule::AdviceCures.require(is_back, format!("the new primary lacks {}", newest.id))?;
        }
        Ok(())
    }

    /// Other rules ensure that a listed snapshot restores, or is given up only if no disk has it.
    pub fn check_survivors(&self, survivors: &[Vec<Listed>]) -> Checked {
        for (machine, survivors) in self.machines.iter().zip(survivors).filter(|(_, kept)| !kept.is_empty()) {
            let listed = self.shell.list(&format!("snapshot retention {}", machine.name), "snapshots")?;
            for Listed { id, .. } in survivors {
                Rule::CopiedRestores.require(listed.iter().any(|row| row["id"] == *id), format!("{id} is gone"))?;
            }
        }
        Ok(())
    }

    pub fn lose_server(&mut self) -> Checked {
        let whole = (0..self.machines.len()).map(|index| Ok(self.standing(index)?.whole()));
        let mut survivors = whole.collect::<Checked<Vec<_>>>()?;
        let lost_at = Instant::now();
        let said = self.rebuild(&fs::read_to_string(self.shell.path("home/root.json")).unwrap())?;
        self.give_up_unknown_machines(&mut survivors, lost_at, &said)?;
        self.give_up_snapshots_of_unknown_keys(&mut survivors, lost_at, &said);
        self.check_survivors(&survivors)?;
        self.reconnect_disks()?;

        let exclusions: Vec<_> = self.machines.iter().map(|machine| machine.exclusions.clone()).collect();
        self.reconnect_machines()?;
        // If the ledger backup lacks the edit of an exclusion, nothing explains what the last backup has left out.
        for (machine, earlier) in self.machines.iter_mut().zip(exclusions) {
            machine.has_cause_for_alarm |= machine.exclusions != earlier;
        }
        Ok(())
    }

    /// The ledger backup may lack a machine that has just enrolled. The rebuild must then say that it is unknown.
    fn give_up_unknown_machines(&mut self, survivors: &mut [Vec<Listed>], lost_at: Instant, said: &str) -> Checked {
        let clients = self.shell.list("client list", "clients")?;
        for (machine, snapshots) in self.machines.iter_mut().zip(survivors) {
            if clients.iter().any(|client| client["name"] == machine.name) {
                continue;
            }
            let is_new = lost_at.duration_since(machine.enrolled_at) < LEDGER_BACKUP_DELAY_MAX;
            let is_announced = said.contains("enrolled after the ledger backup");
            Rule::MachineContinues.require(is_new && is_announced, format!("the rebuild has lost {}", machine.name))?;
            snapshots.clear();
            machine.promises.retain(|_| false);
            self.has_unknown_commits = true;
        }
        Ok(())
    }

    /// The ledger backup may also lack the keys that a token has just given to a machine. The rebuild must name it.
    fn give_up_snapshots_of_unknown_keys(&mut self, survivors: &mut [Vec<Listed>], lost_at: Instant, said: &str) {
        let Some((_, rest)) = said.split_once("now have their old keys again: ") else { return };
        let names = rest.split('.').next().unwrap_or_default();
        for (machine, snapshots) in self.machines.iter_mut().zip(survivors) {
            let Some((rekeyed_at, rekeyed_ms)) = machine.rekeyed_at else { continue };
            if names.contains(machine.name) && lost_at.duration_since(rekeyed_at) < LEDGER_BACKUP_DELAY_MAX {
                println!("The rebuild lacks the new keys of {}.", machine.name);
                snapshots.retain(|snapshot| snapshot.taken_ms < rekeyed_ms);
                machine.promises.retain(|id| snapshots.iter().any(|snapshot| snapshot.id == id));
                self.has_unknown_commits = true;
            }
        }
    }

    /// Precedes a rebuild from the disk with the last round, and returns the snapshots that must survive it.
    fn expect_fire(&mut self) -> Checked<Vec<Vec<Listed>>> {
        for machine in &mut self.machines {
            machine.return_promises_to_originals();
        }
        self.expect_damage()
    }

    /// The disk with the last round becomes the new server's, and a new disk takes its turns.
    pub fn fire(&mut self) -> Checked {
        let survivors = self.expect_fire()?;
        self.destroy_primary();
        let survivor = self.newest_disk;
        self.shell.system(&format!("mv {}/nuthatch-copy primary/nuthatch", survivor.mount_point()));
        if self.hidden_rot.remove(&survivor) {
            self.hidden_rot.insert(Location::Primary);
        }
        let disk = self.disks.remove(&survivor).unwrap();
        self.rebuild(&disk.root_key)?;
        self.check_survivors(&survivors)?;
        self.reconnect_disks()?;
        self.reconnect_machines()
    }

    /// Only the disk with the last round, the sheet and the words are left of the server. The disk stays a copy.
    pub fn fire_and_paper(&mut self) -> Checked {
        let survivors = self.expect_fire()?;
        self.destroy_primary();
        self.shell.system("rm -rf home && install -m 600 /dev/null sheet");
        let survivor = self.newest_disk;
        put(&self.shell.path("sheet"), &self.disks[&survivor].sheet);
        for (index, copied) in survivors.iter().enumerate() {
            copied.last().map_or(Ok(()), |newest| self.check_words_restore(index, newest, survivor))?;
        }

        self.shell.system(&format!("mount --bind {} usb", survivor.mount_point()));
        let mut preview = "setup --dir primary --from usb --root-key sheet --passphrase-file passphrase".to_owned();
        preview += " --no-service --no-run";
        let previewed = self.preview_rebuild(&mut preview);
        let has_changed = self.shell.path("home/admin.json").exists();
        let done = self.shell.change(ADMIN, &format!("{preview} --yes"));
        self.shell.system("umount --lazy usb");
        Rule::PreviewChangesNothing.require(!has_changed, "the preview of a rebuild has left an admin key")?;
        let has_succeeded = [previewed.code, done.code].iter().all(|code| matches!(code, 0 | 3));
        Rule::CommandSucceeds.require(has_succeeded, "the rebuild has failed")?;
        if self.hidden_rot.contains(&survivor) {
            self.hidden_rot.insert(Location::Primary);
        }

        self.restart_server();
        self.shell.succeed(ADMIN, "storage prune --enable")?;
        self.check_survivors(&survivors)?;
        self.reconnect_disks()?;
        self.reconnect_machines()
    }

    /// After the loss of a primary, the other disk may have more. It has burnt too, so `line` gains `--without`.
    fn preview_rebuild(&self, line: &mut String) -> Done {
        let done = self.shell.run(ADMIN, line);
        let other = done.stderr.split_once("add --without ").and_then(|(_, rest)| rest.split('.').next());
        let Some(other) = other.filter(|_| self.has_damage) else { return done };

        *line += &format!(" --without {other}");
        self.shell.run(ADMIN, line)
    }

    /// Starts a new server at the old address, with nothing but the primary's disk and a root key. Returns the
    /// output of the rebuild and of its preview.
    fn rebuild(&mut self, root_key: &str) -> Checked<String> {
        self.server = None;
        self.shell
            .system("find home -mindepth 1 ! -path home/server.toml -delete && install -m 600 /dev/null root.json");
        put(&self.shell.path("root.json"), root_key);

        let code = self.restart_server();
        let mut preview = format!(
            "cluster rebuild --root-key root.json --passphrase-file passphrase --orchestrator nas=127.0.0.1:{}#{code} \
             --endpoint https://127.0.0.1:{}/nuthatch/repository --ca-file primary/nuthatch/access/ca.pem \
             --credentials-file primary/nuthatch/access/credentials",
            self.port, self.storage_port
        );
        let has_succeeded = |code| code == 0 || code == 3 && self.has_damage;
        let previewed = self.preview_rebuild(&mut preview);
        Rule::CommandSucceeds.require(has_succeeded(previewed.code), "the preview has failed")?;
        let has_admin = self.shell.path("home/admin.json").exists();
        Rule::PreviewChangesNothing.require(!has_admin, "the preview of a rebuild has left an admin key")?;

        let done = self.shell.change(ADMIN, &format!("{preview} --yes"));
        if !has_succeeded(done.code) {
            return Rule::CommandSucceeds.broken("the rebuild has failed");
        }
        self.shell.succeed(ADMIN, "storage prune --enable")?;
        Ok(format!("{}{}", output(&previewed), output(&done)))
    }

    /// A machine that has seen more rebuilds than the disk cannot tell this one from a replay, and is advised its kit.
    fn accept_rebuild(&mut self, index: usize, reconnect: &str) -> Checked {
        let name = self.machines[index].name;
        let done = self.shell.run(name, &format!("{reconnect} --accept-rebuild"));
        if !output(&done).contains("rebuilt twice from the same backup") {
            return Rule::CommandSucceeds.require(done.code == 0, "the rebuild is not accepted");
        }
        self.start_over_with_kit(index)
    }

    fn start_over_with_kit(&mut self, index: usize) -> Checked {
        let name = self.machines[index].name;
        self.shell.system(&format!("rm -rf {name}"));
        let kit = self.machines[index].kit();
        self.shell.succeed(name, &format!("recover --orchestrator 127.0.0.1:{} --kit-file {kit} --yes", self.port))?;
        self.shell.succeed(name, "escrow consent --yes")?;
        Ok(())
    }

    /// Follows the errors of a machine whose keys, or whose knowledge of the root key, are newer than the disk.
    fn readmit(&mut self, index: usize) -> Checked {
        let name = self.machines[index].name;
        let reconnect = format!("reconnect 127.0.0.1:{}", self.port);
        if output(&self.shell.run(name, &reconnect)).contains("--accept-rebuild") {
            self.accept_rebuild(index, &reconnect)?;
        }
        // Two rebuilds from the same ledger backup use the same version numbers. The rebuild reference advises the kit.
        if output(&self.shell.run(name, "backup --dry-run --retry-for 1s")).contains("is already known") {
            self.start_over_with_kit(index)?;
        }
        let done = self.shell.run(name, "snapshot list --latest 1 --json");
        if !json(&done)["snapshots"].is_null() {
            return Ok(());
        }

        if !output(&done).contains("key rotate --new-kit --token-file") {
            return Rule::MachineContinues.broken(format!("{name} is locked out"));
        }
        self.shell.system("rm -f token");
        if self.shell.list("client list", "clients")?.iter().any(|client| client["name"] == name) {
            self.shell.succeed(ADMIN, &format!("token create --recover {name} --output token"))?;
            self.shell.succeed(name, "key rotate --new-kit --token-file token --yes")?;
            self.machines[index].rekeyed_at = Some((Instant::now(), self.shell.now_ms()));
        } else {
            self.shell.system(&format!("rm -rf {name}"));
            self.shell.succeed(ADMIN, "token create --output token")?;
            self.shell.succeed(name, &format!("enroll --token-file token --name {name} --no-start"))?;
            self.machines[index].enrolled_at = Instant::now();
        }
        self.save_kit(index)
    }

    /// The admin repeats the changes of sources and jobs that the ledger backup lacked.
    pub fn reconnect_machines(&mut self) -> Checked {
        for index in 0..self.machines.len() {
            self.readmit(index).or_else(|fault| Rule::MachineContinues.broken(fault.finding))?;
            self.set_sources(index, self.machines[index].sources)?;
            self.repeat_job_edits(index)?;
            self.back_up(index).or_else(|fault| Rule::MachineContinues.broken(fault.finding))?;
        }
        Ok(())
    }
}
