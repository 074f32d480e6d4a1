//! Each action that destroys or gives up data, against each state that should stop or limit it.
//!
//! One rule holds for all pairs: nothing that restored before is gone afterwards, unless a preview named it. A preview
//! is that of the command, or the listing of `snapshot retention` just before it.
//!
//! `table` judges each pair, and `scene` plays it with the ledger's commands. A scene has a *target*, which is the
//! snapshot that the action would destroy and that the state concerns.

/// Declares an enum with the list of its variants, and a test that calls `$check` for each, so that none is left out.
macro_rules! listed_enum {
    ($(#[$doc:meta])* $name:ident, checked by $check:ident { $($(#[$variant_doc:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum $name {
            $($(#[$variant_doc])* $variant,)*
        }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];
        }

        #[allow(non_snake_case, reason = "each test has the name of its variant")]
        mod $check {
            $(#[test]
            fn $variant() {
                super::super::$check(super::$name::$variant);
            })*
        }
    };
}

mod actions;
mod scene;
mod states;
mod table;

use std::collections::BTreeMap;

use protocol::replicated::SnapshotRecord;

use self::{
    actions::Action,
    scene::Scene,
    states::State,
    table::{Verdict, verdict},
};
use crate::testing::client;

/// The result of playing a pair.
#[derive(Debug, PartialEq, Eq)]
struct Ending {
    is_target_gone: bool,
    /// The sequence numbers of the snapshots that break the rule.
    unnamed_losses: Vec<u64>,
}

/// Takes the action, and lets retention and a prune do all that follows from it.
fn play(action: Action, before: &Scene) -> Ending {
    let mut scene = before.clone();
    let named = action.take(&mut scene);
    scene.update_reachable_copy();
    if !action.is_prune() {
        scene.apply_retention();
    }
    // A prune takes only forgotten snapshots, and leaving it out of the other scenes saves much of the table's time.
    if scene.site.ledger.forgotten_snapshots(&client(0)).next().is_some() {
        scene.site.wait(if action.is_prune() { 0 } else { 8 });
        scene.prune();
    }

    // A replacement has the time of its original, and counts as the same snapshot.
    let is_among = |snapshot: &SnapshotRecord, others: &[SnapshotRecord]| {
        others.iter().any(|other| other.taken_at() == snapshot.taken_at())
    };
    let restorable = scene.restorable();
    let mut lost = before.restorable();
    lost.retain(|snapshot| !is_among(snapshot, &restorable) && !is_among(snapshot, &named));
    lost.retain(|snapshot| !is_among(snapshot, &before.shown_as_given_up()));
    Ending {
        is_target_gone: !scene.in_primary.contains(&scene.target),
        unnamed_losses: lost.iter().map(|snapshot| snapshot.commit.sequence).collect(),
    }
}

/// Shows that a spared target owes that to the state, and not to a scene in which the action does nothing.
fn destroys_target_without_a_state(action: Action) {
    for is_erased in [false, true] {
        let is_played = |state: &State| state.needs_erasure() == is_erased && verdict(action, *state).is_played();
        if State::ALL.iter().any(is_played) {
            let scene = Scene::with_history(None, action.history()).ready_for(action, is_erased);
            let expected = Ending { is_target_gone: true, unnamed_losses: Vec::new() };
            assert_eq!(play(action, &scene), expected, "erased: {is_erased}");
        }
    }
}

fn meets_each_action(state: State) {
    // A state that stops nothing may be one that its scene fails to set up.
    let stops = |action: &Action| matches!(verdict(*action, state), Verdict::Spared | Verdict::Elsewhere(..));
    assert!(Action::ALL.iter().any(stops));

    let mut histories = BTreeMap::new();
    let mut faults = Vec::new();
    for &action in Action::ALL {
        let verdict = verdict(action, state);
        if !verdict.is_played() {
            continue;
        }
        let kind = action.history();
        let history = histories.entry(kind).or_insert_with(|| Scene::with_history(Some(state), kind));
        let ending = play(action, &history.clone().ready_for(action, state.needs_erasure()));

        let is_spared = matches!(verdict, Verdict::Spared);
        let breaks_rule = !ending.unnamed_losses.is_empty();
        if ending.is_target_gone == is_spared || breaks_rule {
            faults.push(format!("{action:?}: {ending:?}"));
        }
    }
    assert!(faults.is_empty(), "these differ from the table:\n{}", faults.join("\n"));
}

/// With `--nocapture`, this lists the pairs that the table cannot vouch for.
#[test]
fn each_pair_that_is_not_played_has_a_test_or_a_reason() {
    for &action in Action::ALL {
        for &state in State::ALL {
            match verdict(action, state) {
                Verdict::Spared | Verdict::Named => {}
                Verdict::Impossible(reason) => assert!(!reason.is_empty(), "{action:?} with {state:?}"),
                Verdict::Untested(reason) => println!("untested: {action:?} with {state:?}: {reason}"),
                Verdict::Elsewhere(source, test) => {
                    assert!(source.contains(&format!("fn {test}(")), "{action:?} with {state:?}: no test {test}");
                }
            }
        }
    }
}
