//! Round-trip tests: a restore reproduces what was backed up.

use std::{ffi::OsString, os::unix::ffi::OsStringExt as _, path::PathBuf};

use env::files::Kind;
use proptest::prelude::*;
use protocol::format::{
    chunk::{self, ChunkRef, PayloadCodec, Under},
    keys,
};
use repo::{ChunkDecryptor, RepoError, RepoErrorKind};

use crate::support::{self, World, files::odd_path, noise};

fn sample(world: &World) {
    let files = &world.files;
    files.write("/home/u/notes.txt", "hello, nest");
    files.write("/home/u/empty", "");
    files.write("/home/u/big.img", [noise(1, 3 << 20), vec![0; 2 << 20], noise(1, 3 << 20)].concat());
    files.write(odd_path("/home/u"), "not UTF-8");
    files.write("/home/u/deep/a/b/c/d.txt", vec![7; 300_000]);
    files.dir("/home/u/hollow");
    files.link("notes.txt", "/home/u/link");
    files.link("/nowhere", "/home/u/dangling");
    files.hard_link("/home/u/notes.txt".as_ref(), "/home/u/zz-same".as_ref()).unwrap();
    files.change("/home/u/big.img", |metadata| (metadata.mode, metadata.uid) = (0o4711, 77));
    files.change("/home/u/hollow", |metadata| metadata.mode = 0o2770);
    files.write("/etc/other", "another source");
}

#[tokio::test]
async fn everything_comes_back() {
    let mut world = World::new();
    sample(&world);
    let outcome = world.backup(&["/home/u", "/etc"]).await;
    assert_eq!(outcome.problems.count, 0, "{:?}", outcome.problems);
    assert_eq!((outcome.stats.files, outcome.stats.others), (7, 2));

    let restored = world.restore(None, "/out").await.unwrap();
    assert_eq!(restored.problems.count, 0, "{:?}", restored.problems);
    assert_eq!(world.files.seen("/home/u"), world.files.seen("/out/home/u"));
    assert_eq!(world.files.seen("/etc"), world.files.seen("/out/etc"));
    assert!(world.verify_all_data().await.is_intact());
}

/// Current readers must accept padding, which future writers may add to hide chunk lengths.
#[test]
fn a_chunk_may_have_padding() {
    let plain = [noise(1, 5000), vec![7; 5000]].concat();
    let frame = |plain| zstd::bulk::compress(plain, 3).unwrap();
    let padding =
        |len: usize| [&0x184D_2A50_u32.to_le_bytes()[..], &(len as u32).to_le_bytes(), &vec![0; len]].concat();
    let frames = [frame(&plain[..5000]), padding(100), frame(&plain[5000..])].concat();
    // The second padding gives the chunk the length of a raw one.
    for padding_len in [100, plain.len() - frames.len() - 8] {
        let padded = [frames.clone(), padding(padding_len)].concat();
        assert_eq!(decrypt_payload(PayloadCodec::Zstd, &padded, &plain).unwrap(), plain);
    }
}

#[test]
fn a_chunk_of_another_length_or_content_than_its_reference_is_damaged() {
    let plain = vec![7; 5000];
    for stored in [vec![7; 4999], vec![7; 5001], vec![7; 50_000], vec![8; 5000]] {
        let frame = zstd::bulk::compress(&stored, 3).unwrap();
        for (codec, data) in [(PayloadCodec::Raw, &stored), (PayloadCodec::Zstd, &frame)] {
            assert_eq!(decrypt_payload(codec, data, &plain).unwrap_err().kind, RepoErrorKind::Corrupt);
        }
    }
}

/// Encrypts `data` under the key of `plain`, and decrypts it with a reference to `plain`.
fn decrypt_payload(codec: PayloadCodec, data: &[u8], plain: &[u8]) -> Result<Vec<u8>, RepoError> {
    let generation = support::generation();
    let key = keys::chunk_key(&generation).message_key(plain);
    let mut sealed = Vec::new();
    chunk::begin(&mut sealed, codec, data.len());
    sealed.extend(data);
    let id = chunk::seal(generation.cipher, &key, &mut sealed, 0);
    let reference = ChunkRef { id, key, len: plain.len() as u32, under: Under::Generation(generation.number) };
    ChunkDecryptor::new()?.decrypt_chunk(&World::new().context.keys, &sealed, &reference).map(Vec::from)
}

#[tokio::test]
async fn a_path_comes_back_directly_into_the_target() {
    let mut world = World::new();
    sample(&world);
    world.backup(&["/home"]).await;
    world.restore(Some("/home/u"), "/out/new").await.unwrap();
    assert_eq!(world.files.seen("/home/u"), world.files.seen("/out/new"));
    assert_eq!(
        world.files.metadata("/home/u".as_ref()).unwrap().mtime,
        world.files.metadata("/out/new".as_ref()).unwrap().mtime
    );
    world.restore(Some("/home/u/notes.txt"), "/one").await.unwrap();
    assert_eq!(world.files.read("/one/notes.txt"), b"hello, nest");
    let error = world.restore(Some("/home/nobody"), "/two").await.unwrap_err();
    assert_eq!(error.kind, repo::RepoErrorKind::NotFound);
}

#[tokio::test]
async fn existing_paths_are_overwritten_only_on_request() {
    let mut world = World::new();
    sample(&world);
    world.backup(&["/home/u"]).await;
    world.files.write("/out/mine", "precious");
    let error = world.restore(Some("/home/u"), "/out").await.unwrap_err();
    assert_eq!(error.kind, repo::RepoErrorKind::Invalid, "{error:?}");
    world.files.write("/out/notes.txt", "old");
    // A symlink in place of a directory leads outside the target, and users may rely on it.
    world.files.dir("/elsewhere");
    world.files.link("/elsewhere", "/out/deep");
    let mut job = world.restore_job(Some("/home/u"), "/out");
    job.options.overwrite = repo::OverwritePolicy::IfChanged;
    let outcome = repo::restore(world.context.clone(), job, Default::default()).await.unwrap();
    assert_eq!(outcome.problems.count, 1, "{:?}", outcome.problems);
    assert!(outcome.problems.listed[0].reason.contains("a symbolic link to /elsewhere"), "{:?}", outcome.problems);
    assert_eq!(world.files.read("/out/mine"), b"precious");
    assert_eq!(world.files.read("/out/notes.txt"), b"hello, nest");
    assert!(world.files.seen("/elsewhere").is_empty());
}

#[tokio::test]
async fn a_huge_directory_and_a_long_file_have_indirect_lists() {
    let mut world = World::with_chunker(protocol::record::Chunker { min: 64, average: 256, max: 1024 });
    // 8,192 chunks, far beyond what an entry holds.
    world.files.write("/d/long", noise(9, 2 << 20));
    for number in 0..5000 {
        world.files.write(format!("/d/many/file-with-a-rather-long-name-{number:05}"), format!("{number}"));
    }
    world.backup(&["/d"]).await;
    world.restore(Some("/d"), "/out").await.unwrap();
    assert_eq!(world.files.seen("/d"), world.files.seen("/out"));
    assert!(world.verify_all_data().await.is_intact());

    let opens = world.files.opens();
    let second = world.backup(&["/d"]).await;
    assert_eq!(world.files.opens(), opens, "unchanged files are not opened");
    assert_eq!((second.stats.files_unchanged, second.stats.packs), (5001, 0));
    assert!(world.verify_metadata().await.is_intact());
}

#[tokio::test]
async fn snapshots_are_listed_and_shown() {
    let mut world = World::new();
    sample(&world);
    let outcome = world.backup(&["/home/u"]).await;
    let shown = repo::load_snapshot(&world.context, outcome.commit_facts.object).await.unwrap();
    assert_eq!(shown.id, outcome.snapshot_id);
    assert_eq!(shown.commit.facts(outcome.commit_facts.object), outcome.commit_facts);
    assert_eq!((shown.manifest.host.as_str(), shown.manifest.stats.files), ("nest", 6));
    let mut paths = Vec::new();
    let job = crate::support::reading::ListRun {
        snapshot: outcome.commit_facts.object,
        segments: world.segments(),
        path: "/home/u/deep".into(),
        recursive: true,
    };
    crate::support::reading::ls(&world.context, job, &mut |path, _| {
        paths.push(path.to_string_lossy().into_owned());
        true
    })
    .await
    .unwrap();
    assert_eq!(paths, ["/home/u/deep/a", "/home/u/deep/a/b", "/home/u/deep/a/b/c", "/home/u/deep/a/b/c/d.txt"]);
}

/// A name of one to six bytes of any kind that a file system takes.
fn name() -> impl Strategy<Value = OsString> {
    proptest::collection::vec(any::<u8>().prop_filter("no slash or NUL", |byte| *byte != b'/' && *byte != 0), 1..6)
        .prop_filter("not a link to a directory itself", |name| name != b"." && name != b"..")
        .prop_map(OsString::from_vec)
}

#[derive(Debug, Clone)]
enum Made {
    File(u64, usize),
    Directory,
    Link(String),
}

fn made() -> impl Strategy<Value = Made> {
    prop_oneof![
        4 => (0u64..4, 0usize..200_000).prop_map(|(seed, len)| Made::File(seed, len)),
        2 => Just(Made::Directory),
        1 => "[a-z/.]{1,9}".prop_map(Made::Link),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn any_tree_comes_back(entries in proptest::collection::vec((proptest::collection::vec(name(), 1..4), made()), 0..24)) {
        let mut world = World::new();
        world.files.dir("/src");
        for (names, made) in entries {
            let path: PathBuf = std::iter::once(OsString::from("/src")).chain(names).collect();
            let blocked = path.ancestors().any(|above| world.files.metadata(above).is_ok_and(|found| found.kind != Kind::Directory || above == path));
            if blocked {
                continue;
            }
            world.files.dir(path.parent().unwrap());
            match made {
                Made::File(seed, len) => world.files.write(&path, noise(seed, len)),
                Made::Directory => world.files.dir(&path),
                Made::Link(target) => world.files.link(&target, &path),
            }
        }
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let outcome = world.backup(&["/src"]).await;
            prop_assert_eq!(outcome.problems.count, 0);
            let restored = world.restore(Some("/src"), "/out").await.unwrap();
            prop_assert_eq!(restored.problems.count, 0);
            prop_assert_eq!(world.files.seen("/src"), world.files.seen("/out"));
            prop_assert!(world.verify_all_data().await.is_intact());
            Ok(())
        })?;
    }
}
