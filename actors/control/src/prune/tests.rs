use std::collections::BTreeSet;

use proptest::prelude::*;
use protocol::{format::pack, ids::ChunkId, replicated::PruneOptions};

use super::*;

const LEN: u32 = 100;
const KEPT: ChunkNeed = ChunkNeed { client: 0, is_kept: true, is_node: false };

fn id(number: u8) -> ChunkId {
    ChunkId([number; 32])
}

struct Domain {
    chunks: ChunkTable,
    packs: Vec<PackState>,
    client_bytes: Vec<u64>,
}

impl Domain {
    fn mark(&mut self, id: &ChunkId, need: ChunkNeed) -> Option<u64> {
        self.chunks.mark(id_prefix(id), need, &mut self.client_bytes)
    }

    fn plan(&self, max_unused: u8) -> PrunePlan {
        self.plan_with(RepackRules { max_unused, spares_mostly_needed: false })
    }

    fn plan_with(&self, repacking: RepackRules) -> PrunePlan {
        let mut tallies = PackTallies::new(&self.packs, &self.client_bytes);
        tallies.add(&self.chunks, &self.packs);
        tallies.plan(&self.packs, repacking, protocol::limits::PRUNE_BATCH_MAX)
    }

    /// The number of each pack to repack, with the positions of the chunks to copy.
    fn sources(&self, plan: &PrunePlan) -> Vec<(u32, Vec<u32>)> {
        let mut useful = BTreeSet::new();
        for copies in self.chunks.needed_chunks() {
            for_each_useful_copy(copies, &self.packs, |row, _| _ = useful.insert((row.pack, row.offset / LEN)));
        }
        let positions = |pack: u32| useful.iter().filter(|it| it.0 == pack).map(|it| it.1).collect();
        plan.packs_to_repack.iter().map(|pack| (*pack, positions(*pack))).collect()
    }
}

/// Packs with these chunks, all published for the whole domain.
fn stored<P: AsRef<[u8]>>(contents: &[P]) -> Domain {
    let mut rows = Vec::new();
    let mut packs = Vec::new();
    for (number, ids) in (0..).zip(contents.iter().map(P::as_ref)) {
        let table = (0..).zip(ids).map(|(at, it)| pack::PackedChunk { id: id(*it), offset: at * LEN, len: LEN });
        rows.extend(table.map(|row| ChunkCopy::new(number, &row)));
        packs.push(PackState {
            len: LEN * ids.len() as u32,
            key_number: 1,
            indexed_for: IndexedFor::AllMembers,
            ..PackState::default()
        });
    }
    Domain { chunks: ChunkTable::new(rows), packs, client_bytes: Vec::new() }
}

fn needing(mut chunks: Domain, ids: &[u8]) -> Domain {
    for it in ids.iter() {
        assert_eq!(chunks.mark(&id(*it), KEPT), Some(LEN.into()));
    }
    chunks
}

#[test]
fn a_bucket_keeps_mostly_needed_packs_unless_a_limit_is_given() {
    let mut chunks = needing(stored(&[[1, 2, 3, 4], [5, 6, 7, 8]]), &[1, 2, 3, 5, 6]);
    let repacked = |chunks: &Domain, given, is_bucket| {
        let options = PruneOptions { max_unused: max_unused_option(given), ..PruneOptions::default() };
        chunks.plan_with(RepackRules::new(options, is_bucket)).packs_to_repack
    };
    assert_eq!(repacked(&chunks, None, true), [1]);
    assert_eq!(repacked(&chunks, Some(10), true), [1, 0]);
    assert_eq!(repacked(&chunks, None, false), [1, 0]);
    chunks.packs[0].indexed_for = IndexedFor::Nobody;
    assert_eq!(repacked(&chunks, None, true), [0, 1], "a repair is not postponed");
}

#[test]
fn the_emptiest_packs_are_repacked_until_little_enough_is_unused() {
    let chunks = needing(stored(&[&[1, 2, 3, 4], &[5, 6, 7, 8], &[9, 10, 11, 12]]), &[1, 2, 3, 6]);
    assert_eq!((chunks.plan(100).dead_packs, chunks.sources(&chunks.plan(100))), (vec![2], vec![]));
    let plan = chunks.plan(20);
    assert_eq!(chunks.sources(&plan), [(1, vec![1])]);
    assert_eq!((plan.usage.live, plan.usage.freeable, plan.usage.unused, plan.usage.to_copy), (400, 700, 100, 100));
    assert_eq!(chunks.sources(&chunks.plan(0)), [(1, vec![1]), (0, vec![0, 1, 2])]);
}

#[test]
fn a_pack_that_a_backup_may_use_stays() {
    let mut chunks = stored(&[[1], [2]]);
    chunks.packs[0].is_pending = true;
    assert_eq!((chunks.plan(0).dead_packs, chunks.plan(0).usage.pending), (vec![1], 100));
}

#[test]
fn a_duplicate_goes_only_if_everybody_can_read_the_other_copy() {
    let twice = |change: fn(&mut PackState)| {
        let mut chunks = needing(stored(&[[1], [1]]), &[1]);
        change(&mut chunks.packs[0]);
        chunks.plan(0).dead_packs
    };
    assert_eq!(twice(|_| {}), [1]);
    assert_eq!(twice(|pack| pack.is_suspect = true), [0]);
    assert_eq!(twice(|pack| pack.indexed_for = IndexedFor::SomeMembers), [0]);
    assert_eq!(twice(|pack| pack.key_number = 2), [0], "older recovery kits do not open the newer key");
    assert_eq!(twice(|pack| (pack.key_number, pack.indexed_for) = (0, IndexedFor::SomeMembers)), [0; 0]);
}

#[test]
fn a_damaged_pack_is_repacked_once_its_needed_chunks_are_intact_under_a_newer_key() {
    let sources = |newer: &[u8], indexed| {
        let mut chunks = needing(stored(&[&[1, 2], newer]), &[1, 2]);
        chunks.packs[0].is_suspect = true;
        (chunks.packs[1].key_number, chunks.packs[1].indexed_for) = (2, indexed);
        chunks.sources(&chunks.plan(100))
    };
    assert_eq!(sources(&[1, 2], IndexedFor::AllMembers), [(0, vec![0, 1])]);
    assert_eq!(sources(&[1], IndexedFor::AllMembers), [], "a copy of the storage may still repair the other chunk");
    assert_eq!(sources(&[1, 2], IndexedFor::SomeMembers), []);
}

#[test]
fn a_needed_chunk_that_the_index_lacks_is_repacked() {
    let mut chunks = needing(stored(&[[1, 2]]), &[1, 2]);
    chunks.packs[0].indexed_for = IndexedFor::Nobody;
    assert_eq!(chunks.sources(&chunks.plan(100)), [(0, vec![0, 1])]);
}

#[test]
fn usage_distinguishes_own_from_shared_and_forgotten_bytes() {
    let mut chunks = stored(&[[1, 2, 3, 4]]);
    for (client, is_kept, number) in
        [(0, true, 1), (0, true, 1), (0, true, 2), (0, false, 3), (0, false, 4), (1, true, 2), (1, true, 3)]
    {
        chunks.mark(&id(number), ChunkNeed { client, is_kept, is_node: false });
    }
    assert_eq!(chunks.mark(&id(9), KEPT), None);
    assert_eq!(chunks.plan(0).own_and_shared, [(100, 100), (100, 100)]);
    assert_eq!((chunks.plan(0).usage.live, chunks.plan(0).usage.forgotten), (300, 100));
}

proptest! {
    #[test]
    fn a_lookup_finds_every_copy_however_the_ids_are_spread(
        packs in proptest::collection::vec(proptest::collection::vec(prop_oneof![any::<u8>(), 0..3u8, 253..=255u8], 0..20), 0..8),
    ) {
        let mut chunks = stored(&packs);
        for number in 0..=u8::MAX {
            let copies = packs.iter().flatten().filter(|it| **it <= number).count();
            chunks.mark(&id(number), KEPT);
            prop_assert_eq!(chunks.chunks.needed_chunks().flatten().count(), copies, "id {}", number);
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
            pack.indexed_for = [IndexedFor::Nobody, IndexedFor::SomeMembers, IndexedFor::AllMembers][usize::from(*indexed)];
            pack.key_number = *key;
            pack.is_pending = *state == 0;
            pack.is_suspect = *state == 1;
        }
        let needed: BTreeSet<u8> = needed.into_iter().filter(|it| chunks.mark(&id(*it), KEPT).is_some()).collect();
        let plan = chunks.plan(max_unused);
        let dead = &plan.dead_packs;
        let sources = chunks.sources(&plan);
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
