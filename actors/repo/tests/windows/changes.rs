//! Changes that Windows does not show in a file's timestamps.

use super::{HOME, at, windows_with};
use crate::support::{World, files::Happening};

async fn backed_up_content(world: &mut World, name: &str) -> Vec<u8> {
    world.backup(&[HOME]).await;
    let target = format!("/C:/out{}", world.history.len());
    world.restore(Some(HOME), &target).await.unwrap();
    world.files.read(format!("{target}/{name}"))
}

fn set_usn(world: &World, name: &str, usn: u64) {
    world.files.change(at(name), |metadata| metadata.usn = usn);
}

#[tokio::test]
async fn file_with_preserved_times_is_read_again_if_its_usn_differs() {
    // The first entry has no USN, like one that 0.3.0 has stored.
    let mut world = windows_with(&["disk"]);
    world.backup(&[HOME]).await;
    for (usn, content) in [(100, b"one "), (200, b"two "), (0, b"none")] {
        world.files.store(at("disk"), 0, content);
        set_usn(&world, "disk", usn);
        assert_eq!(backed_up_content(&mut world, "disk").await, content);
        assert_eq!(world.backup(&[HOME]).await.stats.files_unchanged, 1);
    }
}

#[tokio::test]
async fn usn_shows_a_change_during_the_reading_unless_its_query_fails() {
    let write = Happening::Runs(|files| files.change(at("disk"), |metadata| metadata.usn += 1));
    let fail = Happening::Runs(|files| files.change(at("disk"), |metadata| metadata.usn = 0));
    for (happening, times, opens) in [(write, 3, 4), (fail, 1, 1)] {
        let mut world = windows_with(&["disk"]);
        set_usn(&world, "disk", 100);
        world.files.when_read(at("disk"), times, happening);
        let outcome = world.backup(&[HOME]).await;
        assert_eq!((world.files.opens(), outcome.problems.count), (opens, 0));
    }
}

#[tokio::test]
async fn file_that_is_open_while_it_is_read_is_read_again() {
    let mut world = windows_with(&["mail"]);
    set_usn(&world, "mail", 100);
    let writer = world.files.hold_open(at("mail"));
    world.backup(&[HOME]).await;
    world.files.store(at("mail"), 0, b"more");
    assert_eq!(backed_up_content(&mut world, "mail").await, b"more");

    world.files.store(at("mail"), 0, b"last");
    drop(writer);
    assert_eq!(backed_up_content(&mut world, "mail").await, b"last");
    assert_eq!(world.backup(&[HOME]).await.stats.files_unchanged, 1);
}

#[tokio::test]
async fn file_without_a_usn_is_read_again_once_it_is_open() {
    let mut world = windows_with(&["mail"]);
    world.backup(&[HOME]).await;
    let _writer = world.files.hold_open(at("mail"));
    world.files.store(at("mail"), 0, b"more");
    assert_eq!(backed_up_content(&mut world, "mail").await, b"more");
}
