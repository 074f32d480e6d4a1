//! The disks: their rounds, rot and lack of space. The removable ones share the mount point `usb`.

use std::{cmp::Reverse, fs};

use super::{
    advice::Issue,
    claims::settles,
    household::Household,
    rules::{Checked, Rule},
    shell::{ADMIN, LARGE, output, text},
    steps::Location,
};
use crate::support::{fleet::Done, host::reserve_port, trees::files_below};

pub const DISKS: [Location; 2] = [Location::Even, Location::Odd];
/// A day more than the default `--max-age` of a disk.
const LATE_MS: u64 = 15 * 86_400_000;

#[derive(Default)]
pub struct Disk {
    /// The name of its copy in the cluster.
    pub name: String,
    pub port: u16,
    last_round_ms: u64,
    /// The root key at that time.
    pub root_key: String,
    /// The recovery sheet that was printed then.
    pub sheet: String,
    /// Whether it has had no round since the cluster was rebuilt.
    pub is_unchecked: bool,
}

impl Location {
    /// The directory in which its files always are.
    pub fn mount_point(self) -> &'static str {
        match self {
            Self::Primary => "primary",
            Self::Even => "even",
            Self::Odd => "odd",
        }
    }

    pub fn other_disk(self) -> Self {
        if self == Self::Even { Self::Odd } else { Self::Even }
    }
}

/// A round also exits with 1 if the primary has damage that the disk cannot repair.
pub fn is_round_finished(done: &Done) -> bool {
    done.code == 0 || done.stderr.contains("has received everything except")
}

impl Household {
    /// Runs an admin's command, with the disk that it names plugged in.
    pub fn run_with_disk(&mut self, line: &str) -> Done {
        let named = self.disks.iter().find(|(_, disk)| line.split(' ').any(|word| word == disk.name));
        let Some((&location, _)) = named else { return self.shell.change(ADMIN, line) };

        let mut done = self.run_plugged_in(location, line);
        let must_adopt = !is_round_finished(&done) && output(&done).contains("--adopt");
        if must_adopt && self.disks[&location].is_unchecked {
            self.run_plugged_in(location, &format!("{} --adopt", self.add_command(location)));
            done = self.run_plugged_in(location, line);
        }
        if is_round_finished(&done) && !line.contains("copy free") {
            self.record_round(location);
        }
        done
    }

    /// The disk whose name a message quotes.
    pub fn disk_named_in(&self, message: &str) -> Option<Location> {
        self.disks.iter().find(|(_, disk)| message.contains(&format!("{:?}", disk.name))).map(|(location, _)| *location)
    }

    /// Runs an admin's command that names no disk, and may or may not run a round of the one that is plugged in.
    pub fn run_beside_disk(&mut self, location: Location, line: &str) -> Checked<Done> {
        let earlier_round = self.last_round_began_ms(location)?;
        let done = self.run_plugged_in(location, line);
        if self.last_round_began_ms(location)? != earlier_round {
            self.record_round(location);
        }
        Ok(done)
    }

    fn last_round_began_ms(&self, location: Location) -> Checked<Option<u64>> {
        let name = self.disks[&location].name.as_str();
        let copies = self.shell.list("storage copy list", "copies")?;
        Ok(copies.iter().find(|copy| copy["name"] == name).and_then(|copy| copy["round"]["began_ms"].as_u64()))
    }

    fn run_plugged_in(&self, location: Location, line: &str) -> Done {
        self.shell.system(&format!("mount --bind {} usb", location.mount_point()));
        let done = self.shell.change(ADMIN, line);
        self.shell.system("umount --lazy usb");
        done
    }

    fn record_round(&mut self, location: Location) {
        self.newest_disk = location;
        for machine in &mut self.machines {
            machine.record_round();
        }
        let disk = self.disks.get_mut(&location).unwrap();
        disk.last_round_ms = self.shell.now_ms();
        disk.is_unchecked = false;
        disk.root_key = fs::read_to_string(self.shell.path("home/root.json")).unwrap();
        disk.sheet = self.shell.run(ADMIN, "sheet").stdout;
    }

    /// Puts an empty disk with a new name into service.
    pub fn add_disk(&mut self, location: Location) -> Checked {
        self.shell.system(&format!("rm -rf {}/*", location.mount_point()));
        self.hidden_rot.remove(&location);
        self.disks_added += 1;
        let name = format!("{}-{}", location.mount_point(), self.disks_added);
        self.disks.insert(location, Disk { name, port: reserve_port(), ..Disk::default() });
        let done = self.run_with_disk(&self.add_command(location));
        Rule::CommandSucceeds.require(is_round_finished(&done), "the disk is not added")
    }

    pub fn add_command(&self, location: Location) -> String {
        let Disk { name, port, .. } = &self.disks[&location];
        format!("storage copy add {name} --dir usb --any-dir --no-service --port {port}")
    }

    /// Follows a rebuild, whose ledger backup may be older than a disk. The disks that it knows stay away until their
    /// next visits.
    pub fn reconnect_disks(&mut self) -> Checked {
        let copies = self.shell.list("storage copy list", "copies")?;
        self.disks.retain(|_, disk| copies.iter().any(|copy| copy["name"] == *disk.name));
        for name in copies.iter().map(|copy| text(&copy["name"])) {
            if self.disks.values().all(|disk| disk.name != name) {
                self.confirm(ADMIN, &format!("storage copy remove {name}"))?;
            }
        }

        for location in DISKS {
            match self.disks.get_mut(&location) {
                Some(disk) => disk.is_unchecked = true,
                None => self.add_disk(location)?,
            }
            // `setup` fills the new primary by a round of the disk from which it rebuilds.
            let began_ms = self.last_round_began_ms(location)?.unwrap_or_default();
            let disk = self.disks.get_mut(&location).unwrap();
            disk.last_round_ms = disk.last_round_ms.max(began_ms);
        }
        Ok(())
    }

    /// After a round that succeeds, the disk has every machine's newest snapshot.
    pub fn visit(&mut self, location: Location) -> Checked {
        let disk = self.disks.get(&location).expect("only a removable disk can be visited");
        let rule = if disk.is_unchecked { Rule::DiskContinues } else { Rule::CommandSucceeds };
        let done = self.run_with_disk(&format!("storage copy run {}", disk.name));
        if done.code != 0 || !self.hidden_rot.is_empty() {
            let is_full = self.full.is_some() && done.code == 1;
            return rule.require(is_round_finished(&done) || is_full, "the round has failed");
        }
        for index in 0..self.machines.len() {
            if let Some(newest) = self.standing(index)?.whole().last() {
                let is_copied = self.restores(index, newest, location)?;
                Rule::CopiedRestores.require(is_copied, format!("the round has left out {}", newest.id))?;
            }
        }
        Ok(())
    }

    pub fn check_late_disks(&self) -> Checked {
        for disk in self.disks.values().filter(|disk| disk.last_round_ms + LATE_MS < self.shell.now_ms()) {
            let names_disk = |issue: &Issue| issue.kind == "copy_late" && issue.text.contains(&disk.name);
            let is_reported = settles(|| Ok(self.issues()?.iter().any(names_disk)))?;
            Rule::LateCopyIsReported.require(is_reported, format!("{} is not missed", disk.name))?;
        }
        Ok(())
    }

    pub fn rot(&mut self, location: Location, age: usize) -> Checked {
        if location == Location::Primary {
            self.expect_damage()?;
        }
        let mut packs = files_below(&self.shell.path(location.mount_point()));
        packs.retain(|path| ["buckets", "pack"].iter().all(|name| path.iter().any(|part| part == *name)));
        packs.sort_by_cached_key(|path| Reverse(fs::metadata(path).and_then(|metadata| metadata.modified()).ok()));
        let Some(pack) = packs.iter().cycle().nth(age) else { return Ok(()) };
        // A prune may have just deleted it.
        let Ok(mut bytes) = fs::read(pack) else { return Ok(()) };

        let offset = bytes.len() / 4;
        bytes[offset] ^= 1;
        self.shell.comment(&format!("byte {offset} of {} rots", pack.display()));
        fs::write(pack, bytes).unwrap();
        self.hidden_rot.insert(location);
        self.has_damage = true;
        Ok(())
    }

    /// Reads every object of the locations that have rotted, as the leader does once a month. Without that, the program
    /// may never learn of the rot, and has no advice to give.
    pub fn scrub(&mut self) -> Checked {
        for location in std::mem::take(&mut self.hidden_rot) {
            let name = match self.disks.get(&location) {
                Some(disk) => disk.name.clone(),
                None => text(&self.shell.list("storage copy list", "primaries")?[0]["name"]),
            };
            let done = self.run_with_disk(&format!("storage copy run {name} --read"));
            Rule::CommandSucceeds.require(matches!(done.code, 0 | 1), "the location cannot be read")?;
        }
        Ok(())
    }

    pub fn fill(&mut self, location: Location) -> Checked {
        let directory = location.mount_point();
        let space = rustix::fs::statvfs(self.shell.path(directory)).unwrap();
        self.shell.resize(directory, (space.f_blocks - space.f_bfree) * space.f_frsize + (1 << 20));
        self.shell.system(&format!("! cat /dev/zero >{directory}/ballast"));
        self.full = Some(location);

        self.work_on_every_machine()?;
        if location != Location::Primary {
            self.visit(location)?;
        }
        self.check_claims()?;

        self.shell.comment("the admin enlarges the disk");
        self.shell.resize(directory, LARGE);
        self.full = None;
        if location == Location::Primary {
            self.work_on_every_machine()?;
        } else {
            self.visit(location)?;
        }
        let has_space = settles(|| Ok(self.issues()?.iter().all(|issue| issue.kind != "storage_full")))?;
        Rule::AdviceCures.require(has_space, "the enlarged disk is still called full")
    }
}
