//! The default exclusions of each system, from the policy to the snapshot of an in-memory machine.

use actors_client::policy::path_rules;
use control::policy::{FieldChange, PolicyLayers};
use protocol::{
    record::{Layer, Selector},
    system::System,
};
use repo::BackupRules;

use crate::support::World;

/// Backs up the sources by a policy with these changes. Returns the stored paths; those of directories end with `/`.
async fn stored(world: &mut World, system: System, sources: &[&str], changes: &[&str]) -> Vec<String> {
    let changes: Vec<FieldChange> = changes.iter().map(|text| FieldChange::parse(text).unwrap()).collect();
    let mut layer = Layer::default();
    FieldChange::apply_all(&changes, &mut layer, None, None);
    let layers = PolicyLayers { system, layers: vec![(Selector::Cluster, layer)], ..PolicyLayers::default() };
    let rules = BackupRules { path_rules: path_rules(&layers, |resolved| resolved), ..BackupRules::default() };
    world.files.set_system(system);
    let outcome = world.try_backup(repo::BackupRun { rules, ..world.job(sources) }).await.unwrap();
    assert_eq!(outcome.problems.count, 0, "{:?}", outcome.problems);

    let snapshot = outcome.commit_facts.object;
    world.history.push(outcome);
    let job =
        crate::support::reading::ListRun { snapshot, segments: world.segments(), path: "/".into(), recursive: true };
    let mut paths = Vec::new();
    crate::support::reading::ls(&world.context, job, &mut |path, entry| {
        let is_directory = matches!(entry.what, protocol::format::tree::EntryContent::Directory { .. });
        paths.push(format!("{}{}", path.display(), if is_directory { "/" } else { "" }));
        true
    })
    .await
    .unwrap();
    paths
}

fn machine(paths: &[&[&str]]) -> World {
    let world = World::new();
    for path in paths.concat() {
        match path.strip_suffix('/') {
            Some(directory) => world.files.dir(directory),
            None => world.files.write(path, "x"),
        }
    }
    world
}

async fn assert_defaults(system: System, sources: &[&str], kept: &[&str], excluded: &[&str]) {
    let stored = stored(&mut machine(&[kept, excluded]), system, sources, &[]).await;
    let is_stored = |path: &&&str| stored.iter().any(|known| known == **path);
    assert_eq!(kept.iter().filter(|path| !is_stored(path)).collect::<Vec<_>>(), [&""; 0], "missing");
    assert_eq!(excluded.iter().filter(is_stored).collect::<Vec<_>>(), [&""; 0], "not excluded");
}

#[tokio::test]
async fn linux_keeps_the_directories_that_services_need() {
    let kept = [
        "/home/ada/.cache/",
        "/var/cache/apt/archives/partial/",
        "/var/cache/bind/keys/example.private",
        "/var/cache/debconf/config.dat",
        "/var/cache/nginx/",
        "/var/cached/file",
        "/var/crash/",
        "/var/lib/apt/lists/partial/",
        "/var/tmp/",
    ];
    let excluded = [
        "/home/ada/.cache/thumbnails/",
        "/var/cache/apt/archives/a.deb",
        "/var/cache/ldconfig",
        "/var/cache/nginx/proxy/0/1f/",
        "/var/lib/apt/lists/Packages",
        "/var/swap",
        "/var/tmp/build/",
        "/var/tmp/file",
    ];
    assert_defaults(System::Linux, &["/home", "/var"], &kept, &excluded).await;
}

#[tokio::test]
async fn an_emptied_directory_is_backed_up_in_full_if_a_policy_asks() {
    let files = ["/var/cache/proxy/a/b/c/file", "/var/cache/zzz/file"];
    let cases: [(&[&str], &[&str], usize); 5] = [
        (&["/var"], &[], 0),
        (&["/var", "/var/cache/proxy"], &[], 1),
        (&["/var/cache"], &[], 2),
        (&["/var"], &["exclude-=/var/cache"], 2),
        (&["/var"], &["exclude+=!/var/cache"], 2),
    ];
    for (sources, changes, count) in cases {
        let mut stored = stored(&mut machine(&[&files]), System::Linux, sources, changes).await;
        stored.retain(|path| !path.ends_with('/'));
        assert_eq!(stored, files[..count], "{sources:?} {changes:?}");
    }
}

#[tokio::test]
async fn a_mount_point_that_is_emptied_is_kept_without_being_opened() {
    let mut world = machine(&[&["/var/tmp/file", "/var/file"]]);
    world.files.change("/var/tmp", |found| found.device = 8);
    world.files.deny("/var/tmp");
    assert_eq!(stored(&mut world, System::Linux, &["/var"], &[]).await, ["/var/", "/var/file", "/var/tmp/"]);
}

#[tokio::test]
async fn linux_excludes_layers_and_keeps_volumes() {
    let kept = [
        "/home/ada/.local/share/containers/storage/volumes/db/_data/overlay/file",
        "/home/ada/.local/share/docker/volumes/db/_data/file",
        "/home/ada/notes/docker/btrfs/file",
        "/home/ada/notes/docker/image/overlay2/file",
        "/home/ada/notes/docker/overlay2/file",
        "/home/ada/notes/docker/volumes/file",
        "/srv/docker/volumes/nested/_data/io.containerd.metadata.v1.bolt/meta.db",
        "/srv/podman/storage.lock",
        "/srv/podman/volumes/db/_data/file",
        "/var/lib/containers/storage/volumes/db/_data/file",
        "/var/lib/docker/containers/1/config.v2.json",
        "/var/lib/docker/volumes/db/_data/file",
    ];
    let excluded = [
        "/home/ada/.local/share/containers/storage/overlay/1/diff/file",
        "/home/ada/.local/share/containers/storage/vfs-layers/layers.json",
        "/home/ada/.local/share/docker/fuse-overlayfs/1/file",
        "/srv/docker/image/zfs/layerdb/file",
        "/srv/docker/zfs/graph/1/file",
        "/srv/podman/btrfs-layers/layers.lock",
        "/srv/podman/btrfs/subvolumes/1/file",
        "/var/lib/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots/1/fs/file",
        "/var/lib/containers/storage/vfs/dir/1/file",
        "/var/lib/docker/btrfs/subvolumes/1/file",
        "/var/lib/docker/image/overlay2/repositories.json",
        "/var/lib/docker/overlay2/1/diff/file",
        "/var/lib/rancher/k3s/agent/containerd/io.containerd.content.v1.content/blobs/file",
        "/var/lib/rancher/k3s/agent/containerd/io.containerd.metadata.v1.bolt/meta.db",
    ];
    let sources = ["/home", "/srv", "/var"];
    assert_defaults(System::Linux, &sources, &kept, &excluded).await;
    for change in ["exclude+=!/srv/docker/*", "exclude-=/var/lib/docker/overlay2"] {
        let stored = stored(&mut machine(&[&kept, &excluded]), System::Linux, &sources, &[change]).await;
        assert!(stored.contains(&"/srv/docker/zfs/graph/1/file".into()), "{change}");
    }

    let change = "exclude-=/var/lib/containers/storage/overlay";
    let stored = stored(&mut machine(&[&kept, &excluded]), System::Linux, &sources, &[change]).await;
    for path in excluded {
        let is_of_podman = path.contains("/containers/") || path.contains("/podman/");
        assert_eq!(stored.iter().any(|known| known == path), is_of_podman, "{path}");
    }
}

#[tokio::test]
async fn linux_keeps_the_writable_layers_of_containers() {
    let containerd = "/var/lib/containerd/io.containerd.snapshotter.v1.overlayfs/snapshots";
    let kept = [
        "/home/ada/.local/share/containers/storage/vfs/dir/box/thesis".to_owned(),
        "/srv/podman/overlay/box/diff/thesis".into(),
        format!("{containerd}/2/fs/thesis"),
        "/var/lib/docker/overlay2/box/diff/thesis".into(),
    ];
    let world = &mut machine(&[
        &Vec::from_iter(kept.iter().map(String::as_str)),
        &[
            "/home/ada/.local/share/containers/storage/vfs/dir/image/thesis",
            "/srv/podman/overlay/box/merged/thesis",
            "/srv/podman/overlay/image/diff/thesis",
            "/var/lib/containerd/io.containerd.metadata.v1.bolt/meta.db",
            &format!("{containerd}/1/fs/thesis"),
            &format!("{containerd}/2/work/work/"),
            "/var/lib/docker/overlay2/box-init/diff/thesis",
            "/var/lib/docker/volumes/",
        ],
    ]);
    world.files.write("/var/lib/docker/image/overlay2/layerdb/mounts/1f/mount-id", "box");
    for (root, driver) in [("/srv/podman", "overlay"), ("/home/ada/.local/share/containers/storage", "vfs")] {
        let index = r#"[{"id":"1f","layer":"box","metadata":"{\"layer\":\"image\"}"},{"layer":"../.."}]"#;
        world.files.write(format!("{root}/{driver}-containers/containers.json"), index);
        world.files.write(format!("{root}/{driver}-layers/layers.lock"), "x");
        world.files.write(format!("{root}/storage.lock"), "x");
    }

    for (changes, count) in [(&[][..], 4), (&["exclude+=/var/lib/docker/overlay2/*"], 3)] {
        let mut stored = stored(world, System::Linux, &["/home", "/srv", "/var"], changes).await;
        stored.retain(|path| path.ends_with("thesis"));
        assert_eq!(stored, kept[..count], "{changes:?}");
    }
}

#[tokio::test]
async fn windows_excludes_caches_and_keeps_folders_with_similar_names() {
    let kept = [
        "AppData/Local/Google/Chrome/User Data/Default/Bookmarks",
        "AppData/Local/JetBrains/Rider2025.1/LocalHistory/changes",
        "AppData/Local/Microsoft/Outlook/archive.pst",
        "AppData/Local/Packages/App_1/LocalCache/Roaming/settings",
        "AppData/Local/Temp/",
        "AppData/Roaming/Code/User/settings.json",
        "Documents/former-employee.ost",
        "Documents/npm-cache/file",
        "Music/Dune.2024.OST/01.flac",
    ];
    let excluded = [
        ".gradle/caches/file",
        "AppData/Local/Google/Chrome/User Data/Default/Service Worker/CacheStorage/file",
        "AppData/Local/Microsoft/Outlook/ada@example.com.OST",
        "AppData/Local/NVIDIA/DXCache/file",
        "AppData/Local/Packages/MSTeams_8wekyb3d8bbwe/LocalCache/Microsoft/MSTeams/EBWebView/WV2Profile_tfw/Cache/file",
        "AppData/Local/Spotify/Data/file",
        "AppData/Local/Temp/file",
        "AppData/Local/pip/Cache/file",
        "AppData/LocalLow/NVIDIA/PerDriverVersion/DXCache/file",
        "AppData/Roaming/Adobe/Common/Media Cache Files/file",
        "AppData/Roaming/Microsoft/Teams/Code Cache/file",
    ];
    let [kept, excluded] = [&kept[..], &excluded[..]]
        .map(|paths| paths.iter().map(|path| format!("/C:/Users/ada/{path}")).collect::<Vec<_>>());
    let [kept, excluded] = [&kept, &excluded].map(|paths| paths.iter().map(String::as_str).collect::<Vec<_>>());
    assert_defaults(System::Windows, &["/C:/Users"], &kept, &excluded).await;
}
