use protocol::{
    crypto::sign::Signer,
    ids::{ClusterId, EncryptionKey, Hash},
    record::{Payload, Version},
    replicated::cluster_version::ClusterVersions,
    wire::{DiskSpaceReport, PeerStatus, Readiness, TimeAhead, Unreachable},
};

use super::*;
use crate::health::verdict::FleetCoverage;

pub(super) const NOW: u64 = 1_700_000_000_000;
const YEAR: u64 = 365 * 86_400_000;

pub(super) struct Roster {
    record: Record,
    pub keyset: Keyset,
    pub nodes: Vec<(Orchestrator, Result<NodeStatus, Failure>)>,
}

impl Roster {
    /// The first orchestrator that answers says who votes.
    pub fn view(&self) -> ClusterView<'_> {
        let status = self.nodes.iter().find_map(|(_, status)| status.as_ref().ok()).unwrap();
        ClusterView::new(&self.record, &self.keyset, &self.nodes, status.voters.iter().copied().collect())
    }
}

pub(super) fn check_health(roster: &Roster, answers: &OrchestratorAnswers, now: UnixMillis) -> ClusterIssues {
    check_cluster(&roster.view(), answers, now, &IssueFormatters::PLAIN)
}

pub(super) fn problems(issues: &ClusterIssues) -> Vec<String> {
    issues.problems().map(ToString::to_string).collect()
}

pub(super) fn warnings(issues: &ClusterIssues) -> Vec<String> {
    issues.warnings().map(ToString::to_string).collect()
}

fn orchestrator(number: u8) -> Orchestrator {
    Orchestrator {
        name: format!("o{number}"),
        key: Signer::from_seed(&[number; 32]).public(),
        sealing: EncryptionKey([number; 32]),
        voter: number.into(),
        address: format!("10.0.0.{number}:7300"),
        public: None,
        more: Default::default(),
    }
}

/// Three healthy orchestrators.
pub(super) fn well() -> Roster {
    let orchestrators: Vec<Orchestrator> = (1..=3).map(orchestrator).collect();
    let root = Signer::from_seed(&[99; 32]);
    let keyset = Keyset {
        name: "c".into(),
        admins: vec![],
        orchestrators: orchestrators.clone(),
        founds: true,
        release_key: None,
        more: Default::default(),
    };
    let cluster = ClusterId::of_root(&root.public());
    let record = Record::sign(&root, cluster, Version::first(4), Payload::Keyset(keyset.clone()));
    let status = |node: &Orchestrator| NodeStatus {
        node: node.id(),
        keyset: 4,
        leader: Some(1),
        term: 2,
        applied: 1000,
        decided: UnixMillis(NOW),
        clock: UnixMillis(NOW),
        records: Hash([1; 32]),
        records_count: 9,
        peers: orchestrators
            .iter()
            .map(|peer| PeerStatus {
                node: peer.id(),
                name: peer.name.clone(),
                address: peer.address.clone(),
                alive: true,
                voter: true,
            })
            .collect(),
        clients_connected: 0,
        client_bytes_received: 0,
        voters: orchestrators.iter().map(Orchestrator::id).collect(),
        leases_overdue: 0,
        tokens_overused: 0,
        segments_waiting: 0,
        suspect_objects: 0,
        time_ahead: None,
        clients_shared: 0,
        health_issues: Vec::new(),
        records_backed_up: None,
        storages: None,
        has_alert_target: None,
        acknowledging_voters: Some(orchestrators.iter().map(|node| node.voter).collect()),
        target_ids: None,
        more: Default::default(),
    };
    let nodes = orchestrators.iter().map(|node| (node.clone(), Ok(status(node)))).collect();
    Roster { record, keyset, nodes }
}

pub(super) fn change(change: impl Fn(usize, &mut NodeStatus)) -> ClusterIssues {
    let mut roster = well();
    for (index, (_, status)) in roster.nodes.iter_mut().enumerate() {
        change(index, status.as_mut().unwrap());
    }
    check_health(&roster, &answers(&roster), UnixMillis(NOW))
}

/// Makes an orchestrator report that the peer at this index is silent.
fn lose_peer(status: &mut NodeStatus, index: usize) {
    status.peers[index].alive = false;
    status.acknowledging_voters.as_mut().unwrap().remove(&(index as u64 + 1));
}

/// Takes these orchestrators offline.
pub(super) fn silence(roster: &mut Roster, silent: &[usize]) {
    for (index, (_, status)) in roster.nodes.iter_mut().enumerate() {
        match status {
            Ok(status) if !silent.contains(&index) => {
                for gone in silent {
                    lose_peer(status, *gone);
                }
            }
            _ => *status = Err(Failure::retry("cannot reach it: no answer")),
        }
    }
}

fn without(silent: &[usize]) -> ClusterIssues {
    let mut roster = well();
    silence(&mut roster, silent);
    check_health(&roster, &answers(&roster), UnixMillis(NOW))
}

/// Healthy answers from every reachable orchestrator.
pub(super) fn answers(roster: &Roster) -> OrchestratorAnswers {
    let disk = DiskSpaceReport { directory: "/var/lib/nuthatch".into(), free: 20 << 30, total: 40 << 30 };
    let examination = NodeDiagnostics { disk: Some(disk), unreachable: vec![] };
    OrchestratorAnswers {
        inspections: inspections(roster),
        supported_versions: supported_versions(roster),
        diagnostics: roster.nodes.iter().map(|(_, status)| status.clone().map(|_| examination.clone())).collect(),
    }
}

/// The issues after `change` has edited each node's diagnostics.
fn examine(change: impl Fn(usize, &mut NodeDiagnostics)) -> ClusterIssues {
    let roster = well();
    let mut answers = answers(&roster);
    for (index, seen) in answers.diagnostics.iter_mut().enumerate() {
        change(index, seen.as_mut().unwrap());
    }
    check_health(&roster, &answers, UnixMillis(NOW))
}

#[test]
fn a_disk_that_is_about_to_be_full_is_reported() {
    let room = |free: u64, total: u64| {
        examine(move |index, seen| {
            let disk = seen.disk.as_mut().unwrap();
            (disk.free, disk.total) = if index == 1 { (free, total) } else { (disk.free, disk.total) };
        })
    };
    warns(
        &room(100 << 20, 40 << 30),
        &["o2 has 104857600 B left of 42949672960 B", "/var/lib/nuthatch", "Free some space"],
    );
    warns(&room(0, 1 << 20), &["o2 has 0 B left", "Free some space"]);
    assert_eq!(room(600 << 20, 400 << 30), ClusterIssues::default());
    assert_eq!(room(100 << 20, 256 << 20), ClusterIssues::default(), "a small disk that is not full");
}

#[test]
fn a_storage_that_orchestrators_do_not_reach_is_reported_once() {
    let cut_off = |whom: &'static [usize]| {
        examine(move |index, seen| {
            if whom.contains(&index) {
                seen.unreachable.push(Unreachable { storage: "main".into(), why: "connection refused".into() });
            }
        })
    };
    warns(
        &cut_off(&[1]),
        &["storage main is unreachable from o2. Reason: connection refused.", "Check the network of o2"],
    );
    let all = cut_off(&[0, 1, 2]);
    assert_eq!(
        (problems(&all).len(), warnings(&all).len(), all.verdict(None)),
        (1, 0, ClusterVerdict::Failing),
        "{all:?}"
    );
    let words = ["The storage main cannot be reached", "connection refused", "--adopt"];
    for word in words.iter() {
        assert!(problems(&all)[0].contains(word), "{word:?}: {all:?}");
    }
}

fn inspections(roster: &Roster) -> Vec<Result<Inspection, Failure>> {
    let backup = BackupStatus { at: Some(UnixMillis(NOW)), applied: 1000, ..BackupStatus::default() };
    let inspect = |(node, status): &(Orchestrator, Result<NodeStatus, Failure>)| {
        status.clone().map(|_| Inspection {
            agent: "nuthatch/1".into(),
            voter: node.voter,
            readiness: Readiness::Open,
            why: String::new(),
            incarnation: 1,
            importing: false,
            backup: (node.voter == 1).then(|| backup.clone()),
        })
    };
    roster.nodes.iter().map(inspect).collect()
}

/// Every reachable orchestrator supports the active cluster version and no later one.
fn supported_versions(roster: &Roster) -> Vec<Result<SupportedVersions, Failure>> {
    let supported =
        SupportedVersions { levels: ClusterVersions { first: 1, last: 2 }, active: Some(2), statement: None };
    roster.nodes.iter().map(|(_, status)| status.clone().map(|_| supported.clone())).collect()
}

/// The cluster version of a healthy cluster, and what its orchestrators `o1` to `o3` support.
struct Versions {
    active: u8,
    /// The highest version of each orchestrator, or None if it does not answer.
    supported: [Option<u8>; 3],
}

impl Versions {
    fn at(active: u8) -> Self {
        Self { active, supported: [Some(active); 3] }
    }

    fn all_supporting(self, version: u8) -> Self {
        Self { supported: [Some(version); 3], ..self }
    }

    fn with_outdated(self, name: &str, version: u8) -> Self {
        self.with_answer(name, Some(version))
    }

    fn with_offline(self, name: &str) -> Self {
        self.with_answer(name, None)
    }

    fn with_answer(mut self, name: &str, version: Option<u8>) -> Self {
        let index = ["o1", "o2", "o3"].iter().position(|known| *known == name).unwrap();
        self.supported[index] = version;
        self
    }

    fn issues(self) -> ClusterIssues {
        let roster = well();
        let answer = |version: Option<u8>| match version {
            None => Err(Failure::retry("no answer")),
            Some(last) => {
                let levels = ClusterVersions { first: 1, last };
                Ok(SupportedVersions { levels, active: Some(self.active), statement: None })
            }
        };
        let answers = OrchestratorAnswers { supported_versions: self.supported.map(answer).into(), ..answers(&roster) };
        check_health(&roster, &answers, UnixMillis(NOW))
    }
}

#[test]
fn orchestrator_that_blocks_an_upgrade_is_named() {
    assert_eq!(Versions::at(1).issues(), ClusterIssues::default());
    assert_eq!(Versions::at(1).all_supporting(2).issues(), ClusterIssues::default(), "it is about to rise");
    assert_eq!(
        Versions::at(2).with_offline("o3").issues(),
        ClusterIssues::default(),
        "nothing waits for the silent one"
    );
    warns(
        &Versions::at(12).all_supporting(13).with_outdated("o2", 12).issues(),
        &["stays at 12", "support version 13", "o2 is not up to date"],
    );
    warns(&Versions::at(12).all_supporting(13).with_offline("o3").issues(), &["stays at 12", "o3 does not answer"]);
    let blocked = problems(&Versions::at(11).all_supporting(13).with_offline("o3").issues()).concat();
    assert!(blocked.contains("Backups are blocked") && blocked.contains("o3 does not answer"), "{blocked}");
    warns(
        &Versions::at(2).with_outdated("o3", 1).issues(),
        &["o3 cannot take part", "version is 2", "supports 1 to 1", "Upgrade"],
    );
}

/// The issues if `silent` nodes return no status. `change` edits the inspection of the first of them, or node 0.
fn inspect(silent: &[usize], change: impl Fn(&mut Inspection)) -> ClusterIssues {
    let mut roster = well();
    let mut answers = answers(&roster);
    for index in silent.iter() {
        roster.nodes[*index].1 = Err(Failure::retry("it is not ready"));
    }
    change(answers.inspections[silent.first().copied().unwrap_or(0)].as_mut().unwrap());
    check_health(&roster, &answers, UnixMillis(NOW))
}

#[test]
fn self_reported_issues_become_cluster_issues() {
    let unfit = inspect(&[2], |seen| {
        seen.readiness = Readiness::Unfit;
        seen.why = "its files are copies: add it again with --replace NAME".into();
    });
    warns(&unfit, &["o3 runs and does not take part", "copies", "--replace o3"]);
    assert!(!unfit.is_transient());
    warns(&inspect(&[2], |seen| seen.readiness = Readiness::Waiting), &["o3 runs", "empty disk", "--replace o3"]);
    warns(&inspect(&[2], |seen| seen.readiness = Readiness::Removed), &["o3 reports that it was removed"]);
    let trouble = |seen: &mut Inspection| seen.backup.as_mut().unwrap().trouble = Some("s3: no answer".into());
    let problem = problems(&inspect(&[], trouble)).remove(0);
    for words in ["could not be backed up to every storage", "s3: no answer", "was at 2023-11-14", "--adopt"] {
        assert!(problem.contains(words), "{problem}");
    }
    let secret = "the secret DomainIndex(3fa9) has not reached this orchestrator yet";
    for (error, headline) in [
        (secret.to_owned(), "The leader lacks a secret"),
        (format!("{secret}; s3: no answer"), "could not be backed up to every storage"),
    ] {
        let trouble = |seen: &mut Inspection| seen.backup.as_mut().unwrap().trouble = Some(error.clone());
        let problem = problems(&inspect(&[], trouble)).remove(0);
        assert!(problem.contains(headline), "{problem}");
    }
    warns(&inspect(&[], |seen| seen.agent = "nuthatch/0".into()), &["nuthatch/0 and nuthatch/1", "Upgrade o1,"]);
    let importing = inspect(&[], |seen| seen.importing = true);
    assert!(problems(&importing)[0].contains("being rebuilt") && importing.is_transient(), "{importing:?}");
}

#[track_caller]
fn warns(issues: &ClusterIssues, words: &[&str]) {
    assert!(problems(issues).is_empty(), "{issues:?}");
    assert_eq!(warnings(issues).len(), 1, "{issues:?}");
    for word in words.iter() {
        assert!(warnings(issues)[0].contains(word), "{word:?}: {issues:?}");
    }
}

#[test]
fn replacement_is_not_advised_if_peers_reach_the_node() {
    let mut roster = well();
    roster.nodes[1].1 = Err(Failure::retry("cannot reach it: no answer"));
    let issues = check_health(&roster, &answers(&roster), UnixMillis(NOW));
    warns(&issues, &["o2 does not answer this machine", "the other orchestrators reach it", "check the network"]);
    assert!(issues.is_transient() && !warnings(&issues)[0].contains("--replace"), "{issues:?}");
    warns(&without(&[1]), &["o2 does not answer", "--replace o2"]);
}

#[test]
fn a_cluster_that_is_well_has_nothing_to_say() {
    assert_eq!(inspect(&[], |_| ()), ClusterIssues::default());
}

#[test]
fn one_that_is_silent_is_named_and_two_are_a_problem() {
    warns(&without(&[2]), &["o3 does not answer", "no answer", "--replace o3"]);
    let two = without(&[1, 2]);
    assert_eq!((problems(&two).len(), warnings(&two).len(), two.is_transient()), (1, 2, false));
    assert!(problems(&two)[0].contains("1 of 3") && problems(&two)[0].contains("needs 1 more"), "{two:?}");
}

#[test]
fn without_a_leader_nothing_is_decided() {
    let none = change(|index, status| status.leader = (index == 1).then_some(1));
    assert_eq!(problems(&none).len(), 1, "{none:?}");
    assert!(none.is_transient() && problems(&none)[0].contains("not elected a leader"));
    // One of three that is late does not matter.
    assert_eq!(change(|index, status| status.leader = (index != 1).then_some(1)), ClusterIssues::default());
}

#[test]
fn status_anomalies_cause_warnings() {
    warns(&change(|index, status| status.clock.0 += 90_000 * (index == 2) as u64), &["o3's", "90 s ahead", "NTP"]);
    let years = |index: usize| YEAR * 10 * (index == 0) as u64;
    warns(&change(|index, status| status.clock.0 -= years(index)), &["o1's clock is 315360000 s behind", "redirects"]);
    warns(&change(|_, status| status.clock.0 += YEAR), &["This machine's clock is 31536000 s behind"]);
    let ahead = TimeAhead { clients: 2, snapshots: 31, leases: 0 };
    let once = change(|index, status| {
        status.decided.0 = NOW + 10 * YEAR;
        status.time_ahead = Some(ahead).filter(|_| index > 0);
        status.applied += index as u64;
    });
    warns(&once, &["315360000 s ahead", "31 snapshots, 2 clients.", "set-time"]);
    warns(&change(|index, status| status.records.0[0] += (index == 0) as u8), &["records differ"]);
    warns(&change(|index, status| status.applied -= 900 * (index == 1) as u64), &["o2 is 900 changes behind"]);
    warns(&change(|index, status| status.keyset -= (index == 1) as u64), &["o2 still has keyset 3"]);
    let cut_off = change(|index, status| {
        if index == 0 {
            lose_peer(status, 2);
        }
    });
    warns(&cut_off, &["o1 cannot reach o3"]);
    warns(&change(|_, status| status.tokens_overused = 1), &["stolen", "token list"]);
    warns(&change(|_, status| status.leases_overdue = 2), &["2 leases"]);
    warns(&change(|_, status| status.suspect_objects = 3), &["3 objects", "verify"]);
    warns(
        &change(|_, status| status.clients_shared = 1),
        &["A client is used by several machines", "nuthatch separate"],
    );
    warns(&change(|_, status| _ = status.voters.pop()), &["o3 does not vote yet"]);
    warns(
        &change(|_, status| status.voters.push(orchestrator(9).id())),
        &["voters still include 1 removed orchestrator"],
    );
}

#[test]
fn quorum_is_a_majority() {
    assert_eq!([1, 2, 3, 4, 5].map(quorum::quorum_size), [1, 2, 2, 3, 3]);
    assert_eq!([0, 1, 2, 3, 4, 5].map(quorum::tolerated_failures), [0, 0, 0, 1, 1, 2]);
}

#[test]
fn one_may_be_stopped_only_if_an_up_to_date_quorum_remains() {
    let may_lose_one = |roster: &Roster| {
        let answers = answers(roster);
        quorum::may_lose_one(&roster.view(), &answers, &check_health(roster, &answers, UnixMillis(NOW)))
    };
    let mut lagging = well();
    let mut offline = well();
    lagging.nodes[2].1.as_mut().unwrap().applied -= 900;
    silence(&mut offline, &[2]);
    assert_eq!([&well(), &lagging, &offline].map(may_lose_one), [true, false, false]);
}

#[test]
fn verdict_is_that_of_the_worst_issue() {
    let mut issues = without(&[]);
    assert_eq!(issues.verdict(None), ClusterVerdict::Healthy);
    let one_of_two = |with_issues, critical| {
        Some(FleetCoverage { protected: 1, total: 2, with_issues, critical, ..FleetCoverage::default() })
    };
    assert_eq!(issues.verdict(one_of_two(0, 0)), ClusterVerdict::AwaitingBackups);
    assert_eq!(issues.verdict(one_of_two(1, 0)), ClusterVerdict::NeedsAttention);
    assert_eq!(issues.verdict(one_of_two(1, 1)), ClusterVerdict::Unprotected);
    assert_eq!(issues.verdict(Some(FleetCoverage { blocked: 1, ..FleetCoverage::default() })), ClusterVerdict::Failing);
    assert_eq!(without(&[2]).verdict(None), ClusterVerdict::NeedsAttention);
    assert_eq!(without(&[1, 2]).verdict(None), ClusterVerdict::NoQuorum);
    assert_eq!(inspect(&[], |seen| seen.importing = true).verdict(None), ClusterVerdict::Rebuilding);
    issues.check_configuration(&[], &[]);
    assert_eq!(issues.verdict(None), ClusterVerdict::NoStorage);
    warns(&issues, &["no storage", "nuthatch storage add"]);
}
