//! The issues of a storage reach the cluster's health.

use protocol::{
    replicated::{HealthIssue, IssueKind, Severity},
    wire::StorageHealth,
};

use super::{ClusterIssue, tests::change};
use crate::testing::repository;

#[test]
fn an_issue_that_the_leader_has_found_in_a_storage_is_a_problem_of_the_cluster() {
    let issue = HealthIssue {
        kind: IssueKind::StorageFull,
        severity: Severity::Critical,
        text: "The copy is full.".into(),
        advice: "Enlarge it.".into(),
    };
    let storage = StorageHealth {
        repository: repository(1),
        name: "main".into(),
        stored: 0,
        space: None,
        is_full: false,
        copies: Vec::new(),
        issues: vec![("usb".into(), issue.clone())],
        is_built_in: None,
        standby_copies: None,
        shortfalls: Default::default(),
        locks: Default::default(),
        answering_copies: None,
        more: Default::default(),
    };
    let issues = change(|index, status| {
        let storages = if index == 0 { vec![storage.clone()] } else { Vec::new() };
        *status = status.clone().with_storages(storages);
    });
    assert_eq!(Vec::from_iter(issues.problems()), [&ClusterIssue::of("usb", issue)]);
}
