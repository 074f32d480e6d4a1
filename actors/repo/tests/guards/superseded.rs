//! The guards of the removal of entries that a recovery has taken from an older snapshot.

use std::path::{Path, PathBuf};

use env::files::Kind;
use protocol::{
    format::tree::{Entry, EntryContent},
    time::UnixMillis,
};
use repo::{ChangeKind, OverwritePolicy, PathChange, SupersededEntry, WithdrawalOutcome};

use super::{exists, world_with, write};
use crate::support::World;

/// A start of the first run that is later than every time that the file system gives out by itself.
const BEGAN: UnixMillis = UnixMillis(2_000_000_000);

/// The entry that a snapshot would have for a name below `/src`, as it is now.
fn entry_of(world: &World, name: &str) -> Entry {
    let metadata = world.files.metadata(&Path::new("/src").join(name)).unwrap();
    let what = if metadata.kind == Kind::Directory {
        EntryContent::Directory { content: Default::default() }
    } else {
        EntryContent::File { len: metadata.len, content: Default::default() }
    };
    let mut entry = Entry { what, ..Entry::default() };
    entry.attributes.mtime = metadata.mtime;
    entry
}

fn superseded(world: &World, name: &str, after: Option<&Entry>) -> Option<SupersededEntry> {
    let before = entry_of(world, name);
    let path = Path::new("/stored").join(name);
    let change = PathChange {
        path: &path,
        kind: ChangeKind::Modified,
        before: Some(&before),
        after,
        bytes_added: 0,
        bytes_removed: 0,
        directory_added: None,
        directory_removed: None,
    };
    SupersededEntry::of(&change, Path::new(name))
}

/// The entries of these names, which the newer snapshot lacks.
fn deleted(world: &World, names: &[&str]) -> Vec<SupersededEntry> {
    names.iter().map(|name| superseded(world, name, None).unwrap()).collect()
}

fn withdraw(world: &World, entries: Vec<SupersededEntry>) -> WithdrawalOutcome {
    repo::withdraw_superseded(&*world.files, Path::new("/src"), OverwritePolicy::Refuse.continued(BEGAN), entries)
}

fn remaining(world: &World) -> Vec<String> {
    world.files.seen("/src").keys().map(|path| path.display().to_string()).collect()
}

#[test]
fn only_entries_that_are_as_the_earlier_run_wrote_them_are_removed() {
    let world = world_with(&["cut", "dir/old", "edited", "grown", "link", "same", "used/old"]);
    let entries = deleted(&world, &["cut", "dir", "dir/old", "edited", "grown", "link", "same", "used", "used/old"]);
    world.files.change("/src/cut", |metadata| metadata.len = 0);
    world.files.change("/src/edited", |metadata| metadata.mtime.secs += 60);
    world.files.change("/src/grown", |metadata| metadata.len += 1);
    world.files.change("/src/link", |metadata| metadata.kind = Kind::Symlink);
    write(&world, &["used/new"]);

    let outcome = withdraw(&world, entries);
    assert_eq!(remaining(&world), ["edited", "grown", "link", "used", "used/new"]);
    assert_eq!((outcome.removed, outcome.problems.count), (5, 0));
}

#[test]
fn entry_from_before_the_first_run_is_not_removed() {
    let world = world_with(&["file"]);
    for overwrite in [OverwritePolicy::Never.continued(BEGAN), OverwritePolicy::Always] {
        repo::withdraw_superseded(&*world.files, Path::new("/src"), overwrite, deleted(&world, &["file"]));
        assert!(exists(&world, "/src/file"), "{overwrite:?}");
    }
}

#[test]
fn file_with_a_newer_version_stays_until_that_is_restored() {
    let world = world_with(&["dir/inside", "edited", "file", "now-directory"]);
    let file = entry_of(&world, "file");
    let directory = entry_of(&world, "dir");
    assert!(superseded(&world, "dir", Some(&directory)).is_none());
    let changes = [("edited", &file), ("file", &file), ("now-directory", &directory)];
    let entries = changes.map(|(name, after)| superseded(&world, name, Some(after)).unwrap());
    world.files.write("/src/edited", "y");

    assert_eq!(withdraw(&world, entries.into()).outdated, [PathBuf::from("/stored/file")]);
    assert_eq!(remaining(&world), ["dir", "dir/inside", "edited", "file"]);
}

#[test]
fn database_stays_with_its_files_if_a_program_has_written_any_of_them() {
    let names = ["a", "a-shm", "b", "b-wal", "c", "idle", "idle-wal"];
    let world = world_with(&names);
    let entries = deleted(&world, &names);
    write(&world, &["a-wal", "b-wal", "c-journal"]);
    withdraw(&world, entries);
    assert_eq!(remaining(&world), ["a", "a-shm", "a-wal", "b", "b-wal", "c", "c-journal"]);
}

#[test]
fn failed_removal_is_reported_and_the_others_go_on() {
    let world = world_with(&["a"]);
    world.files.dir("/src/closed");
    world.files.deny("/src/closed");
    let outcome = withdraw(&world, deleted(&world, &["a", "closed"]));
    assert_eq!((outcome.removed, outcome.problems.count), (1, 1));
}
