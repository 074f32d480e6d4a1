//! Collects the keys that the check of deletions needs from the clients' key files.

use std::collections::{BTreeMap, BTreeSet};

use actors_client::ClientProfile;
use protocol::{
    format::{
        keys::{IndexKeys, KeeperKey},
        node::NodeKeys,
    },
    ids::{ClientId, DomainId},
};

use crate::world::World;

/// The keys that open the tables of packs, and the references in tree nodes.
#[derive(Default)]
pub struct Keys {
    pub index: BTreeMap<DomainId, IndexKeys>,
    pub keepers: BTreeMap<ClientId, Vec<KeeperKey>>,
    /// The key files that were read already.
    seen: BTreeSet<Vec<u8>>,
}

impl Keys {
    /// Adds the keys that are on any machine now, or of which a copy was kept.
    pub fn refresh(&mut self, world: &World) {
        let on_disks = world.nodes().into_iter().filter_map(|node| world.disk(node)?.small_file("client"));
        for file in on_disks.chain(world.copies().all().into_values().map(|copy| copy.keys)) {
            if self.seen.insert(file.clone()) {
                self.add(&file);
            }
        }
    }

    fn add(&mut self, file: &[u8]) {
        let disk = testkit::MemoryDisk::default();
        disk.set("client", file);
        let Ok((profile, enrollment, welcome)) = ClientProfile::load_enrolled(&disk) else { return };
        self.index.entry(enrollment.domain).or_insert_with(|| welcome.index.clone()).add_missing(&welcome.index);
        for keys in profile.all_keys() {
            let known = self.keepers.entry(keys.client()).or_default();
            for own in &keys.author().own_secrets {
                let keeper = *NodeKeys::new(&own.secret).keeper();
                if !known.contains(&keeper) {
                    known.push(keeper);
                }
            }
        }
    }
}
