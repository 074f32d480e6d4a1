//! Tests of backups and restores under the rules of Windows and macOS, and between systems.

mod changes;
mod cloud_only;
mod names;

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
};

use env::files::LinkKind;
use protocol::{format::platform::NotStoredCounts, system::System};
use repo::{BackupRules, BackupRun, CancellationToken, OverwritePolicy, RestoreOutcome, RestoreRun, SourceWildcard};

use crate::support::{World, windows::Native};

const HOME: &str = "/C:/Users/Ada";
const HIDDEN: u32 = 0x2;
const ARCHIVE: u32 = 0x20;

fn at(name: &str) -> String {
    format!("{HOME}/{name}")
}

fn windows_with(names: &[&str]) -> World {
    let world = World::new();
    world.files.set_system(System::Windows);
    for name in names {
        world.files.write(at(name), *name);
    }
    world
}

fn listed(world: &World, directory: &str) -> Vec<String> {
    world.files.seen(directory).keys().map(|path| path.to_string_lossy().into_owned()).collect()
}

async fn restore_and_delete(world: &World, mut job: RestoreRun, overwrite: OverwritePolicy) -> RestoreOutcome {
    job.options.overwrite = overwrite;
    let plan = repo::plan_deletion(world.context.clone(), job.clone(), BTreeSet::new()).await.unwrap();
    assert_eq!(plan.problems.listed, []);
    let restored = repo::restore(world.context.clone(), job, Arc::default()).await.unwrap();
    plan.execute(&world.context, &restored, CancellationToken::new()).await.unwrap();
    restored
}

#[tokio::test]
async fn unchanged_files_with_windows_metadata_are_not_opened_and_still_counted() {
    let mut world = windows_with(&["hidden", "forked"]);
    world.files.native(at("hidden"), |native| native.flags = HIDDEN);
    world.files.native(at("forked"), |native| native.has_streams = true);
    let first = world.backup(&[HOME]).await;
    let opens = world.files.opens();
    let second = world.backup(&[HOME]).await;
    assert_eq!((second.stats.files_unchanged, world.files.opens()), (2, opens));
    let manifest = repo::load_snapshot(&world.context, second.commit_facts.object).await.unwrap().manifest;
    let expected = NotStoredCounts { cloud_only: 0, with_streams: 1, cloud_kept: 0 };
    assert_eq!([first.not_stored, second.not_stored, manifest.not_stored()], [expected; 3]);
    assert_eq!(manifest.system(), System::Windows);
}

#[tokio::test]
async fn root_of_a_windows_snapshot_restores_on_every_system() {
    let mut world = windows_with(&["CON", "dot.", "hidden"]);
    world.files.link("/C:/Data", at("junction"));
    world.files.native(at("junction"), |native| native.link = Some(LinkKind::Junction));
    world.files.change(at("hidden"), |metadata| (metadata.uid, metadata.mode) = (77_777, 0o622));
    for path in ["/C:", at("hidden").as_str()] {
        world.files.native(path, |native| native.flags = HIDDEN | ARCHIVE);
    }
    world.backup(&["/C:"]).await;
    for (system, flags) in [(System::Windows, HIDDEN), (System::Linux, 0), (System::MacOs, 0)] {
        world.files.set_system(system);
        let target = format!("/{}", system.name());
        let outcome = world.restore(None, &target).await.unwrap();
        assert_eq!((outcome.problems.listed, outcome.skipped_attributes), Default::default());
        let home = format!("{target}/C/Users/Ada");
        assert_eq!(listed(&world, &home), ["CON", "dot.", "hidden", "junction"]);
        let native = |path: String| -> Native { world.files.native(path, |native| *native) };
        assert_eq!((native(format!("{home}/hidden")).flags, native(format!("{target}/C")).flags), (flags, 0));
        assert_eq!(native(format!("{home}/junction")).link, Some(LinkKind::Junction));
        let hidden = &world.files.seen(&home)[Path::new("hidden")];
        assert_eq!((hidden.mode, hidden.owner.0), (0o600, 1000));
    }
    let refused = repo::plan_deletion(world.context.clone(), world.restore_job(None, "/Linux"), BTreeSet::new()).await;
    assert!(refused.unwrap_err().message.contains("the root of a Windows snapshot"));
    let parent = world.restore_job(Some(HOME), "/Linux/C/Users");
    let refused = repo::plan_deletion(world.context.clone(), parent, BTreeSet::new()).await;
    assert!(refused.unwrap_err().message.contains("a parent of the restored directory"));
}

#[tokio::test]
async fn cloud_only_entries_are_counted_and_never_deleted() {
    let mut world = windows_with(&["local", "old", "old-folder/file"]);
    let evict = |world: &World, name: &str| world.files.native(at(name), |native| native.is_cloud_only = true);
    for name in ["old", "old-folder"] {
        evict(&world, name);
    }
    let named = world.try_backup(world.job(&[&at("local"), &at("old")])).await.unwrap();
    assert_eq!(named.problems.count, 1, "a source was left out without an error");
    world.history.push(named);
    let outcome = world.backup(&[HOME]).await;
    assert_eq!((outcome.not_stored.cloud_only, outcome.stats.files, outcome.problems.count), (2, 1, 0));

    world.files.native(at("old"), |native| native.is_cloud_only = false);
    for name in ["new", "new-folder/file"] {
        world.files.write(at(name), "x");
    }
    for name in ["new", "new-folder"] {
        evict(&world, name);
    }
    let expected = listed(&world, HOME);
    world.files.write(at("extra"), "x");
    restore_and_delete(&world, world.restore_job(Some(HOME), HOME), OverwritePolicy::IfChanged).await;
    assert_eq!(listed(&world, HOME), expected);
}

#[tokio::test]
async fn rules_ignore_case_in_the_backup_and_in_a_later_deletion() {
    let mut world = windows_with(&["a.TMP", "a.ISO", "a.LOG", "A\u{308}RGER", "kept"]);
    world.files.write(at(".nuthatchignore"), "*.log");
    let scoped = BackupRules { patterns: vec!["*.iso".into()], ..BackupRules::default() };
    let patterns = vec!["*.tmp".into(), "/c:/users/ada/ärger".into()];
    let rules = BackupRules { patterns, path_rules: vec![("/C:/users".into(), scoped)], ..BackupRules::default() };
    let outcome = world.try_backup(BackupRun { rules, ..world.job(&[HOME]) }).await.unwrap();
    assert_eq!((outcome.stats.files, outcome.stats.excluded), (2, 4));
    world.history.push(outcome);

    world.files.set_system(System::Linux);
    for name in ["b.Tmp", "b.Iso", "b.Log", "extra"] {
        world.files.write(format!("/out/{name}"), "x");
    }
    world.files.change("/out", |metadata| metadata.mode = 0o700);
    restore_and_delete(&world, world.restore_job(Some("/C:/USERS/ada"), "/out"), OverwritePolicy::Always).await;
    assert_eq!(listed(&world, "/out"), [".nuthatchignore", "b.Iso", "b.Log", "b.Tmp", "kept"]);
}

#[tokio::test]
async fn selection_of_a_restore_ignores_case() {
    let mut world = windows_with(&["Documents/a.TXT", "Documents/b.pdf", "Documents/Done.txt", "Music/c.txt"]);
    world.backup(&[HOME]).await;
    let mut job = world.restore_job(None, "/out");
    job.options.selection.paths = vec!["C:/users/ADA/documents".into()];
    job.options.selection.except = vec!["C:/users/ada/documents/done.txt".into(), "C:/absent".into()];
    job.options.selection.include = vec!["/c:/users/*/*/*.txt".into()];
    repo::restore(world.context.clone(), job, Arc::default()).await.unwrap();
    assert_eq!(listed(&world, "/out/C/Users/Ada"), ["Documents", "Documents/a.TXT"]);
}

#[test]
fn sources_take_their_spelling_on_disk() {
    let world = windows_with(&["Documents/Ärger"]);
    let mut sources = ["/C:/users/ADA/DOCUME~1/äRGER", "/C:/USERS/absent/x"].map(PathBuf::from);
    let mut rules = BackupRules { series_names: Some(sources.to_vec()), ..BackupRules::default() };
    rules.use_on_disk_spelling(&*world.files, &mut sources);
    assert_eq!(sources, ["/C:/Users/Ada/Documents/Ärger", "/C:/Users/absent/x"].map(PathBuf::from));
    assert_eq!(rules.series_names.unwrap(), sources);
    for (system, matches) in [(System::Windows, true), (System::Linux, false)] {
        let expansion = SourceWildcard::parse_on("/C:/Users/a*/doc*", system).unwrap().expand(&*world.files);
        assert_eq!(expansion.paths.len(), usize::from(matches));
        assert_eq!(SourceWildcard::parse_on("/c:/users/*/documents", system).unwrap().covers(&sources[0]), matches);
    }
}
