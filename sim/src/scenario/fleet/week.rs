//! A scenario of one week: a laptop is off at the time of its nightly backup, and is offline for three days.
//!
//! Checks: the laptop makes exactly one catch-up backup each morning. Its absence raises one `late` alert, which is
//! resolved when it returns. Its first check passes long before the monthly one is due.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use protocol::record::{Channel, Matcher, Payload, Selector, Target};

use super::{Script, Step, roles};
use crate::{
    kernel::fault::{Fault, Node},
    scenario::{
        Scenario,
        stage::{ORCHESTRATORS, Player, Stage, admin, founding, tree},
    },
    world::{Options, World},
};

/// The scenario.
pub const WEEK: Scenario = Scenario {
    name: "week",
    about: "a week of a laptop that is closed at night, and away for three days",
    options: |_| Options::default(),
    plan: |_| Vec::new(),
    panics: &[],
    play,
};

const LAPTOP: Node = Node(ORCHESTRATORS + 1);
const HOUR: Duration = Duration::from_secs(3600);
const DAY_MS: u64 = 86_400_000;
const AWAY: std::ops::Range<u32> = 3..6;

fn play(world: &mut World) -> anyhow::Result<()> {
    let mut stage = Stage::<Script>::set(world, &WEEK, 9 * 24 * HOUR);
    for _ in 0..ORCHESTRATORS {
        stage.orchestrator(roles::orchestrate);
    }
    stage.person("admin", rule);
    stage.person("laptop", work);
    tree::plant_little(&stage.world.files(LAPTOP).context("a client has files")?, "a week's work")?;
    stage.world.boot_all();
    stage.wait("first backup", |script| script.ran(LAPTOP, "after") == 1)?;
    stage.pass_until(stage.world.now() + HOUR / 60)?;
    stage.world.strike(Fault::PowerLoss(LAPTOP));
    let midnight = stage.world.now() + Duration::from_millis(DAY_MS - stage.world.wall_ms() % DAY_MS);
    let mut mornings = 0;
    for day in (0..7).filter(|day| !AWAY.contains(day)) {
        stage.pass_until(midnight + (24 * day + 8) * HOUR)?;
        let heard = stage.script().delivered.len();
        ensure!((heard > 0) == (day >= AWAY.end), "day {day}: {:?}", stage.script());
        stage.world.strike(Fault::Boot(LAPTOP));
        stage.pass_until(stage.world.now() + 10 * HOUR)?;
        mornings += 1;
        let runs = stage.script().ran(LAPTOP, "before");
        ensure!(runs == 1 + mornings, "day {day}: {runs} runs on {mornings} mornings");
        stage.world.strike(Fault::PowerLoss(LAPTOP));
    }
    let mut heard = stage.script().delivered.clone();
    ensure!(heard.len() <= ORCHESTRATORS as usize + 1, "each orchestrator tells once, and one of the end: {heard:?}");
    heard.dedup();
    ensure!(matches!(&heard[..], [(late, false), (over, true)] if late == over), "{heard:?}");
    stage.script().step = Step::Restoring;
    stage.world.strike(Fault::Boot(LAPTOP));
    stage.wait("restore", |script| script.step == Step::Checked)?;
    tree::compare_restored(&stage.world.files(LAPTOP).context("a client has files")?)
}

async fn rule(me: Player<Script>) -> anyhow::Result<()> {
    let founded = founding::found(&me.env).await?;
    let policy = ["sources=/data", "schedule=02:30", "before+=before", "after+=after"];
    me.decide(|| admin::set_policy(&founded.operator, &Selector::Cluster, &policy)).await?;
    let matcher = Matcher { kinds: vec!["late".into(), "failing".into()], ..Matcher::default() };
    let target =
        Target { name: "ops".into(), channel: Some(Channel::Command("tell".into())), matcher, ..Target::default() };
    founded.operator.submit(vec![Payload::Target(target)]).await?;
    let token = founded.token(&me, "laptop", 1).await?;
    *me.script().token = Some(token);
    founded.operator.close().await;
    Ok(())
}

async fn work(mut me: Player<Script>) -> anyhow::Result<()> {
    roles::join(&mut me).await?;
    if me.script().step == Step::Restoring {
        let checks = actors_client::runs::check_log::load(&me.env).passed_checks();
        let scope = checks.first().and_then(|check| check.scope.as_ref());
        ensure!(scope.is_some_and(|it| it.files_restored > 0), "no check has followed the first backup: {checks:?}");
        return roles::restore_newest(&me).await;
    }
    roles::start_agent(&me).await?.until_ended().await;
    Ok(())
}
