//! Backups after a remount that has changed the inode numbers.

use crate::support::World;

async fn backed_up() -> World {
    let mut world = World::new();
    for path in ["/src/a", "/src/b", "/src/sub/c"] {
        world.files.write(path, path);
    }
    world.backup(&["/src"]).await;
    world
}

#[tokio::test]
async fn new_inode_number_is_a_change_only_where_the_numbers_are_stable() {
    for (is_unstable, unchanged) in [(true, 3), (false, 0)] {
        let mut world = backed_up().await;
        world.files.renumber_files(is_unstable);
        assert_eq!(world.backup(&["/src"]).await.stats.files_unchanged, unchanged);
    }
}

#[tokio::test]
async fn edits_and_hard_links_survive_a_remount() {
    let mut world = backed_up().await;
    world.files.hard_link("/src/a".as_ref(), "/src/link".as_ref()).unwrap();
    world.files.write("/src/b", "edited");
    world.files.renumber_files(true);

    let opens = world.files.opens();
    world.backup(&["/src"]).await;
    assert_eq!(world.files.opens() - opens, 1);
    world.restore(Some("/src"), "/out").await.unwrap();
    assert_eq!(world.files.seen("/out"), world.files.seen("/src"));
}
