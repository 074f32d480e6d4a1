//! The directories of Nuthatch's own roles, which are recognised by their contents.

use repo::OverwritePolicy;

use crate::support::World;

/// The files of each role. A name that ends with `!` is an empty lock file.
const LAYOUTS: [(&str, &[&str]); 5] = [
    ("client", &["client", "enroll!", "profile!", "cache/pages"]),
    ("orchestrator", &["identity", "node!", "vault", "ledger", "cluster"]),
    ("storage", &["id", "lock!", "access/credentials", "buckets/object"]),
    ("web", &["web.toml", "admin.json", "cluster.json", "login.json", "tls.pem"]),
    ("operator", &["admin.json", "cluster.json", "root.json", "lock!"]),
];

fn write_roles(world: &World, directory: &str, content: &str) {
    for (role, names) in LAYOUTS {
        for name in names {
            let content = if name.ends_with('!') { "" } else { content };
            world.files.write(format!("{directory}/{role}/{}", name.trim_end_matches('!')), content);
        }
    }
}

/// The files below a directory that have this content.
fn files_with(world: &World, directory: &str, content: &str) -> Vec<String> {
    let files = world.files.seen(directory).into_iter().filter(|(_, seen)| seen.data.bytes() == content.as_bytes());
    files.map(|(path, _)| path.display().to_string()).collect()
}

#[tokio::test]
async fn backup_leaves_out_the_keys_of_every_role() {
    let mut world = World::new();
    write_roles(&world, "/src", "x");
    // Scripts that happen to have these names.
    for name in ["backup", "client", "enroll"] {
        world.files.write(format!("/src/bin/{name}"), "x");
    }
    assert_eq!(world.backup(&["/src"]).await.problems.count, 0);
    world.restore(Some("/src"), "/out").await.unwrap();
    let expected = [
        "bin/backup",
        "bin/client",
        "bin/enroll",
        "operator/cluster.json",
        "operator/root.json",
        "storage/buckets/object",
        "storage/id",
        "web/cluster.json",
        "web/web.toml",
    ];
    assert_eq!(files_with(&world, "/out", "x"), expected);

    for source in ["orchestrator", "orchestrator/vault", "client/cache/pages", "storage/access/credentials"] {
        let error = world.try_backup(world.job(&[&format!("/src/{source}")])).await.unwrap_err();
        assert!(error.message.contains("never backed up"), "{source}: {error:?}");
    }
}

#[tokio::test]
async fn planted_files_do_not_exclude_those_of_other_users() {
    let mut world = World::new();
    write_roles(&world, "/src", "x");
    world.files.write("/src/orchestrator/thesis", "hers");
    world.files.change("/src/orchestrator", |found| found.mode = 0o1777);
    world.backup(&["/src/orchestrator"]).await;
    world.restore(Some("/src/orchestrator"), "/out").await.unwrap();
    assert_eq!(files_with(&world, "/out", "hers"), ["thesis"]);
    assert_eq!(files_with(&world, "/out", "x"), ["cluster"]);

    world.files.write("/src/orchestrator/records/one", "his");
    world.files.change("/src/orchestrator/records", |found| found.uid = 1001);
    world.backup(&["/src/orchestrator"]).await;
    world.restore(Some("/src/orchestrator"), "/later").await.unwrap();
    assert_eq!(files_with(&world, "/later", "his"), ["records/one"]);
}

#[tokio::test]
async fn restore_does_not_replace_the_keys_of_any_role() {
    let mut world = World::new();
    // Without their lock files and anchors, these are stored as an earlier release would have stored them.
    for path in [
        "client/client",
        "orchestrator/vault",
        "storage/access/credentials",
        "web/tls.pem",
        "operator/root.json",
        "operator/notes",
    ] {
        world.files.write(format!("/src/{path}"), "old");
    }
    world.backup(&["/src"]).await;
    write_roles(&world, "/live", "new");

    let outcome = world.restore_over(Some("/src"), "/live", OverwritePolicy::Always).await;
    assert_eq!(
        (outcome.skipped_data_dirs.len(), files_with(&world, "/live", "old")),
        (5, vec!["operator/notes".into()])
    );
    let error = world.restore(Some("/src"), "/live/orchestrator/below").await.unwrap_err();
    assert!(error.message.contains("data directory in use"), "{error:?}");
}

#[tokio::test]
async fn restore_does_not_replace_a_key_with_a_hard_link() {
    let mut world = World::new();
    world.files.write("/src/operator/notes", "old");
    world.files.hard_link("/src/operator/notes".as_ref(), "/src/operator/root.json".as_ref()).unwrap();
    world.backup(&["/src"]).await;
    write_roles(&world, "/live", "new");
    world.files.write("/live/operator/notes", "new");

    let outcome = world.restore_over(Some("/src"), "/live", OverwritePolicy::Always).await;
    assert_eq!(files_with(&world, "/live", "old"), ["operator/notes"]);
    assert_eq!(outcome.skipped_data_dirs.len(), 1);
}

#[tokio::test]
async fn checks_and_the_self_test_can_use_their_own_subdirectories() {
    let mut world = World::new();
    write_roles(&world, "/live", "key");
    world.files.write("/live/client/self-test-files/sample", "x");
    world.backup(&["/live/client/self-test-files"]).await;
    world.restore(Some("/live/client/self-test-files"), "/live/client/scratch").await.unwrap();
    assert_eq!(files_with(&world, "/live/client/scratch", "x"), ["sample"]);
}
