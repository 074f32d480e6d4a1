//! Pins the ledger that each stored sample's Raft log replays to, in `tests/samples/ledgers`.
//!
//! A changed rule in the ledger gives an old log another meaning, and nothing else would report that.

use std::{collections::BTreeMap, fmt::Write as _, fs, path::Path};

use actors_orchestrator::consensus::types::{RaftEntry, SnapshotMeta};
use control::{Ledger, ledger::PartKey};
use openraft::EntryPayload;
use protocol::{
    codec,
    ids::{ClusterId, PublicKey},
};
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition};
use serde_json::Value;

use super::released_formats::Sample;

const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");
const PARTS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("parts");
const META: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("meta");

#[test]
fn every_sample_replays_to_its_pinned_ledger() {
    let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/samples");
    let files = fs::read_dir(&samples).unwrap().map(|file| file.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = files.filter_map(|file| Some(file.strip_suffix(".tar.zst")?.to_owned())).collect();
    // No release wrote format 1, and no orchestrator opens it.
    names.retain(|name| name != "format-1");
    assert!(names.len() >= 7, "{names:?}");

    let mut unpinned = Vec::new();
    for name in names {
        let replayed = describe_replays(&Sample::named(&name));
        let pin = samples.join(format!("ledgers/{name}.txt"));
        if let Ok(pinned) = fs::read_to_string(&pin) {
            assert!(replayed == pinned, "{name} replays to another ledger than {pin:?} has:\n{replayed}");
        } else {
            fs::write(&pin, replayed).unwrap();
            unpinned.push(pin);
        }
    }
    assert!(unpinned.is_empty(), "these pins were missing and have been written, so commit them: {unpinned:?}");
}

/// Replays the log from its first entry if it is complete, and from the Raft snapshot if there is one.
fn describe_replays(sample: &Sample) -> String {
    let entries = read_log(sample);
    let mut text = String::new();
    if entries.first().is_some_and(|entry| entry.log_id.index == 0) {
        text += "From the first entry\n";
        text += &describe_replay(empty_ledger(sample), &entries);
    }
    if let Some((last_index, ledger)) = read_raft_snapshot(sample) {
        let covered = entries.partition_point(|entry| entry.log_id.index <= last_index);
        writeln!(text, "From the Raft snapshot at entry {last_index}").unwrap();
        text += &describe_replay(ledger, &entries[covered..]);
    }
    assert!(!text.is_empty(), "the sample has neither a complete log nor a Raft snapshot");
    text
}

fn empty_ledger(sample: &Sample) -> Ledger {
    let cluster: Value = serde_json::from_slice(&fs::read(sample.file("home/cluster.json")).unwrap()).unwrap();
    let root: PublicKey = cluster["root"].as_str().unwrap().parse().unwrap();
    Ledger::new(ClusterId::of_root(&root), root, 1)
}

fn read_log(sample: &Sample) -> Vec<RaftEntry> {
    let database = Database::open(sample.file("orchestrator/log")).unwrap();
    let table = database.begin_read().unwrap().open_table(ENTRIES).unwrap();
    table.iter().unwrap().map(|row| codec::decode("log entry", row.unwrap().1.value()).unwrap()).collect()
}

/// The index of the last entry in the Raft snapshot, and its ledger.
fn read_raft_snapshot(sample: &Sample) -> Option<(u64, Ledger)> {
    let database = Database::open(sample.file("orchestrator/ledger")).unwrap();
    let transaction = database.begin_read().unwrap();
    let meta = transaction.open_table(META).unwrap();
    let position: SnapshotMeta = codec::decode("position", meta.get("place").unwrap()?.value()).unwrap();

    let mut ledger = empty_ledger(sample);
    let parts = transaction.open_table(PARTS).unwrap();
    for part in parts.iter().unwrap() {
        let (key, bytes) = part.unwrap();
        ledger.load_part(&codec::decode("key of a part", key.value()).unwrap(), bytes.value()).unwrap();
    }
    Some((position.last_log_id.unwrap().index, ledger))
}

/// Applies entries as the orchestrator's state machine does, and describes the result with a digest for each kind of
/// part, so that a difference names its subject.
fn describe_replay(mut ledger: Ledger, entries: &[RaftEntry]) -> String {
    let mut refused = Vec::new();
    for entry in entries {
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(batch) => {
                if ledger.apply(entry.log_id.index, batch).iter().any(Result::is_err) {
                    refused.push(entry.log_id.index);
                }
            }
            EntryPayload::Membership(membership) => {
                let nodes = membership.voter_ids().map(|voter| membership.get_node(&voter).unwrap().node);
                ledger.record_voters(nodes.collect());
            }
        }
    }

    let mut kinds: BTreeMap<String, (usize, blake3::Hasher)> = BTreeMap::new();
    for (key, bytes) in ledger.parts().collect::<BTreeMap<_, _>>() {
        let (count, hasher) = kinds.entry(kind_of(key)).or_default();
        *count += 1;
        hasher.update(&codec::encode(&(key, bytes)));
    }

    let mut text = format!("  entries applied: {}\n", entries.len());
    writeln!(text, "  entries with a refused command: {refused:?}").unwrap();
    writeln!(text, "  cluster version: {}", ledger.cluster_version()).unwrap();
    for (kind, (count, hasher)) in kinds {
        writeln!(text, "  {kind:<28} {count:>2} {}", &hasher.finalize().to_hex()[..16]).unwrap();
    }
    text
}

fn kind_of(key: PartKey) -> String {
    let mut kind = match key {
        PartKey::Client(_, part) => format!("Client/{part:?}"),
        PartKey::Dedup(_, _, part) => format!("Dedup/{part:?}"),
        other => format!("{other:?}"),
    };
    kind.truncate(kind.find(['(', ' ']).unwrap_or(kind.len()));
    kind
}
