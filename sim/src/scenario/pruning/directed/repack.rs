//! Repacking on a storage that loses objects, is exchanged or is full, among strangers, and across a key rotation.
//!
//! Invariant: a pack is deleted only if every member who needs one of its chunks can read another copy (I13), also with
//! nothing but old keys and the storage (I8). No deleted object counts as damage (I16).

use anyhow::{Context, ensure};
use bytes::Bytes;
use protocol::{
    names::{ObjectKey, ObjectPrefix},
    record::Trust,
    replicated::PruneAction,
};

use super::{
    director::{Director, Episode},
    members::{AT_COMMIT, FILE_BYTES, Member},
    options, plan,
};
use crate::{
    kernel::fault::{Fault, Lapse, Method},
    scenario::{
        Scenario,
        stage::admin::{THOROUGH, is_idle},
    },
    world::World,
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "repack",
    about: "packs are repacked while the storage fails, strangers share chunks, and keys are rotated",
    options,
    plan,
    panics: &[],
    play,
};

const EPISODES: &[(&str, Episode)] = &[
    ("a tree is unreadable", tree_is_unreadable),
    ("a copy is damaged", copy_is_damaged),
    ("the storage is exchanged or full", storage_is_exchanged_or_full),
    ("two members store one chunk", two_members_store_one_chunk),
];
const EPISODES_PER_RUN: usize = 3;

fn play(world: &mut World) -> anyhow::Result<()> {
    let trust = world.stream("repack").chance(500_000).then_some(Trust::Untrusting);
    let mut director = Director::found(world, &SCENARIO, trust)?;
    let member = director.join()?;
    director.join()?;
    director.play(member, EPISODES, EPISODES_PER_RUN)?;
    if director.stream.chance(500_000) {
        keys_rotate_after_a_machine_is_lost(&mut director)?;
    }
    director.conclude()
}

fn is_pack(key: &ObjectKey) -> bool {
    matches!(key.prefix, ObjectPrefix::Pack(_))
}

/// The directories of a kept snapshot are missing for a while. Its file would look unneeded, so the run has to stop.
fn tree_is_unreadable(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let made = director.make_half_used_pack(member)?;
    let trees =
        director.take_away(|key, len| is_pack(key) && key.name.lease == made.facts.lease && len < FILE_BYTES)?;
    let problem = director.try_prune(THOROUGH)?;
    ensure!(problem.is_some(), "I13: a prune has run although it could not read a snapshot's directories");
    director.put_back(trees);
    director.prune()?;
    director.restore(member, made.id)?;
    back_up_again(director, member)
}

/// A repacked copy rots or vanishes between the fence and the second mark, so its source has to stay.
fn copy_is_damaged(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let made = director.make_half_used_pack(member)?;
    director.prune_to_fence()?;
    let is_copy = |key: &ObjectKey, len| is_pack(key) && key.name.lease > made.facts.lease && len >= FILE_BYTES;
    if director.stream.chance(300_000) {
        let copies = director.take_away(is_copy)?;
        director.prune()?;
        director.put_back(copies);
    } else {
        let world = &*director.stage.world;
        for target in director.objects(is_copy) {
            let mut bytes = world.store().object(&target).context("a listed object is there")?.to_vec();
            // One byte of every file in it.
            for byte in bytes.iter_mut().skip(FILE_BYTES as usize / 2).step_by(FILE_BYTES as usize) {
                *byte ^= 1;
            }
            world.store().disk(|disk| disk.tamper(world.wall_ms(), &target, Some(Bytes::from(bytes))));
        }
        director.prune()?;
    }
    director.restore(member, made.id)?;
    back_up_again(director, member)
}

/// During a run the storage shows an empty or older disk, or refuses some writes for lack of space.
fn storage_is_exchanged_or_full(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let made = director.make_half_used_pack(member)?;
    director.order(PruneAction::Run(THOROUGH))?;
    let world = &*director.stage.world;
    let stream = &mut director.stream;
    let at = world.now() + std::time::Duration::from_millis(stream.below(4_000));
    match stream.below(3) {
        0 => {
            let method = Some(Method::Put);
            let times = 1 + stream.below(3) as u32;
            world.schedule(at, Fault::StorageLapse { node: None, method, lapse: Lapse::Full, times });
        }
        1 => world.schedule(at, Fault::StorageDiskExchanged { by_ms: u64::MAX }),
        _ => world.schedule(at, Fault::StorageDiskExchanged { by_ms: stream.below(4_000) }),
    }
    let lasts = 5 + stream.below(6);
    director.pass(lasts)?;
    let world = &*director.stage.world;
    world.store().calm(world.wall_ms());
    director.await_pruning(is_idle)?;
    back_up_again(director, member)?;
    director.await_pruning(is_idle)?;
    director.restore(member, made.id)
}

/// Two members store the same file at the same time. Among strangers, the older of the two packs stays private.
fn two_members_store_one_chunk(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let other = *director.members.last().context("two have joined")?;
    let contents = director.fresh::<1>();
    let held = director.hold_backup(other, &contents, AT_COMMIT)?;
    let first = director.back_up(member, &contents)?;
    let second = director.resume(held)?;
    director.prune()?;
    director.restore(member, first.id)?;
    director.restore(other, second.id)
}

/// A machine is lost, the domain gets new keys, and the machine's pack is repacked. The restore at the end of every run
/// then reads its snapshot with the old keys.
fn keys_rotate_after_a_machine_is_lost(director: &mut Director<'_>) -> anyhow::Result<()> {
    let lost = director.join()?;
    director.make_half_used_pack(lost)?;
    director.revoke(lost)?;
    let domain = director.domain.id;
    director.admin("domain rotate", move |it| async move {
        // It has the secrets of before.
        it.me.info.copies.forget_token();
        Ok(it.me.decide(|| it.operator.rotate_domain(&domain)).await.map(drop)?)
    })?;
    director.prune()
}

/// Before each backup the orchestrators compare the storage with the index, and so notice what has returned.
fn back_up_again(director: &mut Director<'_>, member: Member) -> anyhow::Result<()> {
    let contents = director.fresh::<1>();
    director.back_up(member, &contents).map(drop)
}
