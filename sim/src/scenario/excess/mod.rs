//! A scenario of false uploads. A member stores and names far more than is there: packs that nobody stored, or packs
//! that are none, whose own segment is lost. Another backs up meanwhile.
//!
//! What must hold (I16): what is in doubt on the word of one member leaves room for what others miss; and what the
//! other stores is published all the same, restores and verifies.

mod roles;

use std::time::Duration;

use anyhow::{Context, ensure};
use protocol::limits;

use super::{
    Scenario,
    stage::{Stage, tree},
};
use crate::{
    kernel::fault::Planned,
    world::{Options, World},
};

/// The scenario.
pub const SCENARIO: Scenario = Scenario {
    name: "excess",
    about: "a member stores and names far too much, and others go on",
    options,
    plan,
    panics: &[],
    play,
};

const DEADLINE: Duration = Duration::from_secs(600);
/// On how many of a million seeds it stores packs that are none.
const STORED_PPM: u32 = 300_000;
/// Two orchestrators may lead, one after the other, and each believes it so much.
const BELIEVED_MAX: usize = 2 * limits::SUSPECTS_OWN_MAX;
/// Packs that it names or stores.
const PACKS: usize = BELIEVED_MAX + 200;

/// What the machines tell each other and the checker.
#[derive(Debug, Default)]
struct Script {
    token: Option<String>,
    /// Whether it stores what it names.
    stores: bool,
    /// Whether it has committed all that.
    committed: bool,
    /// How many objects are in doubt, once everything is published that can be.
    doubted: Option<usize>,
    /// Whether the other has everything back.
    restored: bool,
}

fn options(_: u64) -> Options {
    Options::default()
}

/// One member is trouble enough.
fn plan(_: u64) -> Vec<Planned> {
    Vec::new()
}

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stage = Stage::<Script>::set(world, &SCENARIO, DEADLINE);
    stage.orchestrators();
    stage.person("operator", roles::operate);
    stage.person("greedy", roles::exceed);
    let client = stage.person("client", roles::work);
    tree::plant_little(&stage.world.files(client).context("a client has files")?, "kept beside much that is nothing")?;
    stage.script().stores = stage.world.stream("excess").chance(STORED_PPM);
    stage.prune_in_background()?;
    stage.world.boot_all();
    stage.wait("publication", |script| script.doubted.is_some())?;
    let doubted = stage.script().doubted.unwrap_or_default();
    ensure!(doubted <= BELIEVED_MAX, "I16: {doubted} objects are in doubt on the word of one member");
    stage.wait("restored snapshot", |script| script.restored)
}
