use super::*;
use crate::policy::{FieldChange, JobKey};

const CLIENT: ClientId = ClientId([0xab; 16]);
const REBUILT: u64 = limits::KEYSETS_SKIPPED + 2;

/// A policy with the source /home and these edits. An edit may begin with a job or a path, and a space.
fn policy(edits: &[&str]) -> PolicyLayers {
    let mut layer = Layer::default();
    for edit in ["sources=/home"].iter().chain(edits) {
        let (scope, edit) = edit.split_once(' ').unwrap_or(("main", edit));
        let mut edited = Layer::default();
        let section = if scope == "main" { &mut layer } else { &mut edited };
        FieldChange::apply_all(&[FieldChange::parse(edit).unwrap()], section, None, None);
        for (field, setting) in edited.settings {
            match scope.parse::<JobName>() {
                Ok(job) => layer.settings.insert(JobKey::of(&field, &job), setting),
                Err(_) => layer.paths.entry(scope.into()).or_default().insert(field, setting),
            };
        }
    }
    PolicyLayers { layers: vec![(Selector::Cluster, layer)], ..PolicyLayers::default() }
}

/// Follows a policy, and returns the arguments of the restoring commands.
fn follow(followed: &mut FollowedPolicy, keyset: u64, revision: u64, edits: &[&str]) -> Vec<String> {
    followed.follow(CLIENT, PolicyPosition { keyset, revision }, &policy(edits));
    let start = format!("nuthatch policy set client:{} ", CLIENT.short());
    let commands = followed.restoring_commands();
    commands.iter().map(|command| command.strip_prefix(&start).unwrap().replace('\'', "")).collect()
}

fn following(edits: &[&str]) -> FollowedPolicy {
    let mut followed = FollowedPolicy::default();
    assert!(follow(&mut followed, 1, 5, edits).is_empty());
    followed
}

#[test]
fn every_setting_that_selects_fewer_files_is_lost_in_a_rebuild() {
    let cases: [(&[&str], &[&str], &[&str]); 9] = [
        (&["sources+=/thesis"], &[], &["sources+=/thesis"]),
        (
            &["db sources=/home/db", "db schedule=02:00"],
            &[],
            &["--job db sources+=/home/db", "--job db schedule=02:00"],
        ),
        (&["db sources=/db"], &["db sources=/db", "exclude+=*.iso", "/srv one_file_system=false"], &["exclude-=*.iso"]),
        (&["exclude+=!keep"], &[], &["exclude+=!keep"]),
        (&[], &["/home/ada largest_file=1GB"], &["--path /home/ada largest_file=none"]),
        (&[], &["schedule=manual", "one_file_system=true"], &["schedule=daily", "one_file_system=false"]),
        (&["sources+=/home/ada", "exclude+=*.iso", "largest_file=1GB"], &["sources+=/srv", "exclude+=!keep"], &[]),
        (&["schedule=02:00", "keep_last=3", "one_file_system=true"], &[], &[]),
        (&["schedule=manual"], &[], &[]),
    ];
    for (earlier, rebuilt, expected) in cases {
        assert_eq!(follow(&mut following(earlier), REBUILT, 3, rebuilt), expected, "{earlier:?} to {rebuilt:?}");
    }
}

#[test]
fn an_admins_own_change_loses_nothing_and_neither_does_a_late_writer() {
    let mut followed = following(&["sources+=/thesis"]);
    assert!(follow(&mut followed, 2, 6, &[]).is_empty());
    assert!(follow(&mut followed, 2, 7, &["sources+=/photos"]).is_empty());
    assert!(follow(&mut followed, 2, 6, &[]).is_empty());
    assert_eq!(follow(&mut followed, REBUILT + 1, 6, &[]), ["sources+=/photos"]);
}

#[test]
fn edits_on_a_rolled_back_server_hide_no_loss() {
    assert_eq!(follow(&mut following(&["sources+=/thesis"]), 1, 5, &["keep_last=3"]), ["sources+=/thesis"]);

    let mut refusing = FollowedPolicy { is_ahead_of_server: true, ..following(&["sources+=/thesis"]) };
    assert_eq!(follow(&mut refusing, 1, 9, &[]), ["sources+=/thesis"]);
    assert!(!refusing.is_ahead_of_server);
}

#[test]
fn each_loss_lasts_until_it_is_restored_or_confirmed() {
    let mut followed = following(&["sources+=/thesis", "sources+=/photos"]);
    assert_eq!(follow(&mut followed, REBUILT, 3, &["confirmed_revision=2"]).len(), 2, "that was an earlier loss");
    assert_eq!(follow(&mut followed, REBUILT, 4, &["sources+=/thesis"]), ["sources+=/photos"]);
    assert_eq!(followed.loss(), Some(PolicyLoss { settings: 1, revision: 3 }));

    assert_eq!(follow(&mut followed, 2 * REBUILT, 3, &[]), ["sources+=/photos", "sources+=/thesis"]);
    assert!(follow(&mut followed, 2 * REBUILT, 4, &["confirmed_revision=3"]).is_empty());
    assert_eq!(followed.loss(), None);
}

#[test]
fn a_separated_clone_starts_without_a_loss() {
    let mut followed = following(&["sources+=/thesis"]);
    followed.follow(ClientId([1; 16]), PolicyPosition { keyset: 1, revision: 5 }, &policy(&[]));
    assert_eq!(followed.loss(), None);
}
