//! Tests of the checks that come before deleted data is given up, and of the command's verdict.

use control::retention::KeepReason;
use protocol::{
    ids::{ClientId, DomainId, SnapshotId},
    replicated::Severity,
    wire::{NamedUsage, ReviewedSnapshot, SnapshotReview},
};

use super::*;
use crate::testing::{EXPIRED, FORGOTTEN, LISTED, id, kept_for, measured, review_of, snapshot};

#[test]
fn freeing_succeeds_only_if_enough_space_is_really_free() {
    for (bytes_freed, need, is_full, trash_remains, expected) in [
        (1, None, false, false, true),
        (0, None, false, false, false),
        (10, Some(10), false, false, true),
        (9, Some(10), false, false, false),
        (10, Some(10), true, false, false),
        (10, Some(10), false, true, false),
    ] {
        let case = format!("{bytes_freed} of {need:?}, full: {is_full}, in the trash: {trash_remains}");
        assert_eq!(has_freed_enough(bytes_freed, need, is_full, trash_remains), expected, "{case}");
    }
}

#[test]
fn the_trash_stays_after_a_wrongful_deletion_even_on_request() {
    let issue = |kind| HealthIssue { kind, severity: Severity::Critical, text: String::new(), advice: String::new() };
    check_trash_is_unneeded(vec![issue(IssueKind::Other("newer".into()))], &[0], true).unwrap();
    for kind in [IssueKind::Integrity, IssueKind::Unfounded] {
        let issues = vec![issue(IssueKind::Other("newer".into())), issue(kind.clone())];
        assert!(check_trash_is_unneeded(issues, &[0], false).is_err(), "{kind:?}");
    }
}

#[test]
fn the_trash_stays_while_any_orchestrator_has_a_suspect_object() {
    assert!(check_trash_is_unneeded(Vec::new(), &[0, 1, 0], true).is_err());
    check_trash_is_unneeded(Vec::new(), &[0, 1, 0], false).unwrap();
}

#[test]
fn nothing_is_freed_if_the_prune_of_any_domain_would_stop() {
    let blocked = Usage { blocked: Some("a snapshot is unknown".into()), ..Usage::default() };
    check_prune_is_unblocked(&measured(vec![Usage::default(); 2])).unwrap();
    assert!(check_prune_is_unblocked(&measured(vec![Usage::default(), blocked])).is_err());
}

#[test]
fn snapshots_are_purged_only_if_the_milder_steps_do_not_free_enough() {
    let domain = Usage { stored: 500, freeable: 50, forgotten: 200, ..Usage::default() };
    let storage = measured(vec![domain; 2]);
    let in_trash = TrashContents { own_bytes: 100, foreign_bytes: 1000, foreign_locations: Vec::new() };
    for (need, expected) in [(100, [true, false, false]), (200, [true, true, false]), (201, [true, true, true])] {
        let plan = FreeSpacePlan::new(&storage, &in_trash, Some(need));
        let steps = [FreeingStep::EmptyTrash, FreeingStep::Prune, FreeingStep::Purge];
        assert_eq!(steps.map(|step| plan.includes(step)), expected, "{need}");
    }
    assert!(!FreeSpacePlan::new(&measured(Vec::new()), &TrashContents::default(), None).includes(FreeingStep::Purge));
}

/// The snapshots that the purge takes, and the note about those that stay.
fn preview_purge(snapshots: &[ReviewedSnapshot], pause: Option<&str>) -> (Vec<SnapshotId>, String) {
    let client = NamedUsage {
        client: ClientId([1; 16]),
        name: "laptop".into(),
        domain: DomainId([1; 16]),
        usage: Default::default(),
        quota: None,
    };
    let review = SnapshotReview { hold: pause.map(String::from), ..review_of(Vec::new()) };
    let failure = snapshots.iter().all(|snapshot| snapshot.keep.is_none()).then_some("a storage is offline");
    let note = survey::spared_note(&client, &review, snapshots, failure).unwrap_or_default();
    (ClientPurge::find(&client, review, snapshots).unwrap().snapshots, note)
}

#[test]
fn the_purge_spares_what_retention_keeps_again_and_all_expired_snapshots_during_a_pause() {
    let unkept = ReviewedSnapshot { keep: Some(Vec::new()), ..snapshot(1, EXPIRED) };
    let snapshots =
        [unkept, kept_for(KeepReason::Shared, snapshot(2, EXPIRED)), snapshot(3, FORGOTTEN), snapshot(4, LISTED)];
    assert_eq!(preview_purge(&snapshots, None), (vec![id(1), id(3)], String::new()));

    let (selected, note) = preview_purge(&snapshots, Some("it was recovered"));
    assert_eq!(selected, [id(3)]);
    assert!(note.contains("stay: it was recovered") && note.contains("--forgotten --now"), "{note}");
}

#[test]
fn expired_snapshots_stay_if_retention_could_not_be_checked() {
    let (selected, note) = preview_purge(&[snapshot(1, EXPIRED), snapshot(2, FORGOTTEN), snapshot(3, LISTED)], None);
    assert_eq!(selected, [id(2)]);
    assert!(
        note.contains("could not be checked: a storage is offline") && note.contains("--forgotten --now"),
        "{note}"
    );
}

#[test]
fn nothing_is_given_up_for_a_purge_that_has_no_snapshots() {
    let storage = measured(vec![Usage { stored: 500, forgotten: 200, ..Usage::default() }]);
    let plan = FreeSpacePlan::new(&storage, &TrashContents::default(), None);
    assert_eq!(plan.last_step, Some(FreeingStep::Purge));
    assert_eq!(plan.without_purge(&storage, None).last_step, None);
}

#[test]
#[cfg(target_os = "linux")]
fn a_trash_belongs_only_to_the_location_that_its_storage_serves() {
    use crate::testing::{put, put_location, storage_with_copies};

    let directory = tempfile::tempdir().unwrap();
    let home = directory.path();
    let config = home.join(trash::HOME_CONFIG);
    put(&config, format!("data_dir = '{}'\nroles = ['storage']\n[storage]\n", home.display()));
    let main = storage_with_copies(&["usb"]);
    put_location(&home.join("objects"), &main);

    let primary = main.primary();
    assert!(LocalTrash::find(&primary, None, home).unwrap().is_some());
    assert!(LocalTrash::find(&primary, Some(&config), home).unwrap().is_some());

    let mut copy = main.copies().remove(0);
    assert!(LocalTrash::find(&copy, Some(&config), home).is_err());
    // A bucket at a provider has no CA of its own that could set it apart.
    copy.storage.ca_certificates.clear();
    assert!(LocalTrash::find(&copy, None, home).unwrap().is_none());

    let mut foreign = primary;
    foreign.storage.repository = RepositoryId([2; 16]);
    assert!(LocalTrash::find(&foreign, Some(&config), home).is_err());
    assert!(LocalTrash::find(&foreign, None, home).unwrap().is_none());
}
