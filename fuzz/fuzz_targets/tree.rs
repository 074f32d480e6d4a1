//! Fuzzes directory nodes, with arbitrary needed chunks.
#![no_main]

use fuzz::{bounded, node};
use libfuzzer_sys::fuzz_target;
use protocol::{
    codec::blob::Blob,
    format::{
        chunk::{ChunkRef, MessageKey, Under},
        list::Item as _,
        node::Node,
        tree::{self, Branch, Entry, Names, NodeBuilder},
    },
    ids::ChunkId,
};

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        let Some(node) = node(data) else { return };
        // The first name follows the kind byte, and in a list also the item count.
        for start in [1, 2] {
            let first = node.body.get(start..).and_then(|bytes| postcard::take_from_bytes::<Blob>(bytes).ok());
            let Some((first, _)) = first else { continue };
            match tree::decode(&node, &branch(first.clone())) {
                Ok(Names::Entries(entries)) => check(entries),
                Ok(Names::Branches(branches)) => {
                    let again = tree::decode(&Branch::encode_node(&branches), &branch(first));
                    assert_eq!(again, Ok(Names::Branches(branches)));
                }
                Err(_) => {}
            }
        }
    });
});

fn branch(first: Blob) -> Branch {
    let node = ChunkRef { id: ChunkId([0; 32]), key: MessageKey([0; 32]), len: 0, under: Under::Own(1) };
    Branch { first, node }
}

fn check(entries: Vec<Entry>) {
    for entry in &entries {
        assert!(tree::check_name(&entry.name.0).is_ok(), "no entry names a place outside its directory");
    }
    let mut builder = NodeBuilder::default();
    // The builder chooses its own boundaries, so it may split the node.
    let mut nodes: Vec<(Blob, Node)> = entries.iter().filter_map(|entry| builder.push(entry.clone())).collect();
    nodes.extend(builder.finish());
    let again = nodes.into_iter().flat_map(|(first, node)| match tree::decode(&node, &branch(first)) {
        Ok(Names::Entries(entries)) => entries,
        other => panic!("what was written is not read: {other:?}"),
    });
    assert_eq!(again.collect::<Vec<_>>(), entries);
}
