//! Scenarios for the copies of a storage: two random ones, and the accidents for which the design has a rule.
//!
//! They use the `Director` of the pruning scenarios, and `stage::needs` checks every write and delete (I21, I22). Each
//! play ends the run itself, because the epilogue of the other scenarios assumes a single location.

mod checks;
mod commands;
pub mod disks;
pub mod erasure;
mod faults;
pub mod lag;
pub mod random;
pub mod recovery;
pub mod rounds;

use protocol::{
    ids::RepositoryId,
    record::{Storage, StorageCredential},
};

pub(in crate::scenario) use self::commands::ROUND;
use super::{
    Scenario,
    pruning::directed::{director::Director, members::Member},
    stage::{ORCHESTRATORS, founding},
};
use crate::{env::store::address, world::World};

/// The probability that a run has three orchestrators. A single one is much cheaper to simulate.
const REPLICATED_PPM: u32 = 100_000;

/// A location of the repository, by the first label of its host name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::scenario) struct Site(&'static str);

/// The first primary.
pub(in crate::scenario) const MAIN: Site = Site("storage");
const OFFSITE: Site = Site("offsite");
/// The removable disks.
pub(in crate::scenario) const USB: Site = Site("usb");
const SECOND_USB: Site = Site("drawer");

impl Site {
    fn storage(self, repository: RepositoryId) -> Storage {
        let main = founding::storage(repository);
        if self == MAIN {
            main
        } else {
            Storage { name: self.0.into(), endpoint: format!("https://{}.example", self.0), ..main }
        }
    }

    fn credential(self) -> StorageCredential {
        if self == MAIN { founding::credential() } else { StorageCredential::new(self.0, "a copy's secret") }
    }

    /// The part that the addresses of its objects share.
    fn root(self) -> String {
        self.address("")
    }

    fn address(self, path: &str) -> String {
        address(&self.storage(RepositoryId([0; 16])), path)
    }
}

/// Draws the number of orchestrators.
fn cluster_size(world: &World) -> u32 {
    if world.stream("cluster size").chance(REPLICATED_PPM) { ORCHESTRATORS } else { 1 }
}

/// Founds a cluster with one client and no copy yet.
pub(in crate::scenario) fn found<'w>(
    world: &'w mut World,
    scenario: &Scenario,
    size: u32,
) -> anyhow::Result<(Director<'w>, Member)> {
    for site in [MAIN, OFFSITE, USB, SECOND_USB] {
        let credential = site.credential();
        world.store().allow(&credential, true);
        world.store().disk(|disk| disk.locations.access_keys.insert(site.root(), credential.access_key.clone()));
    }
    let mut director = Director::found_on(world, scenario, size, None)?;
    director.set_primary(MAIN);
    let member = director.join()?;
    Ok((director, member))
}
