//! Restores generated files over generated variants of them, in every overwrite mode, and compares the bytes.

use std::{path::PathBuf, sync::Arc};

use env::files::FileTime;
use proptest::{collection::vec, prelude::*, sample::Index};
use repo::{OverwritePolicy, RunProgress};

use crate::{
    small,
    support::{World, noise},
};

const MODES: [OverwritePolicy; 5] = [
    OverwritePolicy::Refuse,
    OverwritePolicy::Never,
    OverwritePolicy::IfNewer,
    OverwritePolicy::IfChanged,
    OverwritePolicy::Always,
];
/// The modification time of every file in the snapshot.
const MTIME: i64 = 1_000;

/// The bytes of one stretch of a file.
#[derive(Debug, Clone, Copy)]
enum Fill {
    /// Data from one of a few seeds, so that stretches repeat within and between files.
    Data(u64),
    Hole,
    /// Zeros that are allocated.
    Zeros,
    /// A hole, except for one allocated zero and one other byte.
    Specks(Index, Index),
}

/// One stretch, as it is in the snapshot and in the target.
#[derive(Debug, Clone)]
struct Extent {
    len: usize,
    wanted: Fill,
    /// None: the same as in the snapshot.
    found: Option<Fill>,
}

/// The end of the file in the target.
#[derive(Debug, Clone, Copy)]
enum End {
    Same,
    Shorter(Index),
    Longer(usize, Fill),
    /// The file does not exist.
    Absent,
}

#[derive(Debug, Clone)]
struct Pair {
    extents: Vec<Extent>,
    end: End,
    /// Seconds by which the file in the target is newer.
    newer: i64,
}

fn fill() -> impl Strategy<Value = Fill> {
    prop_oneof![
        3 => (0..3_u64).prop_map(Fill::Data),
        2 => Just(Fill::Hole),
        1 => Just(Fill::Zeros),
        3 => any::<(Index, Index)>().prop_map(|(zero, other)| Fill::Specks(zero, other)),
    ]
}

fn extent() -> impl Strategy<Value = Extent> {
    // A backup keeps holes from 64 KiB on, and files of up to 512 bytes lie in their directory entry.
    let stretch = prop_oneof![
        2 => (0..300_usize, fill()),
        3 => (300..30_000_usize, fill()),
        3 => (72_000..100_000_usize, prop_oneof![4 => Just(Fill::Hole), 1 => fill()]),
    ];
    (stretch, prop::option::weighted(0.3, fill())).prop_map(|((len, wanted), found)| Extent { len, wanted, found })
}

fn pair() -> impl Strategy<Value = Pair> {
    let end = prop_oneof![
        4 => Just(End::Same),
        2 => any::<Index>().prop_map(End::Shorter),
        2 => (1..80_000_usize, fill()).prop_map(|(len, fill)| End::Longer(len, fill)),
        1 => Just(End::Absent),
    ];
    (vec(extent(), 0..7), end, -1..=1_i64).prop_map(|(extents, end, newer)| Pair { extents, end, newer })
}

/// A sparse file.
#[derive(Default)]
struct Content {
    len: usize,
    pieces: Vec<(u64, Vec<u8>)>,
}

impl Content {
    fn of(stretches: impl Iterator<Item = (usize, Fill)>) -> Self {
        let mut content = Self::default();
        for (len, fill) in stretches.filter(|(len, _)| *len > 0) {
            let start = content.len as u64;
            content.pieces.extend(match fill {
                Fill::Data(seed) => vec![(start, noise(seed, len))],
                Fill::Hole => Vec::new(),
                Fill::Zeros => vec![(start, vec![0; len])],
                Fill::Specks(zero, other) => {
                    vec![(start + zero.index(len) as u64, vec![0]), (start + other.index(len) as u64, vec![1])]
                }
            });
            content.len += len;
        }
        content
    }

    /// Writes the file, and returns its bytes.
    fn write(&self, world: &World, path: &str, secs: i64) -> Vec<u8> {
        world.files.write_sparse(path, self.len as u64, &self.pieces);
        world.files.change(path, |metadata| metadata.mtime = FileTime { secs, nanos: 0 });
        world.files.read(path)
    }
}

impl Pair {
    fn wanted(&self) -> Content {
        Content::of(self.extents.iter().map(|extent| (extent.len, extent.wanted)))
    }

    fn found(&self) -> Option<Content> {
        let stretches = self.extents.iter().map(|extent| (extent.len, extent.found.unwrap_or(extent.wanted)));
        match self.end {
            End::Same => Some(Content::of(stretches)),
            End::Shorter(at) => {
                let whole = Content::of(stretches);
                Some(Content { len: at.index(whole.len.max(1)), ..whole })
            }
            End::Longer(len, fill) => Some(Content::of(stretches.chain([(len, fill)]))),
            End::Absent => None,
        }
    }

    /// Whether the mode promises to leave the bytes of the target's file as they are.
    fn is_kept(&self, mode: OverwritePolicy) -> bool {
        match mode {
            OverwritePolicy::Refuse | OverwritePolicy::Never => true,
            OverwritePolicy::IfNewer => self.newer >= 0,
            OverwritePolicy::IfChanged | OverwritePolicy::Always | OverwritePolicy::Continue(_) => false,
        }
    }
}

async fn restore_in_every_mode(pairs: &[Pair]) {
    let mut world = small::world();
    let write = |(number, pair): (usize, &Pair)| pair.wanted().write(&world, &format!("/src/{number}"), MTIME);
    let sources: Vec<Vec<u8>> = pairs.iter().enumerate().map(write).collect();
    world.backup(&["/src"]).await;
    for mode in MODES {
        let target = format!("/{mode:?}");
        world.files.dir(&target);
        let is_refused = mode == OverwritePolicy::Refuse && pairs.iter().any(|pair| !matches!(pair.end, End::Absent));
        let mut expected = Vec::new();
        // The files that are too short although they have the snapshot's time, each with its name and its wanted bytes.
        let mut short = Vec::new();
        for (number, (pair, wanted)) in pairs.iter().zip(&sources).enumerate() {
            let found =
                pair.found().map(|found| found.write(&world, &format!("{target}/{number}"), MTIME + 60 * pair.newer));
            let kept = found.filter(|_| pair.is_kept(mode));
            if !is_refused && pair.newer == 0 && kept.as_ref().is_some_and(|kept| kept.len() < wanted.len()) {
                short.push((PathBuf::from(number.to_string()), wanted));
            }
            let bytes = kept.or_else(|| (!is_refused).then(|| wanted.clone()));
            expected.extend(bytes.map(|bytes| (PathBuf::from(number.to_string()), bytes)));
        }

        let mut job = world.restore_job(Some("/src"), &target);
        job.options.overwrite = mode;
        let restored = repo::restore(world.context.clone(), job, Arc::new(RunProgress::default())).await;
        assert_eq!(restored.is_err(), is_refused, "{mode:?}: {restored:?}");
        let problems = restored.map(|outcome| outcome.problems.listed).unwrap_or_default();
        let is_reported = |name: &PathBuf| problems.iter().any(|it| it.path == format!("{target}/{}", name.display()));
        assert_eq!(short.iter().filter(|(name, _)| is_reported(name)).count(), problems.len(), "{problems:?}");

        let after = world.files.seen(&target);
        assert!(after.keys().eq(expected.iter().map(|(name, _)| name)), "{mode:?} leaves {:?}", after.keys());
        for (name, bytes) in &expected {
            let left = after[name].data.bytes();
            if let Some((_, wanted)) = short.iter().find(|(short, _)| short == name) {
                if left == **wanted {
                    continue;
                }
                assert!(is_reported(name) || !wanted.starts_with(bytes), "{mode:?} silently keeps a cut file");
            }
            assert!(left == *bytes, "{mode:?} leaves wrong bytes in file {}", name.display());
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, max_shrink_iters: 200, ..ProptestConfig::default() })]
    #[test]
    fn every_overwrite_mode_leaves_the_promised_bytes(pairs in vec(pair(), 1..4)) {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(restore_in_every_mode(&pairs));
    }
}

#[tokio::test]
async fn created_parents_get_their_owner_and_mode_from_the_snapshot() {
    let mut world = World::new();
    world.files.write("/ada/taxes/file", "x");
    world.files.change("/ada", |found| (found.uid, found.mode) = (7, 0o710));
    world.files.change("/ada/taxes", |found| (found.uid, found.mode) = (8, 0o550));
    world.backup(&["/ada/taxes"]).await;
    world.files.dir("/d/ada");
    for (path, target, expected) in [
        ("/ada/taxes/file", "/a/ada/taxes", [(8, 0o550), (7, 0o710)]),
        ("/ada/taxes", "/b/ada/copy", [(8, 0o550), (7, 0o710)]),
        // Neither an unrelated directory nor an existing one is given away.
        ("/ada/taxes/file", "/c/ada", [(1000, 0o700), (1000, 0o755)]),
        ("/ada/taxes/file", "/d/ada/taxes", [(8, 0o550), (1000, 0o755)]),
    ] {
        assert_eq!(world.restore(Some(path), target).await.unwrap().problems.count, 0);
        let found = std::path::Path::new(target).ancestors().take(2).map(|path| world.files.metadata(path).unwrap());
        assert_eq!(found.map(|found| (found.uid, found.mode)).collect::<Vec<_>>(), expected, "{target}");
    }
}
