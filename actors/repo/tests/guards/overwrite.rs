//! The guards of a restore over existing entries.

use std::path::PathBuf;

use env::files::Kind;
use repo::OverwritePolicy;

use super::world_with;
use crate::support::{World, noise};

/// A world whose snapshot has the file `/src/a`, and `/src/b` as its second name.
async fn with_hard_link() -> World {
    let mut world = world_with(&["a"]);
    world.files.hard_link("/src/a".as_ref(), "/src/b".as_ref()).unwrap();
    world.backup(&["/src"]).await;
    world
}

#[tokio::test]
async fn kept_file_in_place_of_a_hard_link_is_named() {
    let world = with_hard_link().await;
    world.files.write("/out/b", "edited");
    let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::Never).await;
    assert_eq!((outcome.kept, outcome.kept_paths), (1, vec![PathBuf::from("/out/b")]));
    assert_eq!(world.files.read("/out/b"), b"edited");
}

#[tokio::test]
async fn hard_link_replaces_neither_a_device_nor_a_directory_with_contents() {
    let obstacles: [fn(&World); 2] =
        [|world| world.files.special("/out/b", Kind::BlockDevice), |world| world.files.write("/out/b/inside", "x")];
    for put_obstacle in obstacles {
        let world = with_hard_link().await;
        world.files.dir("/out");
        put_obstacle(&world);
        let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::Always).await;
        assert_eq!((outcome.problems.count, outcome.others), (1, 0));
        assert_ne!(world.files.metadata("/out/b".as_ref()).unwrap().kind, Kind::File);
    }
}

#[tokio::test]
async fn hard_link_to_a_file_that_was_not_restored_is_reported() {
    let world = with_hard_link().await;
    world.files.write("/out/a/inside", "x");
    let outcome = world.restore_over(Some("/src"), "/out", OverwritePolicy::Always).await;
    assert_eq!(Vec::from_iter(outcome.problems.listed.iter().map(|problem| &*problem.path)), ["/out/a", "/out/b"]);
}

#[tokio::test]
async fn equal_file_keeps_a_later_hard_link_unless_it_must_change() {
    let mut world = world_with(&["a"]);
    world.backup(&["/src"]).await;
    world.restore(Some("/src"), "/out").await.unwrap();
    world.files.hard_link("/out/a".as_ref(), "/other".as_ref()).unwrap();
    let other = || world.files.metadata("/other".as_ref()).unwrap();

    let outcome = world.restore_over(Some("/src/a"), "/out", OverwritePolicy::IfChanged).await;
    assert_eq!((outcome.unchanged, other().links), (1, 2), "{outcome:?}");

    world.files.change("/other", |metadata| metadata.mode = 0o400);
    world.restore_over(Some("/src/a"), "/out", OverwritePolicy::IfChanged).await;
    assert_eq!((other().mode, other().links), (0o400, 1));
}

#[tokio::test]
async fn always_separates_identical_files_that_were_linked_after_the_backup() {
    for has_second_names in [false, true] {
        let mut world = World::new();
        world.files.write("/src/a", noise(1, 30_000));
        world.files.write("/src/b", noise(1, 30_000));
        let mtime = world.files.metadata("/src/a".as_ref()).unwrap().mtime;
        world.files.change("/src/b", |metadata| metadata.mtime = mtime);
        let mut later_names = vec!["/src/b"];
        if has_second_names {
            world.files.hard_link("/src/a".as_ref(), "/src/a2".as_ref()).unwrap();
            world.files.hard_link("/src/b".as_ref(), "/src/b2".as_ref()).unwrap();
            later_names.push("/src/b2");
        }
        world.backup(&["/src"]).await;
        for name in later_names {
            world.files.unlink(name);
            world.files.hard_link("/src/a".as_ref(), name.as_ref()).unwrap();
        }

        let outcome = world.restore_over(Some("/src"), "/src", OverwritePolicy::Always).await;
        assert_eq!((outcome.problems.count, outcome.bytes_fetched), (0, 0), "{outcome:?}");
        let [a, b] = ["/src/a", "/src/b"].map(|name| world.files.metadata(name.as_ref()).unwrap());
        assert_ne!(a.inode, b.inode);
        assert_eq!([a.links, b.links], [1 + u64::from(has_second_names); 2]);
        assert!(world.files.read("/src/a") == noise(1, 30_000) && world.files.read("/src/b") == noise(1, 30_000));
    }
}

#[tokio::test]
async fn shorter_file_with_the_stored_mtime_is_replaced_only_if_nothing_shows_an_edit() {
    let stored = noise(1, 250_000);
    let mut edited_late = stored[..240_000].to_vec();
    edited_late[100_000] ^= 1;
    let mut world = World::new();
    world.files.write("/src/file", stored.clone());
    world.backup(&["/src"]).await;
    let mtime = world.files.metadata("/src/file".as_ref()).unwrap().mtime;

    for (existing, is_replaced, problems) in [
        (stored[..240_000].to_vec(), true, 0),
        (vec![0; 240_000], true, 0),
        (Vec::new(), true, 0),
        (edited_late, false, 0),
        // It is shorter than a chunk, and does not end at a page.
        (stored[..100].to_vec(), false, 1),
    ] {
        world.files.write("/src/file", existing.clone());
        world.files.change("/src/file", |metadata| metadata.mtime = mtime);
        let outcome = world.restore_over(Some("/src"), "/src", OverwritePolicy::Never).await;
        let expected = if is_replaced { &stored } else { &existing };
        assert!(world.files.read("/src/file") == *expected, "{} bytes", existing.len());
        assert_eq!(outcome.problems.count, problems, "{} bytes", existing.len());
    }
}

#[tokio::test]
async fn file_that_changes_while_its_unchanged_part_is_copied_is_kept_and_reported() {
    let stored = noise(1, 150_000);
    let mut world = World::new();
    world.files.write("/src/file", stored.clone());
    world.backup(&["/src"]).await;
    world.files.write("/src/file", &stored[..140_000]);

    // The comparison opens the file first, and the copy second.
    let files = world.files.clone();
    let opens_before = files.opens();
    world.files.on_call(move |method, path| {
        if method == "read" && path.ends_with("file") && files.opens() > opens_before + 1 {
            files.change(path, |metadata| metadata.mtime.secs += 1);
        }
    });
    let outcome = world.restore_over(Some("/src"), "/src", OverwritePolicy::Always).await;
    assert_eq!((outcome.files, outcome.problems.count), (0, 1), "{outcome:?}");
    assert_eq!(world.files.read("/src/file").len(), 140_000);
}
