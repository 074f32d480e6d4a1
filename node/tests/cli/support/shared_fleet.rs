//! One cluster for the cases of a subject.

use std::{cell::Cell, path::PathBuf};

use crate::support::fleet::{Done, Fleet};

/// A cluster for several cases, each of which enrolls its own machine.
pub struct SharedFleet {
    fleet: Fleet,
    token: String,
    enrolled: Cell<u32>,
}

impl SharedFleet {
    pub fn start() -> Self {
        let fleet = Fleet::ready();
        let token = fleet.token(&["--uses", "20"]);
        Self { fleet, token, enrolled: Cell::new(0) }
    }

    pub fn enroll(&self) -> Member<'_> {
        self.enrolled.set(self.enrolled.get() + 1);
        let name = format!("machine-{}", self.enrolled.get());
        self.fleet.enroll(&name, &self.token).well();
        let member = Member { fleet: &self.fleet, name };
        std::fs::create_dir(member.path("")).unwrap();
        member
    }
}

/// A machine of a `SharedFleet`, with its own directory for sources and targets.
pub struct Member<'a> {
    pub fleet: &'a Fleet,
    pub name: String,
}

impl Member<'_> {
    pub fn path(&self, name: &str) -> PathBuf {
        self.file(name).into()
    }

    pub fn file(&self, name: &str) -> String {
        self.fleet.file(&format!("{}-files/{name}", self.name))
    }

    /// Runs a command on this machine.
    pub fn run(&self, args: &[&str]) -> Done {
        self.fleet.client(&self.name, args)
    }

    /// Changes the policy of this machine alone.
    pub fn set_policy(&self, changes: &[&str]) {
        self.fleet.set(&format!("client:{}", self.name), changes);
    }
}
