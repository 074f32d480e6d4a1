use control::{
    cluster_health::{ClusterIssue, ClusterIssues, ClusterVerdict},
    health::verdict::{FleetCoverage, Tone},
    problem::ProblemText,
};
use node_session::render::{activity, protection};
use protocol::{
    format::kit::KitKeys,
    ids::{ClientId, DomainId, EncryptionKey, PublicKey, TokenId},
    replicated::{Cause, ClientKeys, ClientReport, Enrollment, HealthIssue, IssueKind, Severity},
    time::UnixMillis,
    wire::{ClientStatus, Health},
};

use super::text::{headline, issues_section, settled_coverage};
use crate::client::list_text;

const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

fn client(health: Health) -> ClientStatus {
    let key = PublicKey([1; 32]);
    let sealing = EncryptionKey([2; 32]);
    let enrollment = Enrollment {
        client: ClientId([5; ClientId::LEN]),
        keys: ClientKeys { tls: key, commit: key, sealing },
        kit: KitKeys { opening: sealing, signing: key },
        certificate_number: 1,
        name: "a".into(),
        token: TokenId([3; TokenId::LEN]),
        domain: DomainId([4; DomainId::LEN]),
        tags: Vec::new(),
        at: NOW,
        former: None,
        more: Default::default(),
    };

    let mut status = ClientStatus { ..ClientStatus::new(enrollment) };
    status.health = Some(Health { newest: Some(NOW), ..health });
    status
}

#[test]
fn the_list_leaves_out_revoked_machines_without_snapshots() {
    let named = |name: &str, revoked, snapshots| {
        let mut status = ClientStatus { revoked, snapshots, ..client(Health::default()) };
        status.enrollment.name = name.into();
        status
    };
    let clients = [named("gone1", true, 0), named("left", true, 1), named("gone2", true, 0), named("new", false, 0)];
    let text = list_text(&clients, NOW);
    let names: Vec<&str> = text.lines().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(names, ["NAME", "left", "new", "", "Clients:"]);
    assert!(text.ends_with("with snapshots: 1. Revoked without snapshots, and listed only with --json: 2."), "{text}");
}

#[test]
fn every_kind_is_shown_and_decides_the_verdict() {
    for kind in IssueKind::ALL {
        let issue = HealthIssue {
            kind: kind.clone(),
            severity: Severity::Critical,
            text: "Broken.".into(),
            advice: "Fix it.".into(),
        };
        let cluster_issues = ClusterIssues::from_iter([ClusterIssue::of("main", issue.clone())]);
        assert_eq!(issues_section(&cluster_issues, &[], None, false), "Problem: Broken.\n  Fix it.", "{kind}");
        assert_eq!(cluster_issues.verdict(None).tone(), Tone::Critical, "{kind}");

        let clients = [client(Health { issues: vec![issue], ..Health::default() })];
        let none = ClusterIssues::default();
        assert_eq!(
            issues_section(&none, &protection::issues(&clients), None, false),
            "a: Broken.\n  Fix it.",
            "{kind}"
        );
        assert_eq!(none.verdict(FleetCoverage::of(&clients)).tone(), Tone::Critical, "{kind}");
        assert!(list_text(&clients, NOW).ends_with(&format!("Clients: 1 {kind}.")), "{kind}");
    }
}

#[test]
fn details_and_consequences_are_shown_only_on_request() {
    let outage =
        ProblemText::new("Down.").step("Start it.").otherwise("Or wait.").into_issue(IssueKind::StorageUnreachable);
    let consequence = ProblemText::new("No ledger backup.").into_issue(IssueKind::LedgerBackup);
    let cluster_issues = ClusterIssues::from_iter([outage, consequence].map(|issue| ClusterIssue::of("main", issue)));
    let text = |verbose| issues_section(&cluster_issues, &[], None, verbose);
    assert_eq!(text(false), format!("Problem: Down.\n  Start it.\n{}", protection::FOLD_HINT));
    assert_eq!(text(true), "Problem: Down.\n  Start it.\n  Details: Or wait.\nProblem: No ledger backup.");
}

#[test]
fn headline_is_healthy_only_if_every_machine_is_protected() {
    let of = |protected, total, manual| {
        let coverage = Some(FleetCoverage { protected, total, manual, ..FleetCoverage::default() });
        headline("c", ClusterIssues::default().verdict(coverage), coverage)
    };
    assert_eq!(of(3, 3, 0), "Cluster \"c\" is healthy; it protects 3 of 3 machines.");
    assert_eq!(of(0, 1, 0), "Cluster \"c\" is ready and waits for first backups; it protects 0 of 1 machine.");
    assert!(of(3, 3, 1).contains("No backup is scheduled on 1 machine"));
    assert!(of(0, 0, 0).contains("no machines"));
    assert_eq!(headline("c", ClusterVerdict::NeedsAttention, None), "Cluster \"c\" works but needs attention.");
}

#[test]
fn headline_calls_no_machine_protected_while_a_storage_is_unreachable() {
    let of = |kind, protected| {
        let issue = HealthIssue { kind, severity: Severity::Critical, text: String::new(), advice: String::new() };
        let cluster_issues = ClusterIssues::from_iter([ClusterIssue::of("main", issue)]);
        let coverage = Some(FleetCoverage { protected, total: 3, ..FleetCoverage::default() });
        headline("c", cluster_issues.verdict(coverage), settled_coverage(&cluster_issues, coverage))
    };
    assert_eq!(of(IssueKind::StorageUnreachable, 3), "Cluster \"c\" has a problem that stops some or all backups.");
    assert!(of(IssueKind::StorageUnreachable, 0).ends_with("it protects 0 of 3 machines."));
    assert!(of(IssueKind::LedgerBackup, 3).ends_with("it protects 3 of 3 machines."));
}

#[test]
fn next_backup_is_never_in_the_past() {
    let next = |next_run, waits| {
        let report = Some((NOW, ClientReport { next_run, waits, ..ClientReport::default() }));
        activity::next_backup(&client(Health { report, ..Health::default() }), NOW)
    };
    assert_eq!(next(Some(NOW.plus_secs(600)), None), "in 10 minutes");
    assert_eq!(next(Some(UnixMillis(1)), None), "due");
    assert_eq!(next(Some(UnixMillis(1)), Some(Cause::BATTERY)), "waiting");
    assert_eq!(next(None, None), "not scheduled");
}

#[test]
fn client_list_shows_the_age_of_the_copy_if_there_is_one() {
    let list = |copied| list_text(&[client(Health { newest_copied: copied, ..Health::default() })], NOW);
    assert!(!list(None).contains("COPIED"));
    assert!(list(Some(Some(UnixMillis(NOW.0 - 600_000)))).contains("10 minutes ago"));
}
