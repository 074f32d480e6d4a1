//! Tests that provoke a health issue with real processes, follow its printed advice, and see the issue clear.
//!
//! The cases of one test share a cluster, and each has a machine of its own.

mod access;
pub mod advice;
mod checks;
mod coverage;
mod damage;
mod disks;
mod fleet;
mod judged;
mod limits;
mod locations;
mod machines;
mod orchestrators;
mod pasted;
mod space;
mod storages;
mod torn;
mod upkeep;

use crate::support::fleet::{Fleet, put};

/// A cluster whose machines back up nothing outside the test's directory.
fn cluster() -> Fleet {
    Fleet::ready().with_source(&[])
}

/// A cluster with only the machine `laptop`. Its policy has the settings of `cluster`, unless `settings` has others.
fn cluster_with_laptop(settings: &[&str]) -> Fleet {
    let mut settings = [settings, &["on_battery=run"]].concat();
    if !settings.iter().any(|setting| setting.starts_with("verify=")) {
        settings.push("verify=manual");
    }
    let fleet = Fleet::ready();
    enroll(&fleet, "laptop", &settings);
    fleet
}

/// Enrolls a machine with these policy settings. Its source is the directory `NAME-files`, which has one file.
fn enroll(fleet: &Fleet, name: &str, settings: &[&str]) {
    fleet.enroll(name, &fleet.token(&[])).well();
    put(&fleet.path(&format!("{name}-files/note")), name);
    let sources = format!("sources={}", fleet.file(&format!("{name}-files")));
    fleet.set(&format!("client:{name}"), &[&[sources.as_str()], settings].concat());
}
