//! The checker's own walk of the snapshots in the storage. It shares no code with the mark, and uses no index.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, ensure};
use bytes::Bytes;
use protocol::{
    format::{
        commit::CommitObject,
        node,
        pack::{self, End},
    },
    ids::{ChunkId, SnapshotId},
    names::{ObjectKey, Place},
};

use super::Script;
use crate::{env::store::address, scenario::stage::founding, world::World};

/// I13: some pack holds every node and chunk of every snapshot that is not forgotten.
pub fn invariant_needed_data_is_stored(world: &World, script: &Script) -> anyhow::Result<()> {
    let Some((repository, index)) = &*script.storage else { return Ok(()) };
    let prefix = address(&founding::storage(*repository), "") + "/";
    let (mut chunks, mut commits) = (BTreeMap::<ChunkId, Bytes>::new(), BTreeMap::new());
    for path in world.store().objects().keys() {
        let Some(key) = path.strip_prefix(&prefix).and_then(|it| it.parse::<ObjectKey>().ok()) else { continue };
        let bytes = world.store().object(path).context("a listed object is there")?;
        match key.place {
            Place::Pack(_) => {
                let (rows, _) = pack::open_end(index, &bytes, bytes.len() as u64).and_then(End::table)?;
                chunks.extend(
                    rows.iter().map(|it| (it.id, bytes.slice(it.offset as usize..(it.offset + it.len) as usize))),
                );
            }
            Place::Snapshot(client) => _ = commits.insert(SnapshotId(key.name.hash.0), (client, bytes)),
            Place::Index(_) => {}
        }
    }
    for snapshot in script.made.difference(&script.forgotten) {
        let (client, bytes) =
            commits.get(snapshot).with_context(|| format!("I13: the commit of {snapshot} is gone"))?;
        let (keeper, commit_keys) = script.keys.get(client).context("a client has told its keys")?;
        let commit = CommitObject::open(bytes, commit_keys)?;
        let (mut unread, mut met) = ([commit.nodes, commit.held].concat(), BTreeSet::new());
        while let Some(id) = unread.pop() {
            let sealed = chunks.get(&id).with_context(|| format!("I13: node {id} of {snapshot} is in no pack"))?;
            let needs = node::needs(keeper, sealed)?;
            let missing = needs.chunks.iter().find(|chunk| !chunks.contains_key(chunk));
            ensure!(missing.is_none(), "I13: chunk {missing:?} of {snapshot} is in no pack");
            unread.extend(needs.nodes.into_iter().filter(|node| met.insert(*node)));
        }
    }
    Ok(())
}
