//! Features in combination: random histories of edits, backups in parts, interruptions, lost packs, forgetting and
//! pruning. After each step, every snapshot that was committed and not forgotten restores as it was backed up.
//!
//! `cluster` stands in for the orchestrators' ledger, and `prune` for their garbage collection.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a test says by a panic that it failed")]

mod cluster;
mod machine;
mod overwrite;
mod prune;
#[path = "../support/small.rs"]
mod small;
#[path = "../support/mod.rs"]
mod support;

use proptest::{collection::vec, prelude::*, sample::Index};

use protocol::record::Chunker;

use self::machine::{Edit, Ending, Machine};

/// These chunks are too small to be split.
const TINY_CHUNKS: Chunker = Chunker { min: 256, average: 1 << 10, max: 4 << 10 };
/// The smallest that are split.
const SPLITTABLE_CHUNKS: Chunker = Chunker { min: 4 << 10, average: 16 << 10, max: 64 << 10 };

#[derive(Debug, Clone)]
enum Step {
    /// Changes one of a few files. A backup that was paused is abandoned.
    Edit(u8, Edit),
    /// Backs up so many bytes under one lease, going on where the last one paused.
    Part(u64, Ending),
    /// Backs up in parts of so many bytes until the snapshot is complete.
    Finish(u64),
    LosePack(Index),
    Forget(Index),
    /// Forgets all snapshots but the newest few, and prunes.
    Prune {
        keep: usize,
    },
}

fn edit() -> impl Strategy<Value = Edit> {
    // Few seeds and lengths, so that files get contents back that an older snapshot had.
    let content = (0..4_u64, prop::sample::select(&[300, 9_000, 40_000, 110_000][..]));
    prop_oneof![
        8 => content.prop_map(|(seed, len)| Edit::Write { seed, len }),
        4 => (0..4_u64, any::<Index>()).prop_map(|(seed, at)| Edit::Patch { seed, at }),
        2 => (0..4_u64).prop_map(|seed| Edit::Sparse { seed }),
        4 => Just(Edit::Remove),
        1 => Just(Edit::Crowd),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let bytes = || prop_oneof![2 => 15_000..90_000_u64, 1 => Just(u64::MAX)];
    let ending = prop_oneof![
        4 => Just(Ending::Committed),
        2 => (0..8_usize).prop_map(|puts| Ending::Crash { puts }),
        2 => (0..8_usize).prop_map(|puts| Ending::Fenced { puts }),
        1 => Just(Ending::CommitRefused),
    ];
    prop_oneof![
        4 => (0..machine::FILES, edit()).prop_map(|(file, edit)| Step::Edit(file, edit)),
        6 => (bytes(), ending).prop_map(|(bytes, ending)| Step::Part(bytes, ending)),
        2 => bytes().prop_map(Step::Finish),
        3 => any::<Index>().prop_map(Step::LosePack),
        1 => any::<Index>().prop_map(Step::Forget),
        3 => (0..3_usize).prop_map(|keep| Step::Prune { keep }),
    ]
}

/// A day in the life of a database: a change, perhaps some other step, and a backup.
fn database_day() -> impl Strategy<Value = [Step; 3]> {
    let edit = prop_oneof![
        5 => (0..8_u64).prop_map(|seed| Edit::Overwrite { seed }),
        2 => (0..4_u64, any::<Index>()).prop_map(|(seed, at)| Edit::Patch { seed, at }),
        1 => any::<Index>().prop_map(|at| Edit::Truncate { at }),
        2 => (0..2_u8, any::<bool>()).prop_map(|(to, is_copy)| Edit::Move { to, is_copy }),
    ];
    let bytes = prop_oneof![30_000..90_000_u64, Just(u64::MAX)];
    (0..2_u8, edit, step(), bytes)
        .prop_map(|(file, edit, step, bytes)| [Step::Edit(file, edit), step, Step::Finish(bytes)])
}

/// Plays a history, which ends with a complete backup. Returns the number of packs that were pruned.
async fn play(machine: &mut Machine, steps: &[Step]) -> usize {
    let mut pruned = 0;
    for step in steps.iter().chain([&Step::Finish(u64::MAX)]) {
        match step {
            Step::Edit(file, edit) => machine.edit(*file, edit),
            Step::Part(bytes, ending) => _ = machine.back_up(*bytes, *ending).await,
            Step::Finish(bytes) => machine.finish(*bytes).await,
            Step::LosePack(which) => machine.lose_pack(*which),
            Step::Forget(which) => machine.cluster.forget(*which),
            Step::Prune { keep } => pruned += machine.prune(*keep),
        }
        machine.check().await;
    }
    pruned
}

fn run(steps: &[Step]) -> usize {
    run_on(&mut Machine::new(TINY_CHUNKS), steps)
}

fn run_on(machine: &mut Machine, steps: &[Step]) -> usize {
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(play(machine, steps))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, max_shrink_iters: 200, ..ProptestConfig::default() })]
    #[test]
    fn every_kept_snapshot_restores_after_every_step(steps in vec(step(), 4..16)) {
        run(&steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 8, max_shrink_iters: 200, ..ProptestConfig::default() })]
    #[test]
    fn every_version_of_a_file_with_split_chunks_restores(days in vec(database_day(), 4..10)) {
        let mut machine = Machine::new(SPLITTABLE_CHUNKS);
        run_on(&mut machine, &[Step::Finish(u64::MAX), Step::Edit(0, Edit::Overwrite { seed: 0 })]);
        prop_assert!(machine.newest_chunk_count() > 100, "the first edit has split no chunk");
        run_on(&mut machine, days.as_flattened());
    }
}

#[test]
fn prune_keeps_the_start_of_a_file_that_only_a_partial_snapshot_holds() {
    let part = Step::Part(30_000, Ending::Committed);
    assert_eq!(run(&[part.clone(), Step::Prune { keep: 1 }]), 0);
    assert!(run(&[part, Step::Prune { keep: 0 }]) > 0);
}

#[test]
fn contents_that_were_pruned_are_stored_again() {
    let write = |seed| [Step::Edit(0, Edit::Write { seed, len: 110_000 }), Step::Finish(u64::MAX)];
    assert!(run(&[&write(7)[..], &write(8), &[Step::Prune { keep: 1 }], &write(7)].concat()) > 0);
}
