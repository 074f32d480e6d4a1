//! A scenario in which months pass, so that prunes drop the records of purged snapshots. Each seed plays one episode.
//!
//! Invariant: dropping a record changes no list of kept snapshots, ends no hold, and hides no commit that the ledger has
//! lost (I23). `checks` judges every prune. The periods have their real lengths, and every episode must see a drop.

mod checks;
mod forgery;
mod holds;
mod series;
mod sites;
mod voters;

use super::{
    Scenario, copies,
    pruning::directed::{
        director::{Director, Episode},
        options, plan,
    },
    stage::{ORCHESTRATORS, comeback},
};
use crate::world::World;

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "drops",
    about: "old records are dropped beside holds, an absent voter, an old disk, an old copy and a forged ledger",
    options,
    plan,
    panics: &[],
    play,
};

const VOTER: &str = "a voter misses the purge and the drop";
const PINNED: &str = "a leader drops a pinned snapshot";
const OLD_COPY: &str = "the cluster is rebuilt from a two-month-old copy";
const OLD_DISK: (&str, Episode) = ("the orchestrators start from old disks", sites::orchestrators_have_old_disks);
const RANDOM: (&str, Episode) = ("a series changes at random", holds::series_changes_at_random);

/// The cheap episodes occur several times, because three orchestrators cost much more than one.
const EPISODES: &[(&str, Episode)] = &[
    (VOTER, voters::voter_misses_purge_and_drop),
    (PINNED, voters::leader_drops_pinned_snapshot),
    ("a series shrinks, and half of the loss returns", holds::half_of_loss_returns),
    OLD_DISK,
    (OLD_COPY, sites::rebuild_from_old_copy),
    RANDOM,
    OLD_DISK,
    RANDOM,
    RANDOM,
    RANDOM,
];

fn play(world: &mut World) -> anyhow::Result<()> {
    // `Director::play` makes the same choice.
    let (name, _) = EPISODES[(world.seed() % EPISODES.len() as u64) as usize];
    let (mut director, member) = if name == OLD_COPY {
        copies::found(world, &SCENARIO, 1)?
    } else {
        let size = if [VOTER, PINNED, OLD_DISK.0].contains(&name) { ORCHESTRATORS } else { 1 };
        let mut director = Director::found_on(world, &SCENARIO, size, None)?;
        let member = director.join()?;
        (director, member)
    };
    director.play(member, EPISODES, 1)?;
    if world.has_ended() { Ok(()) } else { comeback::invariant_everything_comes_back(world) }
}
