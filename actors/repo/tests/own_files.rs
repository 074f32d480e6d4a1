//! Tests of what a local user gets of a snapshot, through the jobs and through forged requests.

use std::{collections::BTreeSet, path::Path, sync::Arc};

use protocol::{
    codec::blob::Blob,
    format::{
        chunk::{self, ChunkRef, Under},
        content::Piece,
        keys::IndexKeys,
        node,
        tree::{Branch, Entry, EntryContent},
    },
    ids::ChunkId,
    local::files::{Chunks, OwnExcerpt, OwnNames},
    names::ObjectName,
    share::Excerpt,
    system::System,
    time::UnixMillis,
};
use repo::{
    AgentRelay, IndexSegments, LocalUser, RepoContext, RepoError, RepoErrorKind, RepoKeys, RestoreRun, SnapshotView,
};

use crate::support::{MemoryCache, MemoryObjects, World, noise};

const ANN: u32 = 1000;
const BOB: u32 = 1001;

/// The agent of one user and one snapshot, without a socket.
pub struct Agent {
    view: SnapshotView,
    user: LocalUser,
    own: OwnExcerpt,
}

#[env::boxed]
impl AgentRelay for Agent {
    async fn excerpt(&self, _: ObjectName) -> Result<Excerpt, RepoError> {
        Ok(self.own.excerpt.clone())
    }

    fn excerpt_node(&self, id: &ChunkId) -> Option<Blob> {
        self.own.excerpt.nodes.iter().find(|node| chunk::id_of(&node.0) == *id).cloned()
    }

    async fn names(&self, masked: &Branch) -> Result<OwnNames, RepoError> {
        self.user.read_own_names(&self.view, masked.clone()).await
    }

    async fn chunks(&self, ids: Vec<ChunkId>) -> Result<Chunks, RepoError> {
        let chunks = repo::encrypted_chunks(&self.view, &ids).await?;
        Ok(chunks.into_iter().map(|chunk| chunk.map_err(Into::into)).collect())
    }
}

/// The agent for the newest snapshot, if that has files of the user.
pub async fn agent(world: &World, name: &str, home: &str) -> Option<Arc<Agent>> {
    agent_of(world, LocalUser { name: name.into(), home: home.into(), granted_folders: Vec::new() }).await
}

async fn grantee(world: &World, folders: &[&str]) -> Option<Arc<Agent>> {
    let granted = folders.iter().map(Into::into).collect();
    agent_of(world, LocalUser { name: "user-1000".into(), home: "/home/ann".into(), granted_folders: granted }).await
}

async fn agent_of(world: &World, user: LocalUser) -> Option<Arc<Agent>> {
    let view = SnapshotView::new(world.context.clone(), world.segments());
    let snapshot = view.open_snapshot(world.history.last().unwrap().commit_facts.object).await.unwrap();
    let own = user.own_excerpt(&view, &snapshot).await.unwrap()?;
    Some(Arc::new(Agent { view, user, own }))
}

/// The context of the user's process, which has an empty store and cache.
pub fn context(world: &World, agent: &Arc<Agent>) -> RepoContext {
    let OwnExcerpt { excerpt, domain } = agent.own.clone();
    RepoContext {
        keys: Arc::new(RepoKeys::of_guest(excerpt, domain, IndexKeys::new([0; 32]), [1; 32]).unwrap()),
        objects: Arc::new(MemoryObjects::default()),
        cache: Arc::new(MemoryCache::default()),
        relay: Some(agent.clone()),
        ..world.context.clone()
    }
}

async fn entries(world: &World, agent: &Arc<Agent>) -> Vec<(String, Entry)> {
    let snapshot = agent.own.excerpt.object;
    let job = crate::support::reading::ListRun {
        snapshot,
        segments: IndexSegments::default(),
        path: "/".into(),
        recursive: true,
    };
    let mut entries = Vec::new();
    let mut visit = |path: &Path, entry: &Entry| {
        entries.push((path.display().to_string(), entry.clone()));
        true
    };
    crate::support::reading::ls(&context(world, agent), job, &mut visit).await.unwrap();
    entries
}

async fn paths(world: &World, agent: &Arc<Agent>) -> Vec<String> {
    entries(world, agent).await.into_iter().map(|(path, _)| path).collect()
}

fn give(world: &World, uid: u32, paths: &[&str]) {
    for path in paths {
        world.files.change(path, |metadata| metadata.uid = uid);
    }
}

/// Two homes. Ann's also has a file of root, a hard link to Bob's file, and a file of hers in a directory of root.
fn machine() -> World {
    let world = World::new();
    let files = &world.files;
    files.write("/etc/shadow", noise(1, 5000));
    files.write("/home/ann/docs/thesis", noise(2, 5000));
    files.write("/home/ann/of-root", noise(3, 5000));
    files.write("/home/ann/locked/hers", noise(4, 5000));
    files.write("/home/bob/diary", noise(5, 5000));
    files.write("/srv/hers", noise(6, 5000));
    give(&world, 0, &["/etc", "/etc/shadow", "/home", "/home/ann/of-root", "/home/ann/locked"]);
    give(&world, BOB, &["/home/bob", "/home/bob/diary"]);
    files.hard_link("/home/bob/diary".as_ref(), "/home/ann/link".as_ref()).unwrap();
    world
}

fn branch_of(entry: &Entry) -> Branch {
    let EntryContent::Directory { content } = &entry.what else { unreachable!("it is a directory") };
    content[0].clone()
}

#[tokio::test]
async fn user_sees_only_what_they_own_in_their_home() {
    let mut world = machine();
    world.backup(&["/"]).await;
    let ann = agent(&world, "user-1000", "/home/ann").await.unwrap();
    assert_eq!(paths(&world, &ann).await, ["/home", "/home/ann", "/home/ann/docs", "/home/ann/docs/thesis"]);
    let bob = agent(&world, "user-1001", "/home/bob").await.unwrap();
    assert_eq!(paths(&world, &bob).await, ["/home", "/home/bob", "/home/bob/diary"]);

    for (name, home) in [
        ("user-1001", "/home/ann"),
        ("user-1002", "/home/ann"),
        ("user-1000", "/home/absent"),
        ("user-1000", "/srv/hers"),
        ("user-1000", "/"),
        ("user-0", "/etc"),
    ] {
        assert!(agent(&world, name, home).await.is_none(), "{name} at {home}");
    }
}

#[tokio::test]
async fn home_that_is_a_symbolic_link_is_followed_only_if_root_owns_the_link() {
    let mut world = machine();
    world.files.link("/home/ann", "/srv/by-root");
    world.files.link("/home/ann", "/srv/by-ann");
    give(&world, 0, &["/srv/by-root"]);
    give(&world, ANN, &["/srv/by-ann"]);
    world.backup(&["/"]).await;
    let ann = agent(&world, "user-1000", "/srv/by-root").await.unwrap();
    assert_eq!(paths(&world, &ann).await, ["/home", "/home/ann", "/home/ann/docs", "/home/ann/docs/thesis"]);
    assert!(agent(&world, "user-1000", "/srv/by-ann").await.is_none());
    assert!(agent(&world, "user-1001", "/srv/by-root").await.is_none());
}

#[tokio::test]
async fn agent_on_a_mac_withholds_protected_folders() {
    let mut world = World::new();
    world.files.set_system(System::MacOs);
    for file in ["Library/Mail/inbox", ".Trash/old", "Pictures/My.photoslibrary/db", "Documents/Library/book"] {
        world.files.write(format!("/Users/ann/{file}"), "content");
    }
    // This directory needs several nodes.
    for number in 0..1500 {
        world.files.write(format!("/Users/ann/{number}"), noise(number, 400));
    }
    world.backup(&["/Users"]).await;

    let ann = agent(&world, "user-1000", "/Users/ann").await.unwrap();
    let mut seen = paths(&world, &ann).await;
    seen.retain(|path| !path.ends_with(|last: char| last.is_ascii_digit()));
    let seen: Vec<_> = seen.iter().filter_map(|path| path.strip_prefix("/Users/ann/")).collect();
    assert_eq!(seen, ["Documents", "Documents/Library", "Documents/Library/book", "Pictures"]);

    // The reference to the home directory does not open it under the filter of a subdirectory, or of Linux.
    let (_, home) = entries(&world, &ann).await.into_iter().find(|(path, _)| path == "/Users/ann").unwrap();
    let EntryContent::Directory { content } = home.what else { panic!("{home:?}") };
    for under in [Under::Generation(2 * ANN + 1), Under::Own(ANN)] {
        let mut forged = content[0].clone();
        forged.node.under = under;
        assert_eq!(ann.names(&forged).await.err().map(|error| error.kind), Some(RepoErrorKind::Denied));
    }
}

#[tokio::test]
async fn namesake_on_an_imported_host_is_somebody_else() {
    let mut world = machine();
    world.backup(&["/"]).await;
    let view = SnapshotView::new(world.context.clone(), world.segments());
    let mut snapshot = view.open_snapshot(world.history.last().unwrap().commit_facts.object).await.unwrap();
    snapshot.commit.original_time = Some(UnixMillis(1));
    let ann = LocalUser { name: "user-1000".into(), home: "/home/ann".into(), granted_folders: Vec::new() };

    snapshot.manifest.host = "another-host".into();
    assert!(ann.own_excerpt(&view, &snapshot).await.unwrap().is_none());
    snapshot.manifest.host = world.context.host.name().to_uppercase();
    assert!(ann.own_excerpt(&view, &snapshot).await.unwrap().is_some());
}

#[tokio::test]
async fn manifest_names_only_the_sources_that_the_user_can_see() {
    let mut world = machine();
    world.backup(&["/etc/shadow", "/home/ann/docs", "/home/ann/locked/hers", "/home/bob"]).await;
    let ann = agent(&world, "user-1000", "/home/ann").await.unwrap();
    let manifest = repo::Snapshot::of_excerpt(&ann.own.excerpt).unwrap().manifest;
    assert_eq!(manifest.paths, [Blob(b"/home/ann/docs".to_vec())]);
    assert_eq!(manifest.users.iter().map(|user| user.id).collect::<Vec<_>>(), [ANN]);
}

#[tokio::test]
async fn user_restores_large_files_and_directories_without_keys() {
    let mut world = World::new();
    // This file needs lists of pieces and two answers, and the directory needs several nodes.
    world.files.write("/home/ann/large", noise(1, 9 << 20));
    for number in 0..1500 {
        world.files.write(format!("/home/ann/many/{number}"), noise(number, 400));
    }
    world.files.write("/home/ann/many/0-of-root", "secret");
    give(&world, 0, &["/home/ann/many/0-of-root"]);
    world.backup(&["/home"]).await;

    let ann = agent(&world, "user-1000", "/home/ann").await.unwrap();
    let job = RestoreRun { segments: IndexSegments::default(), ..world.restore_job(Some("/home/ann"), "/out") };
    let outcome = repo::restore(context(&world, &ann), job, Arc::default()).await.unwrap();
    assert_eq!((outcome.files, outcome.problems.count), (1501, 0));
    assert!(world.files.read("/out/large") == noise(1, 9 << 20));
    assert_eq!(world.files.read("/out/many/1499"), noise(1499, 400));
}

#[tokio::test]
async fn no_key_that_a_user_has_received_opens_a_stored_directory() {
    let mut world = machine();
    world.backup(&["/"]).await;
    let ann = agent(&world, "user-1000", "/home/ann").await.unwrap();
    let mut received: BTreeSet<ChunkRef> = BTreeSet::new();
    for (_, entry) in entries(&world, &ann).await {
        match entry.what {
            EntryContent::Directory { content } => received.extend(content.iter().map(|branch| branch.node)),
            EntryContent::File { content, .. } => {
                received
                    .extend(content.iter().filter_map(|it| if let Piece::Chunk(it) = it { Some(*it) } else { None }));
            }
            _ => {}
        }
    }
    assert_eq!(received.len(), 4);

    let snapshot = ann.view.open_snapshot(ann.own.excerpt.object).await.unwrap();
    for path in ["/", "/etc", "/home", "/home/ann", "/home/ann/docs", "/home/ann/locked", "/home/bob"] {
        let stored = branch_of(&ann.view.require_entry(&snapshot, path.as_ref()).await.unwrap()).node;
        let sealed = ann.chunks(vec![stored.id]).await.unwrap().remove(0).unwrap();
        assert!(node::decrypt(&sealed.0, &stored).is_ok());
        for reference in &received {
            assert!(node::decrypt(&sealed.0, &ChunkRef { key: reference.key, ..stored }).is_err(), "{path}");
        }
    }
}

#[tokio::test]
async fn grant_shows_its_folders_without_links_or_dot_names_and_its_references_end_with_it() {
    let mut world = machine();
    world.files.write("/srv/.ssh/key", "secret");
    world.files.link("/etc", "/srv/link");
    world.backup(&["/"]).await;
    let page = grantee(&world, &["/srv", "/home/ann/locked", "/home/bob", "/missing"]).await.unwrap();
    let homes = ["/home", "/home/ann", "/home/ann/locked", "/home/ann/locked/hers", "/home/bob", "/home/bob/diary"];
    assert_eq!(paths(&world, &page).await, [&homes[..], &["/srv", "/srv/hers", "/srv/link"]].concat());
    assert!(grantee(&world, &["/srv/link", "/srv/link/shadow"]).await.is_none());

    let bobs = branch_of(&entries(&world, &page).await[4].1);
    page.names(&bobs).await.unwrap();
    let narrowed = grantee(&world, &["/srv"]).await.unwrap();
    let ann = agent(&world, "user-1000", "/home/ann").await.unwrap();
    let snapshot = page.view.open_snapshot(page.own.excerpt.object).await.unwrap();
    let etc = branch_of(&page.view.require_entry(&snapshot, "/etc".as_ref()).await.unwrap());
    for (agent, forged) in [
        (&narrowed, bobs.clone()),
        (&ann, bobs.clone()),
        (&page, Branch { node: ChunkRef { under: Under::Own(BOB), ..bobs.node }, ..bobs.clone() }),
        (&page, Branch { node: ChunkRef { key: bobs.node.key, under: bobs.node.under, ..etc.node }, ..etc.clone() }),
    ] {
        assert_eq!(agent.names(&forged).await.unwrap_err().kind, RepoErrorKind::Denied);
    }
}

#[tokio::test]
async fn grant_hides_a_folder_whose_sources_may_lie_behind_a_link() {
    let mut world = machine();
    for path in ["/", "/srv", "/home"] {
        world.files.change(path, |metadata| (metadata.uid, metadata.mode) = (0, 0o755));
    }
    world.backup(&["/home/ann/docs/thesis", "/srv/hers"]).await;
    for (folder, is_shown) in [("/srv", true), ("/home", false), ("/home/ann", false), ("/home/ann/docs", false)] {
        assert_eq!(grantee(&world, &[folder]).await.is_some(), is_shown, "{folder}");
    }
}

#[tokio::test]
async fn reference_serves_only_its_account_filter_and_node() {
    let mut world = machine();
    world.backup(&["/"]).await;
    let ann = agent(&world, "user-1000", "/home/ann").await.unwrap();
    let bob = agent(&world, "user-1001", "/home/bob").await.unwrap();
    let anns = branch_of(&entries(&world, &ann).await[1].1);
    let bobs = branch_of(&entries(&world, &bob).await[1].1);
    ann.names(&anns).await.unwrap();

    let snapshot = ann.view.open_snapshot(ann.own.excerpt.object).await.unwrap();
    let with_filter = |under| Branch { node: ChunkRef { under, ..anns.node }, ..anns.clone() };
    for forged in [
        bobs.clone(),
        with_filter(Under::Own(0)),
        with_filter(Under::Own(BOB)),
        with_filter(Under::Generation(0)),
        Branch { node: ChunkRef { key: anns.node.key, under: anns.node.under, ..bobs.node }, ..bobs.clone() },
        branch_of(&ann.view.require_entry(&snapshot, "/etc".as_ref()).await.unwrap()),
    ] {
        assert_eq!(ann.names(&forged).await.unwrap_err().kind, RepoErrorKind::Denied, "{forged:?}");
    }
    assert!(world.context.damaged_objects.found_by_this_run().is_empty(), "a forged request counts as damage");
}

#[tokio::test]
async fn windows_user_sees_their_profile_without_files_that_have_several_links() {
    let mut world = World::new();
    world.files.set_system(System::Windows);
    world.files.write("/C:/Users/Ada/Documents/plan", "hers");
    world.files.write("/C:/Users/Ada/of-an-admin", "in her profile");
    world.files.write("/C:/Users/Bob/diary", "his");
    give(&world, 0, &["/C:/Users/Ada/of-an-admin"]);
    world.files.hard_link("/C:/Users/Bob/diary".as_ref(), "/C:/Users/Ada/Documents/link".as_ref()).unwrap();
    world.backup(&["/C:/Users"]).await;

    let ada = agent(&world, "S-1-5-21-1", "/C:/users/ada").await.unwrap();
    let expected = ["", "/Documents", "/Documents/plan", "/of-an-admin"].map(|path| format!("/C:/Users/Ada{path}"));
    assert_eq!(paths(&world, &ada).await[2..], expected);
    assert!(agent(&world, "S-1-5-21-1", "/C:").await.is_none());
}

#[tokio::test]
async fn snapshot_of_another_system_has_no_profile() {
    let mut world = World::new();
    world.files.write("/C:/Users/Ada/plan", "its links are unknown");
    world.backup(&["/C:/Users"]).await;
    assert!(agent(&world, "S-1-5-21-1", "/C:/Users/Ada").await.is_none());
}

#[tokio::test]
async fn filter_says_whether_it_has_withheld_any_entry() {
    let mut world = machine();
    world.backup(&["/"]).await;
    let ann = agent(&world, "user-1000", "/home/ann").await.unwrap();
    let entries = entries(&world, &ann).await;
    assert!(ann.names(&branch_of(&entries[1].1)).await.unwrap().has_withheld);
    assert!(!ann.names(&branch_of(&entries[2].1)).await.unwrap().has_withheld);
}

#[tokio::test]
async fn mac_user_sees_neither_the_files_of_others_nor_protected_sources() {
    let mut world = World::new();
    world.files.set_system(System::MacOs);
    for file in ["Documents/Library/book", "Documents/Library/of-bob", "Library/Mail/inbox"] {
        world.files.write(format!("/Users/ann/{file}"), "content");
    }
    give(&world, BOB, &["/Users/ann/Documents/Library/of-bob"]);
    world.backup(&["/Users/ann/Documents/Library", "/Users/ann/Library/Mail"]).await;

    let ann = agent(&world, "user-1000", "/Users/ann").await.unwrap();
    assert_eq!(paths(&world, &ann).await.last().unwrap(), "/Users/ann/Documents/Library/book");
    let manifest = repo::Snapshot::of_excerpt(&ann.own.excerpt).unwrap().manifest;
    assert_eq!(manifest.paths, [Blob(b"/Users/ann/Documents/Library".to_vec())]);
    assert!(manifest.tags.is_empty(), "the tags are the admin's");
}

#[tokio::test]
async fn grant_hides_a_source_in_a_folder_that_anybody_but_root_could_replace() {
    for (above, uid, mode, is_shown) in [
        ("/data/srv", 0, 0o755, true),
        ("/data/srv", ANN, 0o755, false),
        ("/data/srv", 0, 0o775, false),
        ("/data/srv", 0, 0o757, false),
        ("/data", 0, 0o775, false),
    ] {
        let mut world = World::new();
        world.files.write("/data/srv/web/site/page", "x");
        world.files.write("/a/file", "x");
        for path in ["/", "/data", "/data/srv"] {
            world.files.change(path, |metadata| metadata.uid = 0);
        }
        world.files.change(above, |metadata| (metadata.uid, metadata.mode) = (uid, mode));
        world.backup(&["/a", "/data/srv/web/site"]).await;
        assert_eq!(grantee(&world, &["/data/srv/web"]).await.is_some(), is_shown, "{above}: {uid}, {mode:o}");
    }
}

#[tokio::test]
async fn grant_skips_unusable_folders_and_serves_only_its_account_and_its_whole_list() {
    let mut world = machine();
    world.files.deny("/etc/shadow");
    world.backup(&["/"]).await;
    let page = grantee(&world, &["/missing", "/srv/hers", "/home/bob"]).await.unwrap();
    assert_eq!(paths(&world, &page).await, ["/home", "/home/bob", "/home/bob/diary"]);
    assert_eq!(repo::Snapshot::of_excerpt(&page.own.excerpt).unwrap().manifest.stats.problems, 0);

    let bobs = branch_of(&entries(&world, &page).await[1].1);
    let other_account = LocalUser { name: "user-1001".into(), ..page.user.clone() };
    let mut without_last = page.user.clone();
    without_last.granted_folders.pop();
    for user in [other_account, without_last] {
        let refusal = user.read_own_names(&page.view, bobs.clone()).await.unwrap_err();
        assert_eq!(refusal.kind, RepoErrorKind::Denied, "{user:?}");
    }
}

#[tokio::test]
async fn outage_is_an_error_and_a_foreign_import_is_hidden_with_or_without_a_grant() {
    let mut world = machine();
    world.backup(&["/"]).await;
    let snapshot = repo::load_snapshot(&world.context, world.history[0].commit_facts.object).await.unwrap();
    let mut foreign = snapshot.clone();
    foreign.commit.original_time = Some(UnixMillis(1));
    world.cache.pages.lock().unwrap().clear();
    *world.objects.fail_gets.lock().unwrap() = Some(RepoError::new(RepoErrorKind::Denied, "no"));

    for granted_folders in [Vec::new(), vec!["/srv".into()]] {
        let ann = LocalUser { name: "user-1000".into(), home: "/home/ann".into(), granted_folders };
        let view = SnapshotView::new(world.context.clone(), world.segments());
        assert!(ann.own_excerpt(&view, &snapshot).await.is_err(), "{ann:?}");
        assert!(ann.own_excerpt(&view, &foreign).await.unwrap().is_none(), "{ann:?}");
    }
}
