//! Edits the Raft snapshot on an orchestrator's disk, as a compromised leader could before it sends the snapshot.

use actors_net::db::{self, Db};
use anyhow::ensure;
use control::ledger::{ClientPart, PartKey};
use protocol::{
    codec,
    format::commit::CommitFacts,
    ids::ClientId,
    replicated::{Comparison, Disposition, Extent, Floor, SnapshotRecord},
};
use redb::{Durability, ReadableTable, TableDefinition};
use serde::{Serialize, de::DeserializeOwned};

use crate::scenario::{pruning::directed::director::Script, stage::Player};

const DATABASE: db::DbSpec = db::DbSpec { name: "ledger", remedy: "" };
const PARTS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("parts");

/// Removes a snapshot's record and all that belongs to it, and raises the floor as a drop would.
pub async fn cut_record(me: Player<Script>, client: ClientId, commit: CommitFacts) -> anyhow::Result<()> {
    let database = Db::open(&me.env, DATABASE).await?;
    let stored = database.read(|transaction| {
        let table = transaction.open_table(PARTS)?;
        let rows = table.iter()?.map(|row| row.map(|(key, part)| (key.value().to_vec(), part.value().to_vec())));
        Ok(rows.collect::<Result<Vec<_>, _>>()?)
    })?;

    let mut forged = Vec::new();
    let mut has_floor = false;
    for (key, bytes) in stored {
        let part = match decode(&key)? {
            PartKey::Client(owner, part) if owner == client => part,
            _ => continue,
        };
        let sequence = commit.sequence;
        let bytes = match part {
            ClientPart::Snapshots(..) => without(&bytes, |record: &SnapshotRecord| record.commit.sequence == sequence)?,
            ClientPart::Dispositions(..) => without(&bytes, |entry: &(u64, Disposition)| entry.0 == sequence)?,
            ClientPart::Extents(..) => without(&bytes, |entry: &(u64, Extent)| entry.0 == sequence)?,
            ClientPart::Comparisons(..) => without(&bytes, |entry: &(u64, Comparison)| entry.0 == sequence)?,
            ClientPart::Floor(_) => {
                has_floor = true;
                let floor: Floor = decode(&bytes)?;
                codec::encode(&Floor { lease: floor.lease.max(commit.lease), dropped: floor.dropped + 1, ..floor })
            }
            _ => continue,
        };
        forged.push((key, bytes));
    }
    ensure!(has_floor, "the Raft snapshot is older than the drop");

    let written = database.write(Durability::Immediate, move |transaction| {
        let mut table = transaction.open_table(PARTS)?;
        for (key, bytes) in &forged {
            table.insert(key.as_slice(), bytes.as_slice())?;
        }
        Ok(())
    });
    Ok(written.await?)
}

/// Removes entries from an encoded list.
fn without<T: Serialize + DeserializeOwned>(bytes: &[u8], is_cut: impl Fn(&T) -> bool) -> anyhow::Result<Vec<u8>> {
    let mut entries: Vec<T> = decode(bytes)?;
    entries.retain(|entry| !is_cut(entry));
    Ok(codec::encode(&entries))
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> anyhow::Result<T> {
    Ok(codec::decode("part of the ledger", bytes)?)
}
