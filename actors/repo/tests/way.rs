//! Tests of the directories that lead to the selected entries of a restore.

use std::sync::{Arc, Mutex};

use env::files::UNFINISHED_DIRECTORY_MODE;
use protocol::path::Path;
use repo::{OverwritePolicy, RestoreAction, RestoreListener, RestoreSelection};

use crate::support::World;

const DIRECTORIES: [&str; 3] = ["/home", "/home/ada", "/home/ada/docs"];

/// A backed-up home whose directories have become private since, and whose letter is spoiled.
async fn changed_home() -> World {
    let mut world = World::new();
    world.files.write("/home/ada/docs/letter", "stored");
    world.backup(&["/home"]).await;
    world.files.write("/home/ada/docs/letter", "spoiled");
    for path in DIRECTORIES {
        world.files.change(path, |found| found.mode = 0o700);
    }
    world
}

/// Restores in place. Returns the directories that the preview has listed, and the modes afterwards.
async fn put_back(world: &World, selection: RestoreSelection) -> (Vec<String>, [u32; 3]) {
    let mut job = world.restore_job(Some("/home"), "/home");
    job.options.overwrite = OverwritePolicy::IfChanged;
    job.options.selection = selection;

    let listed = Arc::new(Mutex::new(Vec::new()));
    let list = listed.clone();
    let mut preview = job.clone();
    preview.options.dry_run = Some(RestoreListener::new(move |action, path: &Path| {
        if action == RestoreAction::Adjusted {
            list.lock().unwrap().push(path.display().to_string());
        }
    }));
    for job in [preview, job] {
        let outcome = repo::restore(world.context.clone(), job, Arc::default()).await.unwrap();
        assert_eq!((outcome.files, outcome.problems.count), (1, 0), "{outcome:?}");
    }
    let listed = listed.lock().unwrap().clone();
    (listed, DIRECTORIES.map(|path| world.files.metadata(path.as_ref()).unwrap().mode))
}

fn path(path: &str) -> RestoreSelection {
    RestoreSelection { paths: vec![path.into()], ..RestoreSelection::default() }
}

#[tokio::test]
async fn only_selected_directories_change_and_the_preview_lists_them() {
    for (selection, changed) in [
        (path("ada/docs/letter"), 0),
        (RestoreSelection { include: vec!["letter".into()], ..RestoreSelection::default() }, 0),
        (path("ada/docs"), 1),
        (RestoreSelection::default(), 3),
    ] {
        let (listed, modes) = put_back(&changed_home().await, selection).await;
        assert_eq!(listed, DIRECTORIES[3 - changed..]);
        assert_eq!(modes, [0, 1, 2].map(|depth| if depth < 3 - changed { 0o700 } else { 0o755 }));
    }
}

#[tokio::test]
async fn directory_on_the_way_that_an_interrupted_restore_created_is_finished() {
    let world = changed_home().await;
    world.files.change("/home/ada/docs", |found| found.mode = UNFINISHED_DIRECTORY_MODE);
    assert_eq!(put_back(&world, path("ada/docs/letter")).await.1, [0o700, 0o700, 0o755]);
}
