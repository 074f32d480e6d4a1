//! Tests of a restore that continues an unfinished one.

use env::files::FileTime;
use protocol::time::UnixMillis;
use repo::OverwritePolicy;

use crate::support::World;

/// The start of the first run, which is later than every time that the file system gives out by itself.
const BEGAN_SECS: u32 = 2_000_000;

fn continued(overwrite: OverwritePolicy) -> OverwritePolicy {
    overwrite.continued(UnixMillis(u64::from(BEGAN_SECS) * 1000))
}

#[derive(PartialEq)]
enum ChangedBy {
    /// The file keeps its mtime.
    PowerFailure,
    User,
}

/// Changes a file after the first run began.
fn write_later(world: &World, path: &str, content: &str, changed_by: ChangedBy) {
    let mtime = world.files.metadata(path.as_ref()).unwrap().mtime;
    let now = FileTime { secs: i64::from(BEGAN_SECS) + 60, nanos: 1 };
    world.files.write(path, content);
    world.files.change(path, |found| {
        found.ctime = now;
        found.mtime = if changed_by == ChangedBy::PowerFailure { mtime } else { now };
    });
}

#[tokio::test]
async fn continued_restore_repairs_its_own_files_and_keeps_edits() {
    for overwrite in
        [OverwritePolicy::Refuse, OverwritePolicy::Never, OverwritePolicy::IfNewer, OverwritePolicy::IfChanged]
    {
        let mut world = World::new();
        for name in ["cut", "edited", "missing", "zeroed"] {
            world.files.write(format!("/home/{name}"), "stored");
        }
        world.files.hard_link("/home/cut".as_ref(), "/home/link".as_ref()).unwrap();
        world.backup(&["/home"]).await;
        world.restore(None, "/out").await.unwrap();
        write_later(&world, "/out/home/cut", "sto", ChangedBy::PowerFailure);
        write_later(&world, "/out/home/zeroed", "\0\0\0\0\0\0", ChangedBy::PowerFailure);
        write_later(&world, "/out/home/edited", "edited", ChangedBy::User);
        world.files.unlink("/out/home/missing");

        let outcome = world.restore_over(None, "/out", continued(overwrite)).await;
        let content = |name| String::from_utf8(world.files.read(format!("/out/home/{name}"))).unwrap();
        assert_eq!(["cut", "link", "missing", "zeroed"].map(content), ["stored"; 4], "{overwrite:?}");
        assert_eq!((content("edited").as_str(), outcome.kept, outcome.problems.count), ("edited", 1, 0));
        assert_eq!(world.files.metadata("/out/home/link".as_ref()).unwrap().links, 2);
    }
}

#[tokio::test]
async fn file_from_before_the_first_run_follows_the_policy() {
    for (overwrite, expected) in [(OverwritePolicy::Never, "before"), (OverwritePolicy::IfChanged, "stored")] {
        let mut world = World::new();
        world.files.write("/home/file", "stored");
        world.backup(&["/home"]).await;
        let mtime = world.files.metadata("/home/file".as_ref()).unwrap().mtime;
        world.files.write("/out/home/file", "before");
        world.files.change("/out/home/file", |found| found.mtime = mtime);

        world.restore_over(None, "/out", continued(overwrite)).await;
        assert_eq!(world.files.read("/out/home/file"), expected.as_bytes());
    }
}

#[tokio::test]
async fn files_that_a_mount_brings_after_a_comparison_are_kept_if_they_differ() {
    let mut world = World::new();
    let mounted = [("equal", "stored"), ("longer", "stored, and more"), ("same-length", "edited")];
    for (name, _) in mounted {
        world.files.write(format!("/home/{name}"), "stored");
    }
    world.backup(&["/home"]).await;
    for (name, content) in mounted {
        let path = format!("/out/home/{name}");
        world.files.write(&path, content);
        world.files.change(&path, |found| found.mtime = FileTime { secs: i64::from(BEGAN_SECS) - 60, nanos: 1 });
    }

    let policy = OverwritePolicy::after_comparison(UnixMillis(u64::from(BEGAN_SECS) * 1000));
    assert_eq!(world.restore_over(None, "/out", policy).await.kept, 2);
    for (name, content) in mounted {
        assert_eq!(world.files.read(format!("/out/home/{name}")), content.as_bytes());
    }
}

#[tokio::test]
async fn restore_without_a_known_first_run_repairs_only_cut_files() {
    for overwrite in [OverwritePolicy::Never, OverwritePolicy::IfNewer] {
        let mut world = World::new();
        for name in ["container", "cut", "edited", "stripped"] {
            world.files.write(format!("/home/{name}"), "stored");
        }
        world.files.hard_link("/home/cut".as_ref(), "/home/link".as_ref()).unwrap();
        world.backup(&["/home"]).await;
        world.restore(None, "/out").await.unwrap();
        write_later(&world, "/out/home/container", "secret", ChangedBy::PowerFailure);
        write_later(&world, "/out/home/cut", "sto", ChangedBy::PowerFailure);
        write_later(&world, "/out/home/edited", "new", ChangedBy::User);
        write_later(&world, "/out/home/stripped", "red", ChangedBy::PowerFailure);

        world.restore_over(None, "/out", overwrite).await;
        assert_eq!(world.files.read("/out/home/stripped"), b"red");
        let content = |name| String::from_utf8(world.files.read(format!("/out/home/{name}"))).unwrap();
        assert_eq!(["container", "cut", "link", "edited"].map(content), ["secret", "stored", "stored", "new"]);
        assert_eq!(world.files.metadata("/out/home/link".as_ref()).unwrap().links, 2);
    }
}
