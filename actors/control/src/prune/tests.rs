use std::collections::BTreeSet;

use proptest::prelude::*;
use protocol::{
    format::{
        index::PackRow,
        pack::{self, Tail},
    },
    ids::{ChunkId, Hash, LeaseId, Sha256},
    names::ObjectName,
};

use super::*;

const LEN: u32 = 100;
const KEPT: Need = Need { client: 0, is_kept: true, is_node: false };

fn id(number: u8) -> ChunkId {
    ChunkId([number; 32])
}

fn name(number: usize) -> ObjectName {
    ObjectName { lease: LeaseId { incarnation: 0, index: 1 }, hash: Sha256([number as u8; 32]) }
}

/// Packs with these chunks, all published for the whole domain.
fn stored<P: AsRef<[u8]>>(packs: &[P]) -> Chunks {
    let mut chunks = Chunks::default();
    for (number, ids) in packs.iter().map(P::as_ref).enumerate() {
        let rows: Vec<_> =
            (0..).zip(ids).map(|(at, it)| pack::Row { id: id(*it), offset: at * LEN, len: LEN }).collect();
        let row =
            PackRow { name: name(number), len: LEN * ids.len() as u32, tail: Tail { len: 0, hash: Hash([0; 32]) } };
        chunks.add(row, 1, &rows).unwrap();
        chunks.packs[number].indexed = Indexed::ForAll;
    }
    chunks.sorted()
}

fn needing(mut chunks: Chunks, ids: &[u8]) -> Chunks {
    ids.iter().for_each(|it| assert_eq!(chunks.mark(&id(*it), KEPT), Some(LEN.into())));
    chunks
}

fn dead(plan: &Plan) -> Vec<u8> {
    plan.dead.iter().map(|pack| pack.name.hash.0[0]).collect()
}

/// The number of each pack to repack, with the positions of the chunks to copy.
fn sources(plan: &Plan) -> Vec<(u8, Vec<u32>)> {
    plan.sources.iter().map(|it| (it.pack.name.hash.0[0], it.offsets.iter().map(|at| at / LEN).collect())).collect()
}

#[test]
fn the_emptiest_packs_are_repacked_until_little_enough_is_unused() {
    let chunks = needing(stored(&[&[1, 2, 3, 4], &[5, 6, 7, 8], &[9, 10, 11, 12]]), &[1, 2, 3, 6]);
    assert_eq!((dead(&chunks.plan(100)), sources(&chunks.plan(100))), (vec![2], vec![]));
    let plan = chunks.plan(20);
    assert_eq!(sources(&plan), [(1, vec![1])]);
    assert_eq!((plan.usage.live, plan.usage.freeable, plan.usage.unused, plan.usage.to_copy), (400, 700, 100, 100));
    assert_eq!(sources(&chunks.plan(0)), [(0, vec![0, 1, 2]), (1, vec![1])]);
}

#[test]
fn a_pack_that_a_backup_may_use_stays() {
    let mut chunks = stored(&[[1], [2]]);
    chunks.packs[0].is_pending = true;
    assert_eq!((dead(&chunks.plan(0)), chunks.plan(0).usage.pending), (vec![1], 100));
}

#[test]
fn a_duplicate_goes_only_if_everybody_can_read_the_other_copy() {
    let twice = |change: fn(&mut Pack)| {
        let mut chunks = needing(stored(&[[1], [1]]), &[1]);
        change(&mut chunks.packs[0]);
        dead(&chunks.plan(0))
    };
    assert_eq!(twice(|_| {}), [1]);
    assert_eq!(twice(|pack| pack.is_suspect = true), [0]);
    assert_eq!(twice(|pack| pack.indexed = Indexed::Privately), [0]);
    assert_eq!(twice(|pack| pack.key = 2), [0], "older recovery kits do not open the newer key");
    assert_eq!(twice(|pack| (pack.key, pack.indexed) = (0, Indexed::Privately)), [0; 0]);
}

#[test]
fn a_needed_chunk_that_the_index_lacks_is_repacked() {
    let mut chunks = needing(stored(&[[1, 2]]), &[1, 2]);
    chunks.packs[0].indexed = Indexed::No;
    assert_eq!(sources(&chunks.plan(100)), [(0, vec![0, 1])]);
}

#[test]
fn usage_tells_own_from_shared_and_forgotten_bytes() {
    let mut chunks = stored(&[[1, 2, 3, 4]]);
    for (client, is_kept, number) in
        [(0, true, 1), (0, true, 1), (0, true, 2), (0, false, 3), (0, false, 4), (1, true, 2), (1, true, 3)]
    {
        chunks.mark(&id(number), Need { client, is_kept, is_node: false });
    }
    assert_eq!(chunks.mark(&id(9), KEPT), None);
    assert_eq!(chunks.own_and_shared(3), [(100, 100), (100, 100), (0, 0)]);
    assert_eq!((chunks.plan(0).usage.live, chunks.plan(0).usage.forgotten), (300, 100));
}

proptest! {
    #[test]
    fn a_lookup_finds_every_copy_however_the_ids_are_spread(
        packs in proptest::collection::vec(proptest::collection::vec(prop_oneof![any::<u8>(), 0..3u8, 253..=255u8], 0..20), 0..8),
    ) {
        let chunks = stored(&packs);
        for number in 0..=u8::MAX {
            let copies = packs.iter().flatten().filter(|it| **it == number).count();
            prop_assert_eq!(chunks.homes(&id(number)).len(), copies, "id {}", number);
        }
    }

    #[test]
    fn every_needed_chunk_survives_a_plan(
        packs in proptest::collection::vec((proptest::collection::vec(0..24u8, 1..6), 0..3u8, 0..2u32, 0..8u8), 1..12),
        needed in proptest::collection::btree_set(0..24u8, 0..20),
        max_unused in 0..50u8,
    ) {
        let mut chunks = stored(&packs.iter().map(|pack| &pack.0).collect::<Vec<_>>());
        for (pack, (_, indexed, key, state)) in chunks.packs.iter_mut().zip(&packs) {
            pack.indexed = [Indexed::No, Indexed::Privately, Indexed::ForAll][usize::from(*indexed)];
            (pack.key, pack.is_pending, pack.is_suspect) = (*key, *state == 0, *state == 1);
        }
        let needed: BTreeSet<u8> = needed.into_iter().filter(|it| chunks.mark(&id(*it), KEPT).is_some()).collect();
        let plan = chunks.plan(max_unused);
        let (dead, sources) = (dead(&plan), sources(&plan));
        let mut left = BTreeSet::new();
        for (number, (ids, ..)) in (0..).zip(&packs).filter(|(number, _)| !dead.contains(number)) {
            match sources.iter().find(|(source, _)| *source == number) {
                Some((_, positions)) => left.extend(positions.iter().map(|at| ids[*at as usize])),
                None => left.extend(ids),
            }
        }
        prop_assert!(needed.is_subset(&left), "{needed:?} {left:?}");
    }
}
