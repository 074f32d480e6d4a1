//! A scenario of false uploads. One member commits index segments that list many nonexistent packs, or uploads many
//! invalid packs without their segment. An honest member then backs up.
//!
//! Checks (I16): one member cannot fill the suspect set and crowd out others' reports. The honest member's data is
//! still published, and it restores and verifies.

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
/// The probability that the dishonest member uploads invalid packs instead of listing nonexistent ones.
const STORED_PPM: u32 = 300_000;
/// Each leader accepts `UNVERIFIED_SUSPECTS_MAX` suspects from one member, and a run may have two leaders in turn.
const ACCEPTED_SUSPECTS_MAX: usize = 2 * limits::UNVERIFIED_SUSPECTS_MAX;
/// The number of false packs.
const PACKS: usize = ACCEPTED_SUSPECTS_MAX + 200;

/// The state that the machines and the checker share.
#[derive(Debug, Default)]
struct Script {
    token: Option<String>,
    /// Whether the dishonest member uploads invalid packs instead of listing nonexistent ones.
    stores: bool,
    /// Whether the dishonest member has committed.
    committed: bool,
    /// The number of suspect objects once publishing has caught up.
    suspects: Option<usize>,
    /// Whether the honest member has restored its backup.
    restored: bool,
}

fn options(_: u64) -> Options {
    Options::default()
}

/// The dishonest member is the only fault.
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
    stage.wait("publication", |script| script.suspects.is_some())?;
    let suspects = stage.script().suspects.unwrap_or_default();
    ensure!(suspects <= ACCEPTED_SUSPECTS_MAX, "I16: {suspects} objects are suspect on the word of one member");
    stage.wait("restored snapshot", |script| script.restored)
}
