use protocol::{ids::RepositoryId, replicated::IssueKind, wire::Unreachable};

use super::{
    tests::{NOW, Roster, answers, check_health, problems, silence, warnings, well},
    *,
};
use crate::health::table::new_issue;

/// An orchestrator's view of the consensus, by voter ids.
struct Reported<'a> {
    term: u64,
    leader: Option<u64>,
    acknowledging: &'a [u64],
}

/// Sets the report of an orchestrator, whose index is its voter id minus one.
fn report(roster: &mut Roster, index: usize, Reported { term, leader, acknowledging }: Reported<'_>) {
    let status = roster.nodes[index].1.clone().unwrap();
    let status =
        NodeStatus { term, leader, acknowledging_voters: Some(acknowledging.iter().copied().collect()), ..status };
    roster.nodes[index].1 = Ok(status);
}

fn cut(roster: &mut Roster, one: usize, other: usize) {
    roster.nodes[one].1.as_mut().unwrap().peers[other].alive = false;
    roster.nodes[other].1.as_mut().unwrap().peers[one].alive = false;
}

fn acknowledged_by_all() -> Roster {
    let mut roster = well();
    for index in 0..3 {
        report(&mut roster, index, Reported { term: 2, leader: Some(1), acknowledging: &[1, 2, 3] });
    }
    roster
}

/// The first orchestrator is cut off, and the second leads the third.
fn partitioned() -> Roster {
    let mut roster = well();
    report(&mut roster, 0, Reported { term: 2, leader: None, acknowledging: &[1] });
    report(&mut roster, 1, Reported { term: 3, leader: Some(2), acknowledging: &[2, 3] });
    report(&mut roster, 2, Reported { term: 3, leader: Some(2), acknowledging: &[2, 3] });
    cut(&mut roster, 0, 1);
    cut(&mut roster, 0, 2);
    roster
}

fn judge(roster: &Roster) -> (ClusterIssues, bool) {
    let answers = answers(roster);
    let issues = check_health(roster, &answers, UnixMillis(NOW));
    let may_lose_one = quorum::may_lose_one(&roster.view(), &answers, &issues);
    (issues, may_lose_one)
}

#[test]
fn partition_has_one_sentence_for_each_side_and_no_spare() {
    assert_eq!(judge(&acknowledged_by_all()), (ClusterIssues::default(), true));

    let (issues, may_lose_one) = judge(&partitioned());
    assert!(issues.can_commit() && !may_lose_one);
    let [warning] = &warnings(&issues)[..] else { panic!("{issues:?}") };
    assert!(warning.contains("The side with o1 has no quorum"), "{warning}");
    assert!(warning.contains("The side with o2 and o3 has the quorum"), "{warning}");
}

#[test]
fn two_orchestrators_that_do_not_reach_each_other_are_no_quorum() {
    let mut roster = partitioned();
    silence(&mut roster, &[2]);
    report(&mut roster, 1, Reported { term: 3, leader: None, acknowledging: &[2] });

    let (issues, _) = judge(&roster);
    assert_eq!(issues.verdict(None), ClusterVerdict::NoQuorum);
    assert!(problems(&issues)[0].contains("to reach each other"), "{issues:?}");
}

#[test]
fn leader_of_an_older_program_that_is_cut_off_has_no_quorum() {
    let mut roster = well();
    cut(&mut roster, 0, 1);
    silence(&mut roster, &[2]);
    assert_eq!(judge(&roster).0.verdict(None), ClusterVerdict::NoQuorum);
}

#[test]
fn leader_is_indispensable_while_its_followers_do_not_reach_each_other() {
    let mut roster = acknowledged_by_all();
    cut(&mut roster, 1, 2);

    let (issues, may_lose_one) = judge(&roster);
    assert!(issues.can_commit() && !may_lose_one);
    assert_eq!(warnings(&issues).len(), 1, "{issues:?}");
}

#[test]
fn followers_report_counts_only_while_the_leader_does_not_answer() {
    let mut roster = acknowledged_by_all();
    report(&mut roster, 0, Reported { term: 2, leader: None, acknowledging: &[1] });
    assert!(!judge(&roster).0.can_commit());

    roster.nodes[0].1 = Err(Failure::retry("no answer"));
    roster.nodes[1].1 = Err(Failure::retry("no answer"));
    let (issues, may_lose_one) = judge(&roster);
    assert!(issues.can_commit() && !may_lose_one, "{issues:?}");
}

#[test]
fn only_orchestrator_that_reaches_the_storage_is_indispensable() {
    let roster = acknowledged_by_all();
    let may_lose_one = [1, 2].map(|cut_off| {
        let mut answers = answers(&roster);
        for seen in answers.diagnostics.iter_mut().flatten().take(cut_off) {
            seen.unreachable.push(Unreachable { storage: "main".into(), why: "no route".into() });
        }
        quorum::may_lose_one(&roster.view(), &answers, &ClusterIssues::default())
    });
    assert_eq!(may_lose_one, [true, false]);
}

#[test]
fn promotion_is_advised_only_for_the_newest_copy_that_can_take_over() {
    let advice = |standby: &[String]| {
        let copy = |name: &str, at: Option<u64>| (name.to_owned(), at.map(UnixMillis));
        let mut storage = StorageHealth {
            repository: RepositoryId([1; 16]),
            name: "main".into(),
            stored: 0,
            space: None,
            is_full: false,
            copies: vec![
                copy("partial", None),
                copy("old", Some(1)),
                copy("new", Some(2)),
                copy("usb", Some(3)),
                copy("full", Some(4)),
                copy("empty", None),
            ],
            issues: vec![("main/full".into(), new_issue(IssueKind::StorageFull, "", ""))],
            is_built_in: None,
            standby_copies: None,
            shortfalls: Default::default(),
            locks: Default::default(),
            answering_copies: None,
            more: Default::default(),
        };
        let shortfall =
            protocol::replicated::CopyShortfall { began: UnixMillis(5), snapshots: 1, ..Default::default() };
        storage.shortfalls.insert("partial".into(), shortfall);
        storage.standby_copies = Some(standby.to_vec());
        let mut roster = acknowledged_by_all();
        let status = roster.nodes[0].1.clone().unwrap();
        roster.nodes[0].1 = Ok(status.with_storages(vec![storage]));
        let mut answers = answers(&roster);
        for seen in answers.diagnostics.iter_mut().flatten() {
            seen.unreachable.push(Unreachable { storage: "main".into(), why: "no route".into() });
        }
        let issues = check_health(&roster, &answers, UnixMillis(NOW));
        problems(&issues).into_iter().find(|problem| problem.contains("cannot be reached")).unwrap()
    };
    assert!(advice(&["old", "new", "full", "empty"].map(String::from)).contains("`nuthatch storage copy promote new"));
    assert!(!advice(&["empty".into()]).contains("promote"));

    assert!(!advice(&["old".into()]).contains("also lacks data"));
    let partial = advice(&["old", "partial"].map(String::from));
    assert!(partial.contains("copy promote partial") && partial.contains("also lacks data"), "{partial}");
}

#[test]
fn host_with_two_of_three_orchestrators_is_a_single_point_of_failure() {
    let mut roster = well();
    assert_eq!(redundancy::single_points(&roster.view(), &[]), []);

    roster.nodes[1].0.address = "10.0.0.1:7301".into();
    let found = redundancy::single_points(&roster.view(), &[]);
    assert_eq!(found, [redundancy::SinglePointOfFailure::Orchestrators { host: "10.0.0.1".into(), count: 2 }]);
}

#[test]
fn an_ingress_is_not_taken_for_the_machine_of_the_orchestrators_behind_it() {
    let mut roster = well();
    for (node, _) in &mut roster.nodes {
        node.address = format!("wss://ingress:443/{}", node.name);
    }
    assert_eq!(redundancy::single_points(&roster.view(), &[]), []);

    roster.keyset.orchestrators[1].address = "10.0.0.1:7301".into();
    let found = redundancy::single_points(&roster.view(), &[]);
    assert_eq!(found, [redundancy::SinglePointOfFailure::Orchestrators { host: "10.0.0.1".into(), count: 2 }]);
}
