//! Tests of the facts from which a backup's series is chosen. A wrong series lets retention expire other data.

use protocol::time::UnixMillis;

use super::*;
use crate::tests::{
    History, Machine, in_series, layer, partial, series as series_id, snapshot_record, support::files::MemoryFiles,
};

fn query() -> SeriesQuery {
    let backup = NewBackup {
        derived: series_id(1, "main"),
        sources: BTreeSet::new(),
        origin: SourcesOrigin::Paths,
        traits: BackupTraits::default(),
    };
    SeriesQuery { backup, excludes: Vec::new(), digest: Hash([0; 32]) }
}

#[test]
fn rules_of_a_policy_are_told_from_patterns_on_every_system() {
    let excludes = ["[/: *.iso]", r"[C:\Users: AppData]", r"[\\nas\share: tmp]", "[a-z].log", "videos"];
    assert_eq!(command_line_exclusions(&excludes.map(String::from)), ["[a-z].log", "videos"]);
}

#[test]
fn backup_may_join_neither_another_job_nor_an_import() {
    let records = [
        snapshot_record(1),
        snapshot_record(2),
        partial(snapshot_record(3)),
        partial(in_series(snapshot_record(4), series_id(2, "main"))),
        in_series(snapshot_record(5), series_id(1, "db")),
        in_series(snapshot_record(6), series_id(3, "main")),
    ];
    let candidates = query().candidate_series(&records, &[series_id(3, "main")].into());
    let sequences = |series: &Vec<&SnapshotRecord>| series.iter().map(|record| record.commit.sequence).collect();
    let found: Vec<Vec<u64>> = candidates.iter().map(sequences).collect();
    assert_eq!(found, [vec![2, 1], vec![4]]);
}

#[tokio::test]
async fn lost_manifest_is_skipped_and_an_outage_is_not() {
    let mut history = History::with_files(&["/a/file"]);
    let lost = history.back_up(&["/a"]).await;
    let intact = history.back_up(&["/a"]).await;
    history.lose_manifest(&lost);
    let context = &history.world.context;
    let members = Box::pin(query().read_members(context, &[&lost, &intact])).await.unwrap();
    assert_eq!(members.iter().map(Option::is_some).collect::<Vec<_>>(), [false, true]);

    let imports = [lost.clone().with_imported(Some(UnixMillis(1)))];
    let foreign = Box::pin(query().foreign_series(context, &imports)).await.unwrap();
    assert_eq!(foreign, BTreeSet::from([lost.commit.series]));
    let continued = [imports[0].clone(), intact.clone()];
    assert!(Box::pin(query().foreign_series(context, &continued)).await.unwrap().is_empty());

    history.take_storage_offline();
    assert!(Box::pin(query().read_members(context, &[&intact])).await.is_err());
    assert!(Box::pin(query().foreign_series(context, &imports)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn overrides_of_sources_and_exclusions_set_a_backup_apart_from_the_policy() {
    let client = Machine::new().enroll();
    let configuration = Machine::configuration(&["sources=/a"]);
    for (change, origin, has_own_exclusions) in [
        ("bandwidth=1MB", SourcesOrigin::Policy, false),
        ("sources=/a", SourcesOrigin::Paths, false),
        ("exclude+=*.iso", SourcesOrigin::Policy, true),
        ("largest_file=1GB", SourcesOrigin::Policy, true),
    ] {
        let mut request = BackupRequest { overrides: layer(&[change]), ..BackupRequest::by_policy("nest".into()) };
        request.rules.series_names = Some(vec!["/a".into()]);
        let backup = client.series_query(&configuration, &request).unwrap().backup;
        assert_eq!((backup.origin, backup.traits.has_own_exclusions()), (origin, has_own_exclusions), "{change}");
    }
}

#[test]
fn wildcard_counts_as_missing_only_if_one_of_its_matches_is() {
    let files = MemoryFiles::new();
    files.dir("/here");
    let names = |texts: &[&str]| texts.iter().map(|text| Blob(text.as_bytes().to_vec())).collect::<BTreeSet<_>>();
    for (path, known_missing, expected) in [
        ("/here", None, &[][..]),
        ("/gone", None, &["/gone"][..]),
        ("/here", Some("/link"), &["link:/link"][..]),
        ("/srv/match", None, &["wildcard:/srv/*"][..]),
    ] {
        let mut missing = names(&["/here", "/gone", "link:/link", "wildcard:/srv/*"]);
        let known_missing: Vec<PathBuf> = known_missing.into_iter().map(Into::into).collect();
        retain_missing(&mut missing, &files, &["/here".into(), path.into()], &known_missing);
        assert_eq!(missing, names(expected), "{path}");
    }
}
