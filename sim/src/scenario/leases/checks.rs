//! Checks of the state on the disks, made from outside the nodes.

use anyhow::{Context, ensure};
use redb::{ReadableDatabase, ReadableTable, TableDefinition};

use crate::{
    scenario::{stage::ORCHESTRATORS, swarm::nodes},
    world::{World, open_durable},
};

/// I3: the durable vote's term is at least that of the last log entry. Otherwise the node could vote twice in a term.
pub fn invariant_votes_cover_the_log(world: &World) -> anyhow::Result<()> {
    const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");
    const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");
    // Entries and votes both begin with their term.
    let term = |bytes: &[u8]| postcard::take_from_bytes::<u64>(bytes).map(|(term, _)| term);
    for node in nodes(0..ORCHESTRATORS) {
        let disk = world.disk(node).context("an orchestrator has a disk")?;
        let Some(log) = open_durable(disk, "log")? else { continue };
        let transaction = log.begin_read()?;
        let Some(last) = transaction.open_table(ENTRIES)?.last()?.map(|(_, bytes)| term(bytes.value())).transpose()?
        else {
            continue;
        };
        let vote = transaction.open_table(META)?.get("vote")?.map(|bytes| term(bytes.value())).transpose()?;
        ensure!(vote >= Some(last), "I3: {node} has entries of term {last}, and has voted in {vote:?}");
    }
    Ok(())
}
