//! Links between rewritten snapshots and their originals.

use super::*;

/// Backups 1 and 2 are so close together that each of the imports 3 and 4 could replace either.
fn rewritten() -> Site {
    let mut site = Site::with_states("--");
    site.rewrite(1);
    site.rewrite(2);
    site
}

#[test]
fn snapshot_belongs_to_one_pair_and_only_a_later_replacement_takes_over() {
    for (earlier, pairs, is_allowed) in [
        (vec![], vec![(1, 3), (2, 4)], true),
        (vec![], vec![(1, 3), (1, 4)], false),
        (vec![], vec![(1, 3), (2, 3)], false),
        (vec![(1, 3)], vec![(2, 3)], false),
        (vec![(1, 4)], vec![(1, 3)], false),
        (vec![(1, 3)], vec![(1, 4)], true),
    ] {
        let mut site = rewritten();
        site.link(&earlier).unwrap();
        let before = site.states();
        assert_eq!(site.link(&pairs).is_ok(), is_allowed, "{pairs:?} after {earlier:?}");
        assert!(is_allowed || site.states() == before);
    }
}

#[test]
fn only_a_statement_that_forgets_known_snapshots_links_them() {
    let mut site = rewritten();
    for action in [DispositionAction::ForgetNow, DispositionAction::Pin] {
        let statement = DispositionStatement { action, ..site.link_statement(&[(1, 3)]) };
        assert_eq!(code(site.sign(ADMIN, &statement)), Code::Invalid);
    }

    let [first, second, third] = [1, 2, 3].map(|sequence| site.snapshot(sequence).id);
    let mut statement = site.link_statement(&[]);
    statement.set_replacements(&[(first, third), (second, SnapshotId([9; 32]))]);
    assert_eq!(code(site.sign(ADMIN, &statement)), Code::NotFound);
    assert_eq!(site.states(), "----");
    assert_eq!(site.snapshot(3).replaces(), None);
}

#[test]
fn pin_passes_to_the_replacement_and_stops_a_statement_that_has_none_for_it() {
    let mut site = rewritten();
    site.mark(DispositionAction::Pin, &[2]).unwrap();
    let mut statement = site.link_statement(&[(1, 3)]);
    statement.snapshots.push(site.snapshot(2).id);
    assert_eq!(code(site.sign(ADMIN, &statement)), Code::Invalid);
    assert_eq!(site.states(), "-P--");

    site.link(&[(1, 3), (2, 4)]).unwrap();
    assert_eq!(site.states(), "AA-P");
    assert_eq!([3, 4].map(|sequence| site.snapshot(sequence).replaces()), [Some(1), Some(2)]);
}

#[test]
fn replacement_expires_and_returns_only_in_the_name_of_its_original() {
    let mut site = rewritten();
    site.link(&[(1, 3), (2, 4)]).unwrap();
    site.expire(&[3, 4], &[]).unwrap();
    assert_eq!(site.states(), "AA--");
    site.expire(&[1, 2], &[]).unwrap();
    assert_eq!(site.states(), "AAE-");
    site.expire(&[], &[1]).unwrap();
    assert_eq!(site.states(), "AA--");

    site.mark(DispositionAction::Pin, &[3]).unwrap();
    site.expire(&[1], &[]).unwrap();
    assert_eq!(site.states(), "AAP-");
}

#[test]
fn expired_replacement_is_purged_only_while_a_successor_of_its_original_is_listed() {
    let mut site = rewritten();
    site.link(&[(1, 4), (2, 3)]).unwrap();
    site.expire(&[1, 2], &[]).unwrap();
    assert_eq!(site.states(), "AA-E");
    assert_eq!(site.purgeable_in_days(7), [1, 2, 4]);

    site.mark(DispositionAction::Forget, &[3]).unwrap();
    assert_eq!(site.purgeable_in_days(7), [1, 2, 3]);
}
