//! Reads the index segments published for a domain from the storage, for checkers.

use anyhow::{Context, ensure};
use protocol::{
    format::{
        index::{ChunkRow, IndexObject, PackRow},
        keys::IndexKeys,
    },
    ids::DomainId,
    names::{ObjectKey, ObjectName, ObjectPrefix},
    record::Storage,
};

use crate::{env::store::address, world::World};

/// I11: every location in a published segment holds bytes that hash to the chunk's id.
pub fn invariant_published_rows_are_true(
    world: &World,
    storage: &Storage,
    (domain, index): (DomainId, &IndexKeys),
    name: ObjectName,
) -> anyhow::Result<()> {
    let object = |key: ObjectKey| world.store().object(&address(storage, &key.to_string()));
    // A prune replaces segments. The check of I13 has already judged that deletion.
    let target = address(storage, &ObjectPrefix::Index(domain).object(name).to_string());
    if world.store().disk(|disk| disk.deleted().contains(&target)) {
        return Ok(());
    }
    let bytes =
        object(ObjectPrefix::Index(domain).object(name)).with_context(|| format!("{name} is published and gone"))?;
    for (pack, row) in rows(&bytes, index)? {
        // A missing pack becomes suspect, but its rows stay in the index.
        let Some(pack) = object(ObjectPrefix::Pack(domain).object(pack.name)) else { continue };
        let range = row.offset as usize..row.offset as usize + row.len as usize;
        let is_there = pack.get(range).is_some_and(|sealed| *blake3::hash(sealed).as_bytes() == row.id.0);
        ensure!(is_there, "I11: published segment {name} says where chunk {} is, and it is not there", row.id);
    }
    Ok(())
}

/// No segment that an orchestrator has written names this pack.
pub fn invariant_pack_is_never_published(world: &World, index: &IndexKeys, pack: ObjectName) -> anyhow::Result<()> {
    for target in world.store().objects().into_keys() {
        let key = target.find("domain/").and_then(|start| target[start..].parse::<ObjectKey>().ok());
        let Some(ObjectKey { prefix: ObjectPrefix::Index(_), name }) = key.filter(|key| key.name.lease.is_claim())
        else {
            continue;
        };
        let bytes = world.store().object(&target).context("a listed object")?;
        let is_named = rows(&bytes, index)?.iter().any(|(named, _)| named.name == pack);
        ensure!(!is_named, "I11: published segment {name} names pack {pack}, which its author did not store");
    }
    Ok(())
}

/// All rows of a segment, with their packs.
fn rows(bytes: &[u8], index: &IndexKeys) -> anyhow::Result<Vec<(PackRow, ChunkRow)>> {
    let segment = IndexObject::open(bytes, index)?;
    let mut packs: Vec<PackRow> = Vec::new();
    for block in 0..segment.block_count::<PackRow>() {
        packs.extend(segment.block::<PackRow>(bytes, block)?);
    }
    let mut rows = Vec::new();
    for block in 0..segment.block_count::<ChunkRow>() {
        for row in segment.block::<ChunkRow>(bytes, block)? {
            rows.push((*packs.get(row.pack as usize).context("a pack")?, row));
        }
    }
    Ok(rows)
}
