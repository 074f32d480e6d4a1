//! Reads what the program says about each machine, and tests it by restoring. Retention is not modelled.

use std::{
    collections::BTreeSet,
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};

use super::{
    disks::DISKS,
    files::{difference, read_tree},
    household::Household,
    machine::Machine,
    rules::{Checked, Rule},
    secrets::WORDS,
    shell::{FRIEND, text},
    steps::Location,
};
use crate::support::{fleet::Done, trees::restored_path};

/// The time that the leader's background jobs get to bring a claim up to date.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The leader checks every minute whether missing objects have returned.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(60 + SETTLE_TIMEOUT.as_secs());

/// A complete snapshot that has neither expired nor been forgotten.
#[derive(Clone)]
pub struct Listed {
    pub id: String,
    pub series: String,
    pub taken_ms: u64,
    pub is_damaged: bool,
    /// False if it expires at the leader's next evaluation.
    pub is_kept: bool,
    /// Whether it is held for a loss of data.
    pub is_held: bool,
}

/// The claims about one machine.
pub struct Standing {
    /// The oldest comes first.
    pub snapshots: Vec<Listed>,
    /// The ids of the snapshots that were forgotten, and are not purged yet.
    pub forgotten: BTreeSet<String>,
    pub is_protected: bool,
    pub issue_kinds: Vec<String>,
    pub last_good_ms: Option<u64>,
    newest_copied_ms: Option<u64>,
}

impl Standing {
    pub fn whole(&self) -> Vec<Listed> {
        self.snapshots.iter().filter(|snapshot| snapshot.is_kept && !snapshot.is_damaged).cloned().collect()
    }

    pub fn damaged(&self) -> Vec<Listed> {
        self.snapshots.iter().filter(|snapshot| snapshot.is_damaged).cloned().collect()
    }

    /// The snapshots that a disk must have. A replacement has the time of its original, so the time of the newest
    /// copied snapshot does not say which of the two that is.
    pub fn copied(&self, machine: &Machine) -> Vec<Listed> {
        let mut copied = Vec::new();
        for snapshot in self.whole() {
            if machine.is_replacement(&snapshot) {
                copied.extend(machine.copied_version(&snapshot));
            } else if Some(snapshot.taken_ms) <= self.newest_copied_ms {
                copied.push(snapshot);
            }
        }
        copied
    }

    pub fn lists(&self, id: &str) -> bool {
        self.snapshots.iter().any(|snapshot| snapshot.id == id)
    }

    pub fn keeps(&self, id: &str) -> bool {
        self.snapshots.iter().any(|snapshot| snapshot.id == id && snapshot.is_kept)
    }
}

/// Whether a condition comes to hold.
pub fn settles(holds: impl FnMut() -> Checked<bool>) -> Checked<bool> {
    settles_within(SETTLE_TIMEOUT, holds)
}

fn settles_within(timeout: Duration, mut holds: impl FnMut() -> Checked<bool>) -> Checked<bool> {
    let deadline = Instant::now() + timeout;
    let mut pause = Duration::from_millis(250);
    while !holds()? {
        if Instant::now() > deadline {
            return Ok(false);
        }
        thread::sleep(pause);
        pause = (pause * 2).min(SETTLE_TIMEOUT / 5);
    }
    Ok(true)
}

impl Household {
    pub fn standing(&self, index: usize) -> Checked<Standing> {
        let name = self.machines[index].name;
        let retention = self.shell.list(&format!("snapshot retention {name}"), "snapshots")?;
        let client = self.shell.query(&format!("client show {name}"), "snapshot_list")?;
        let has = |list: &str, test: &dyn Fn(&Value) -> bool| client[list].as_array().unwrap().iter().any(test);

        let is_listed = |row: &&Value| row["complete"] == true && (row["state"] == "keep" || row["state"] == "expire");
        let listed = |row: &Value| Listed {
            id: text(&row["id"]),
            series: text(&row["lineage"]),
            taken_ms: row["taken_ms"].as_u64().unwrap(),
            is_damaged: has("snapshot_list", &|shown| shown["id"] == row["id"] && shown["damaged"] == true),
            is_kept: row["state"] == "keep",
            is_held: ["held: later backups", "open alarm"].iter().any(|hold| row["reasons"].to_string().contains(hold)),
        };
        let mut snapshots: Vec<Listed> = retention.iter().filter(is_listed).map(listed).collect();
        let machine = &self.machines[index];
        snapshots.sort_by_key(|snapshot| (machine.run_of(snapshot).0, machine.originals_of(snapshot).len()));
        let forgotten = retention.iter().filter(|row| row["state"] == "forgotten").map(|row| text(&row["id"]));

        // Releases up to 0.4.0 have no key `protected`.
        let is_critical = has("concerns", &|issue| issue["severity"] == "critical");
        let is_protected = client["protected"].as_bool().unwrap_or(!is_critical && client["health"] != "new");
        Ok(Standing {
            snapshots,
            forgotten: forgotten.collect(),
            is_protected,
            issue_kinds: client["concerns"].as_array().unwrap().iter().map(|issue| text(&issue["kind"])).collect(),
            last_good_ms: client["last_good_ms"].as_u64(),
            newest_copied_ms: client["newest_copied_ms"].as_u64(),
        })
    }

    /// Whether a snapshot restores from a location. The machine reads the primary, and a friend a disk with the kit.
    pub fn restores(&self, index: usize, snapshot: &Listed, from: Location) -> Checked<bool> {
        let machine = &self.machines[index];
        let (_, run) = machine.run_of(snapshot);
        let line = format!("restore {} out", &snapshot.id[..12]);
        let is_restored = if from == Location::Primary {
            self.restore_without_cache(machine.name, &line).code == 0
        } else {
            // A new kit opens a disk only once that has a backup made with it.
            let mut kits = vec![machine.kit(), run.kit.clone()];
            kits.dedup();
            let with = |kit| format!("{line} --kit-file {kit} --from-storage {}", from.mount_point());
            kits.iter().any(|kit| self.restore_without_cache(FRIEND, &with(kit)).code == 0)
        };

        if is_restored {
            self.check_restored(index, snapshot)?;
        }
        Ok(is_restored)
    }

    /// A friend reads a disk with the recovery key alone.
    pub fn check_words_restore(&self, index: usize, snapshot: &Listed, from: Location) -> Checked {
        let name = self.machines[index].name;
        let source = format!("--kit-file {WORDS} --from-storage {} --client {name}", from.mount_point());
        let done = self.restore_without_cache(FRIEND, &format!("restore {} out {source}", &snapshot.id[..12]));
        Rule::WordsRestore.require(done.code == 0, format!("the words do not restore {}", snapshot.id))?;
        self.check_restored(index, snapshot)
    }

    fn check_restored(&self, index: usize, snapshot: &Listed) -> Checked {
        let machine = &self.machines[index];
        let (_, run) = machine.run_of(snapshot);
        let found = read_tree(&restored_path(&machine.files.root, &self.shell.path("out")));
        let difference = difference(&run.backup.tree, &found, &run.unread);
        Rule::RestoreIsExact.require(difference.is_none(), difference.unwrap_or_default())
    }

    /// A replacement would not have the cache, but the machine's later backups do.
    pub fn restore_without_cache(&self, host: &str, line: &str) -> Done {
        let cache = self.shell.path(host).join("cache");
        let has_cache = fs::rename(&cache, self.shell.path("cache")).is_ok();
        let _ = fs::remove_dir_all(self.shell.path("out"));
        let done = self.shell.run(host, line);
        let _ = fs::remove_dir_all(&cache);
        if has_cache {
            fs::rename(self.shell.path("cache"), cache).unwrap();
        }
        done
    }

    pub fn restores_from_a_disk(&self, index: usize, snapshot: &Listed) -> Checked<bool> {
        Ok(self.restores(index, snapshot, self.newest_disk)?
            || self.restores(index, snapshot, self.newest_disk.other_disk())?)
    }

    /// Runs after every step.
    pub fn check_claims(&mut self) -> Checked {
        for index in 0..self.machines.len() {
            let standing = self.standing(index)?;
            self.check_promises(index, &standing)?;
            self.check_alarms(index, &standing)?;
            // A restore would report the rot, which should stay hidden for the next steps.
            if self.hidden_rot.is_empty() {
                self.check_protected(index, &standing)?;
                self.check_copied(index, &standing)?;
                for snapshot in standing.damaged() {
                    // A restore that fails is slow, so it is repeated only before the snapshot is given up.
                    if self.called_damaged.insert(snapshot.id.clone()) {
                        self.check_lost(index, &snapshot)?;
                    }
                }
            }
        }
        // Without damage, `copied-restores` is enough, and much cheaper.
        if self.has_damage { self.check_holdings() } else { Ok(()) }
    }

    fn check_promises(&self, index: usize, standing: &Standing) -> Checked {
        let machine = &self.machines[index];
        for id in machine.promises.newest.values() {
            Rule::NewestStays.require(standing.keeps(id), format!("snapshot {id} is not kept"))?;
        }
        for id in &machine.promises.of_removed_jobs {
            Rule::RemovedJobStays.require(standing.keeps(id), format!("snapshot {id} is not kept"))?;
        }
        if let Some(id) = &machine.promises.before_attack {
            Rule::AttackIsHeld.require(standing.keeps(id), format!("snapshot {id} is not kept"))?;
        }

        let Some((path, label)) = machine.promises.unreadable.as_ref().filter(|_| !self.has_damage) else {
            return Ok(());
        };
        let has_file = |snapshot: &Listed| {
            let line = format!("restore {}:{} out", &snapshot.id[..12], machine.files.root.join(path).display());
            self.restore_without_cache(machine.name, &line);
            read_tree(&self.shell.path("out")).get(Path::new(path.file_name().unwrap())) == Some(&Some(label.clone()))
        };
        Rule::UnreadableIsKept.require(standing.whole().iter().any(has_file), format!("no kept snapshot has {path:?}"))
    }

    fn check_protected(&self, index: usize, standing: &Standing) -> Checked {
        let is_true = match standing.whole().last() {
            Some(newest) if standing.is_protected => self.restores(index, newest, Location::Primary)?,
            _ => !standing.is_protected,
        };
        Rule::ProtectedRestores.require(is_true, format!("{} is called protected", self.machines[index].name))
    }

    fn check_copied(&self, index: usize, standing: &Standing) -> Checked {
        let is_copied = |snapshot: &&Listed| Some(snapshot.taken_ms) == standing.newest_copied_ms;
        let Some(copied) = standing.snapshots.iter().rfind(is_copied) else { return Ok(()) };
        // Until an admin forgets an original, the time may be that of the original.
        for original in self.machines[index].originals_of(copied) {
            if !standing.forgotten.contains(&original.id) && self.restores_from_a_disk(index, &original)? {
                return Ok(());
            }
        }
        Rule::CopiedRestores.require(self.restores_from_a_disk(index, copied)?, format!("no disk has {}", copied.id))
    }

    /// A repair takes a moment to reach the list.
    pub fn check_lost(&self, index: usize, snapshot: &Listed) -> Checked {
        let is_cleared = || Ok(self.standing(index)?.damaged().iter().all(|other| other.id != snapshot.id));
        let is_true =
            !self.restores(index, snapshot, Location::Primary)? || settles_within(REPAIR_TIMEOUT, is_cleared)?;
        Rule::LostIsLost.require(is_true, format!("{} restores, but is called damaged", snapshot.id))
    }

    /// Restores each snapshot from the primary, and from the disks in turn. Both have just had a round.
    pub fn check_every_snapshot(&self) -> Checked {
        for index in 0..self.machines.len() {
            for (snapshot, disk) in self.standing(index)?.whole().iter().zip(DISKS.into_iter().cycle()) {
                let finding = format!("{} is listed as whole", snapshot.id);
                Rule::ProtectedRestores.require(self.restores(index, snapshot, Location::Primary)?, &finding)?;
                Rule::CopiedRestores.require(self.restores(index, snapshot, disk)?, finding)?;
            }
        }
        Ok(())
    }

    /// The state that only a confirmed command may change.
    fn fingerprint(&self) -> Checked<Value> {
        let status = self.shell.query("status", "keyset")?;
        let root_key = blake3::hash(&fs::read(self.shell.path("home/root.json")).unwrap()).to_string();
        let mut parts = vec![json!([root_key, status["keyset"], status["orchestrators"][0]["records_digest"]])];
        for client in self.shell.list("client list", "clients")? {
            let name = text(&client["name"]);
            let snapshots = self.shell.list(&format!("snapshot retention {name}"), "snapshots")?;
            // Retention changes its choice by itself while the leader finds or repairs damage.
            let state = if self.has_damage { "forgotten" } else { "keep" };
            let ids: Vec<&Value> = snapshots.iter().filter(|row| row["state"] == state).map(|row| &row["id"]).collect();
            let key = &self.shell.query(&format!("client show {name}"), "key")?["key"];
            parts.push(json!([name, key, client["generation"], client["revoked"], ids]));
        }
        Ok(parts.into())
    }

    /// Runs a preview, or a command that is refused.
    pub fn run_without_effect(&self, host: &str, line: &str) -> Checked<Done> {
        let before = self.fingerprint()?;
        let done = self.shell.run(host, line);
        let after = self.fingerprint()?;
        Rule::PreviewChangesNothing.require(before == after, format!("`{line}` changed {before} to {after}"))?;
        Ok(done)
    }

    pub fn preview(&self, host: &str, line: &str) -> Checked {
        let done = self.run_without_effect(host, line)?;
        Rule::CommandSucceeds.require(done.code == 0, format!("the preview exits with {}", done.code))
    }

    /// Runs a command's preview, and then the command with `--yes`.
    pub fn confirm(&self, host: &str, line: &str) -> Checked {
        self.preview(host, line)?;
        self.shell.succeed(host, &format!("{line} --yes")).map(drop)
    }
}
