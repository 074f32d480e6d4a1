//! Finds the snapshots that some locations hold between them, from their bytes alone.

use std::collections::BTreeSet;

use protocol::{ids::SnapshotId, names::ObjectPrefix};

use super::{
    Needs,
    locations::{is_intact, read},
    object_key,
};
use crate::{env::store::split_address, world::World};

/// Returns the snapshots whose commit and chunks are all in intact objects of the locations with these roots.
pub fn whole_snapshots(world: &World, roots: &[String]) -> BTreeSet<SnapshotId> {
    let mut needs = Needs::default();
    needs.keys.refresh(world);
    let mut commits = Vec::new();
    for (target, _) in roots.iter().flat_map(|root| world.store().disk(|disk| disk.list(root))) {
        let Some((key, (root, path))) = object_key(&target).zip(split_address(&target)) else { continue };
        let Some(bytes) = read(world, root, path).filter(|bytes| is_intact(path, bytes)) else { continue };
        match key.prefix {
            ObjectPrefix::Pack(domain) => needs.add_pack(domain, target, &bytes),
            ObjectPrefix::Snapshot(client) => commits.push((client, SnapshotId(key.name.hash.0), bytes)),
            ObjectPrefix::Index(_) => {}
        }
    }
    let mut whole = BTreeSet::new();
    for (client, id, bytes) in commits {
        if needs.walk(client, &bytes).is_ok_and(|chunks| chunks.iter().all(|it| needs.contents.contains_key(it))) {
            whole.insert(id);
        }
    }
    whole
}
