//! Tests of the single conditions that keep a rewrite, a deletion or an overwrite from losing data.
//!
//! Each case differs from an accepted one in one respect, so that no other guard can stand in for the one under test.

mod deletion;
mod overwrite;
mod rewrite;
mod superseded;

use protocol::time::UnixMillis;
use repo::Snapshot;

use crate::{
    rewrite::{commit, rewriter},
    support::{START_MS, World},
};

/// A world with these files below `/src`, and no backup yet.
fn world_with(names: &[&str]) -> World {
    let world = World::new();
    write(&world, names);
    world
}

fn write(world: &World, names: &[&str]) {
    for name in names {
        world.files.write(format!("/src/{name}"), "x");
    }
}

fn exists(world: &World, path: &str) -> bool {
    world.files.metadata(path.as_ref()).is_ok()
}

/// Commits the replacement of a snapshot that the test may have edited, and loads it.
async fn replace(world: &mut World, original: Snapshot, paths: &[&str]) -> Snapshot {
    let mut rewriter = rewriter(world, paths);
    let replacement = rewriter.prepare_replacement(original, UnixMillis(START_MS - 5)).await.unwrap();
    let facts = rewriter.store(&world.context, &world.lease(), &replacement).await.unwrap();
    let object = facts.object;
    commit(world, facts);
    repo::load_snapshot(&world.context, object).await.unwrap()
}
