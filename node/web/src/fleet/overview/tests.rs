//! Tests of the fleet page, rendered from made-up answers.

use control::cluster_health::ClusterIssue;
use protocol::{
    format::kit::KitKeys,
    ids::{ClientId, DomainId, EncryptionKey, PublicKey, RepositoryId, TokenId},
    replicated::{ClientKeys, Enrollment, HealthIssue, PassedCheck, Severity},
    wire::{Health, StorageHealth},
};

use super::*;

const NOW: UnixMillis = UnixMillis(1_800_000_000_000);

fn client(name: &str, newest: Option<UnixMillis>, issue: Option<(&str, Severity)>) -> ClientStatus {
    let key = PublicKey([1; 32]);
    let sealing = EncryptionKey([2; 32]);
    let enrollment = Enrollment {
        client: ClientId([name.as_bytes()[0]; ClientId::LEN]),
        keys: ClientKeys { tls: key, commit: key, sealing },
        kit: KitKeys { opening: sealing, signing: key },
        certificate_number: 1,
        name: name.into(),
        token: TokenId([3; TokenId::LEN]),
        domain: DomainId([4; DomainId::LEN]),
        tags: Vec::new(),
        at: NOW,
        former: None,
        more: Default::default(),
    };

    let mut status = ClientStatus { newest, ..ClientStatus::new(enrollment) };
    let issue = issue.map(|(kind, severity)| HealthIssue {
        kind: kind.into(),
        severity,
        text: String::new(),
        advice: String::new(),
    });
    let health = Health { newest, issues: Vec::from_iter(issue), ..Health::default() };
    status.health = Some(health);
    status
}

fn overview(clients: &[ClientStatus], cluster: Option<&ClusterHealth>) -> OverviewPage {
    OverviewPage::new(
        PageContext::new(Arc::default(), Arc::default(), "/fleet"),
        OverviewQuery::default(),
        clients,
        cluster,
        NOW,
    )
}

#[test]
fn every_kind_of_issue_is_shown_and_a_critical_one_is_never_green() {
    let good = [client("a", Some(NOW), None)];
    assert_eq!(overview(&good, None).tone, "neutral");
    for kind in IssueKind::ALL {
        for severity in [Severity::Info, Severity::Warning, Severity::Critical] {
            let issue =
                HealthIssue { kind: kind.clone(), severity, text: "The cause.".into(), advice: "The cure.".into() };
            let cluster = ClusterHealth {
                cluster_issues: [ClusterIssue::of("", issue)].into_iter().collect(),
                ..ClusterHealth::default()
            };
            let page = overview(&good, Some(&cluster));
            let html = page.render().unwrap();
            assert!(html.contains("The cause.") && html.contains("The cure."), "{kind}");
            assert!(severity != Severity::Critical || page.tone == "critical", "{kind}");
        }
        let failing = [client("a", Some(NOW), Some((kind.name(), Severity::Critical)))];
        let page = overview(&failing, Some(&ClusterHealth::default()));
        let word = match kind {
            IssueKind::NoKit => "no recovery kit",
            IssueKind::Held => "ransomware?",
            _ => kind.name(),
        };
        let badge = format!("badge critical\">{}<", crate::fleet::widgets::to_label(word));
        assert!(page.tone == "critical" && page.render().unwrap().contains(&badge), "{kind}");
    }
}

#[test]
fn the_headline_accounts_for_every_machine() {
    let sentence = |clients: &[&ClientStatus]| {
        let page = overview(&Vec::from_iter(clients.iter().copied().cloned()), Some(&ClusterHealth::default()));
        (page.headline, page.tone)
    };
    let good = client("a", Some(NOW), None);
    let new = client("b", None, None);
    let late = client("c", Some(NOW), Some(("late", Severity::Critical)));
    let warned = client("d", Some(NOW), Some(("file_errors", Severity::Warning)));
    assert_eq!(sentence(&[&good, &good]), ("Both machines are protected".into(), "good"));
    assert_eq!(sentence(&[&good, &warned]), ("Both machines are protected; 1 has a warning".into(), "warning"));
    assert_eq!(
        sentence(&[&good, &warned, &late, &late, &new]),
        ("2 of 5 machines are protected; 2 are late; 1 has no backup yet".into(), "critical")
    );
    let attacked = client("h", Some(NOW), Some(("held", Severity::Critical)));
    let damaged = client("i", Some(NOW), Some(("damaged", Severity::Critical)));
    assert_eq!(
        sentence(&[&attacked, &damaged]),
        ("0 of 2 machines are protected; 1 may have ransomware; 1 has a serious problem".into(), "critical")
    );
    let unsaved = client("e", Some(NOW), Some(("no_kit", Severity::Info)));
    assert_eq!(
        sentence(&[&good, &unsaved, &not_back("f"), &not_back("g")]),
        ("1 of 4 machines is protected; 2 have not come back; 1 has no recovery kit".into(), "warning")
    );
}

fn not_back(name: &str) -> ClientStatus {
    let mut status = client(name, Some(NOW), None);
    status.health.as_mut().unwrap().is_awaited_since_rebuild = true;
    status
}

#[test]
fn no_button_prunes_for_good_or_during_a_recovery() {
    use protocol::{
        record::{Storage, StorageFlag},
        replicated::PruneOptions,
    };

    use crate::fleet::storage::freeing::{PruneObstacle, prune_obstacle};

    let storage = StorageHealth {
        repository: RepositoryId([1; RepositoryId::LEN]),
        name: "main".into(),
        stored: 0,
        space: None,
        is_full: false,
        copies: Vec::new(),
        issues: Vec::new(),
        is_built_in: None,
        standby_copies: None,
        shortfalls: Default::default(),
        locks: Default::default(),
        answering_copies: None,
        more: Default::default(),
    };
    let cluster = ClusterHealth::default();
    let weekly = PruneOptions::default();
    let for_good = PruneOptions { irreversible: true, ..weekly };
    assert!(prune_obstacle(&cluster, &storage, Some(weekly), &[]).is_none());
    assert!(prune_obstacle(&cluster, &storage, Some(for_good), &[]) == Some(PruneObstacle::Irreversible));
    let recovering = Some(("recovering", Severity::Warning));
    let clients = [client("a", Some(NOW), None), client("b", Some(NOW), recovering)];
    for schedule in [None, Some(weekly)] {
        assert!(prune_obstacle(&cluster, &storage, schedule, &clients) == Some(PruneObstacle::UnfinishedRecovery));
    }
    assert!(prune_obstacle(&cluster, &storage, None, &[]) == Some(PruneObstacle::UnknownDelay));

    let after_deletion = ClusterHealth { has_wrongful_deletion: true, ..ClusterHealth::default() };
    assert!(prune_obstacle(&after_deletion, &storage, Some(weekly), &[]) == Some(PruneObstacle::WrongfulDeletion));

    let mut record = Storage {
        repository: storage.repository,
        name: "main".into(),
        endpoint: "https://main.test".into(),
        region: "here".into(),
        bucket: "nuthatch".into(),
        prefix: String::new(),
        virtual_host: false,
        ca_certificates: Vec::new(),
        credential: Default::default(),
        flags: 0,
        capacity: None,
        public: None,
        more: Default::default(),
    };
    record.set_flag(StorageFlag::Archive, true);
    let with_archive = ClusterHealth { records: vec![record], ..ClusterHealth::default() };
    assert!(prune_obstacle(&with_archive, &storage, Some(weekly), &[]) == Some(PruneObstacle::Archive));
}

#[test]
fn the_page_lists_once_what_is_missing_until_it_is_there() {
    let storage = StorageHealth {
        repository: RepositoryId([1; RepositoryId::LEN]),
        name: "main".into(),
        stored: 0,
        space: None,
        is_full: false,
        copies: Vec::new(),
        issues: Vec::new(),
        is_built_in: None,
        standby_copies: None,
        shortfalls: Default::default(),
        locks: Default::default(),
        answering_copies: None,
        more: Default::default(),
    };
    let mut cluster =
        ClusterHealth { storages: vec![storage], has_alert_target: Some(false), ..ClusterHealth::default() };
    let fresh = ["<b>", "b", "c", "d", "e"].map(|name| client(name, Some(NOW), Some(("no_kit", Severity::Info))));
    let html = overview(&fresh, Some(&cluster)).render().unwrap();
    let names = ["Still missing", "a second copy", "a saved recovery kit", "an alert target", "a passed check"];
    let names = names.map(|name| format!(">{name}<"));
    assert!(names.iter().all(|name| html.matches(name).count() == 1), "{html}");
    assert!(names.map(|name| html.find(&name)).is_sorted() && html.matches("Add a copy").count() == 1, "{html}");
    assert!(html.contains("href=\"/alerts/targets\"") && html.contains("href=\"/storage/copy?storage="), "{html}");
    assert!(html.contains("nuthatch order verify client:b") && !html.contains("value=\"verify\""), "{html}");
    assert!(html.contains("b, c and 2 others") && !html.contains("<b>"), "{html}");

    cluster.storages[0].copies.push(("usb".into(), Some(NOW)));
    cluster.has_alert_target = Some(true);
    let mut ready = client("a", Some(NOW), None);
    ready.kept_checks = Some(vec![PassedCheck { at: NOW, scope: None }]);
    assert!(!overview(&[ready], Some(&cluster)).render().unwrap().contains("Still missing"));
}

#[test]
fn a_large_fleet_is_paged_with_problems_first_and_searched_as_a_whole() {
    let mut clients: Vec<_> = (0..500).map(|number| client(&format!("host-{number:03}"), Some(NOW), None)).collect();
    clients.push(client("zulu<b>", Some(NOW), Some(("late", Severity::Critical))));
    let html = fleet_html(&clients, "", NOW).unwrap();
    let (_, table) = html.split_once("<tbody>").unwrap();
    assert!(table.find("zulu").unwrap() < table.find("host-000").unwrap());
    assert!(html.contains("1–50 of 501") && !html.contains("host-049") && !html.contains("zulu<b>"));
    let found = fleet_html(&clients, "HOST 499", NOW).unwrap();
    assert!(found.contains("host-499") && found.contains("1–1 of 1"));
}
