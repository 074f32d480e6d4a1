//! Tests of what a rewrite refuses, what it forgets, and when it succeeds.

use actors_client::{AffectedSnapshot, RewriteRefusal};
use protocol::ids::{ClientId, RepositoryId};

use super::*;
use crate::cli::commands::testing::{id, snapshot};

/// A plan for the snapshots from 1 on, which are in these states.
fn plan(states: Vec<RewriteState>) -> RewritePlan {
    let mut affected = Vec::new();
    for (number, state) in (1..=u8::MAX).zip(states) {
        affected.push(AffectedSnapshot { record: snapshot(number), files: 1, bytes: 1, state });
    }
    RewritePlan { affected, ..RewritePlan::default() }
}

fn replaced_by(number: u8) -> RewriteState {
    RewriteState::Replaced(Box::new(snapshot(number)))
}

#[test]
fn only_replaced_and_dispensable_originals_of_the_newest_identity_and_storage_are_forgotten() {
    let mut plan = plan(vec![
        replaced_by(101),
        RewriteState::Dispensable,
        replaced_by(103),
        RewriteState::Dispensable,
        RewriteState::Pending,
        RewriteState::Refused(RewriteRefusal::Shared),
        replaced_by(107),
        RewriteState::Dispensable,
    ]);
    plan.affected[0].record.client = ClientId([2; 16]);
    plan.affected[1].record.repository = RepositoryId([2; 16]);
    plan.unlisted_pairs = vec![(snapshot(9), snapshot(109))];
    plan.unlisted_originals = vec![snapshot(10), snapshot(11)];
    plan.unlisted_originals[1].client = ClientId([2; 16]);

    let originals = RewriteResult::new(plan, RewriteStage::Checked).erasable_originals().unwrap();
    assert_eq!(originals.client, ClientId([1; 16]));
    assert_eq!(originals.pairs, [(id(3), id(103)), (id(7), id(107)), (id(9), id(109))]);
    assert_eq!(originals.unreplaced, [id(4), id(8), id(10)]);
}

#[test]
fn an_original_that_is_already_forgotten_can_still_be_erased() {
    let plan = RewritePlan { unlisted_originals: vec![snapshot(1)], ..RewritePlan::default() };
    let originals = RewriteResult::new(plan, RewriteStage::Checked).originals_to_advise().unwrap();
    assert_eq!(originals.unreplaced, [id(1)]);
}

#[test]
fn one_snapshot_that_keeps_the_files_prevents_success_and_the_advice_to_erase() {
    let output = CommandOutput::new(false);
    for (second, is_complete) in [
        (replaced_by(102), true),
        (RewriteState::Dispensable, true),
        (RewriteState::Pending, false),
        (RewriteState::Refused(RewriteRefusal::Shared), false),
    ] {
        let plan = plan(vec![replaced_by(101), second, replaced_by(103)]);
        for stage in [RewriteStage::Checked, RewriteStage::Rewritten { count: 2, is_at_daily_limit: false }] {
            let result = RewriteResult::new(plan.clone(), stage);
            assert_eq!(result.originals_to_advise().is_some(), is_complete, "{plan:?}");
            assert_eq!(result.print(output), if is_complete { CommandExit::Success } else { CommandExit::FileErrors });
        }
        let preview = RewriteResult::new(plan, RewriteStage::Preview { is_admin: true, undeleted: Vec::new() });
        assert!(preview.originals_to_advise().is_none());
    }
}

#[test]
fn an_unknown_path_is_refused_unless_an_unreadable_snapshot_may_have_it() {
    let damaged = RewriteState::Refused(RewriteRefusal::Damaged);
    for (state, files, is_valid) in [(damaged.clone(), 0, true), (damaged, 1, false), (RewriteState::Pending, 0, false)]
    {
        let mut known = plan(vec![RewriteState::Pending, state]);
        known.affected[1].files = files;
        require_valid_plan(&known).unwrap();
        let with_path = RewritePlan { unknown_paths: vec!["/typo".into()], ..known.clone() };
        let with_pattern = RewritePlan { unmatched_patterns: vec!["*.typo".into()], ..known };
        assert_eq!([with_path, with_pattern].map(|plan| require_valid_plan(&plan).is_ok()), [is_valid; 2], "{files}");
    }
}

#[test]
fn a_wrong_replacement_is_refused_also_beside_an_unreadable_snapshot() {
    for first in [replaced_by(101), RewriteState::Refused(RewriteRefusal::Damaged)] {
        let mut plan = plan(vec![first, RewriteState::Mismatched(id(102))]);
        plan.affected[0].files = 0;
        assert_eq!(require_valid_plan(&plan).unwrap_err().code, ErrorCode::Invalid);
    }
}

#[test]
fn the_root_and_patterns_that_only_make_exceptions_are_no_targets() {
    assert!(RewriteTargets::parse(&["/srv".into(), "/".into()], &[]).is_err());
    assert!(RewriteTargets::parse(&[], &["!a".into(), "!b".into()]).is_err());
    let targets =
        RewriteTargets::parse(&["/srv/a".into(), "/srv/b".into()], &["*.iso".into(), "!a.iso".into()]).unwrap();
    assert_eq!((targets.paths.len(), targets.patterns.len()), (2, 2));
}
