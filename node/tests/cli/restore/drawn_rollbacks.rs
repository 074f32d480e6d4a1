//! A property test of `restore --delete`: it changes a tree at random, rolls it back, and compares.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink},
    path::{Path, PathBuf},
    process::Command,
};

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use serde_json::Value;

use crate::support::{
    fleet::{Fleet, put},
    trees::noise,
};

const FILES: [&str; 7] = ["a", "sealed", "log", "d/b", "d/e/c", "vault/key", "Re\u{301}sume\u{301}/cv"];
/// The rollback leaves out this folder, which it names in the other Unicode form.
const EXCLUDED: &str = "Pre\u{301}sent";
const LOCKS: IFlags = IFlags::IMMUTABLE.union(IFlags::APPEND);

#[derive(Debug, Clone, PartialEq)]
struct Seen {
    /// With the kind.
    mode: u32,
    locks: IFlags,
    /// The bytes of a file, or the target of a link.
    content: String,
}

fn locks_of(path: &Path) -> IFlags {
    if path.is_symlink() { IFlags::empty() } else { ioctl_getflags(fs::File::open(path).unwrap()).unwrap() & LOCKS }
}

fn set_locks(path: &Path, locks: IFlags) {
    if let (false, Ok(file)) = (path.is_symlink(), fs::File::open(path)) {
        ioctl_setflags(&file, (ioctl_getflags(&file).unwrap() - LOCKS) | locks).unwrap();
    }
}

fn scan(root: &Path) -> BTreeMap<PathBuf, Seen> {
    let mut found = BTreeMap::new();
    let mut pending = vec![root.to_path_buf()];
    while let Some(path) = pending.pop() {
        let metadata = path.symlink_metadata().unwrap();
        if metadata.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        let content = fs::read_link(&path).map(|target| target.display().to_string());
        let content = content.or_else(|_| fs::read_to_string(&path)).unwrap_or_default();
        found.insert(path.clone(), Seen { mode: metadata.mode(), locks: locks_of(&path), content });
    }
    found
}

/// The contents that another account can read.
fn readable_by_stranger(root: &Path) -> BTreeSet<String> {
    let files = scan(root).into_iter().filter(|(path, _)| path.is_file() && !path.is_symlink()).map(|(path, _)| path);
    let mut read = Command::new("setpriv");
    read.args(["--reuid", "2003", "--regid", "2003", "--clear-groups", "grep", "-hs", ""]).args(files);
    String::from_utf8(read.output().unwrap().stdout).unwrap().lines().map(String::from).collect()
}

/// Lets the test's directory be removed.
struct UnlockAll(PathBuf);

impl Drop for UnlockAll {
    fn drop(&mut self) {
        scan(&self.0).keys().for_each(|path| set_locks(path, IFlags::empty()));
    }
}

/// Makes one change at `path`, through the locks, which stay where their entries do.
fn mutate(site: &Path, outside: &Path, path: &Path, choice: u8) {
    let before = scan(site);
    before.keys().for_each(|path| set_locks(path, IFlags::empty()));
    let remove = || fs::remove_file(path).or_else(|_| fs::remove_dir_all(path)).unwrap();
    let is_directory = path.is_dir() && !path.is_symlink();
    match choice % 10 {
        0 => remove(),
        1 if is_directory => put(&path.join("extra"), "extra"),
        1 | 2 if !is_directory && !path.is_symlink() => put(path, "edited"),
        3 => {
            remove();
            put(&if is_directory { path.to_path_buf() } else { path.join("inner") }, "other kind");
        }
        4 => {
            remove();
            symlink(outside, path).unwrap();
        }
        5 if !path.is_symlink() => fs::set_permissions(path, fs::Permissions::from_mode(0o750)).unwrap(),
        6 => fs::rename(path, path.to_str().unwrap().replace("e\u{301}", "\u{e9}")).unwrap_or_default(),
        7 if !is_directory => fs::hard_link(path, path.with_extension("link")).unwrap_or_default(),
        _ => {}
    }
    for (locked, seen) in scan(site) {
        let old = before.get(&locked).filter(|old| old.mode >> 12 == seen.mode >> 12);
        let mut locks = old.map_or(IFlags::empty(), |old| old.locks);
        if locked == path && choice % 10 >= 8 {
            locks = if locks.is_empty() && choice % 10 == 8 { IFlags::IMMUTABLE } else { IFlags::empty() };
        }
        set_locks(&locked, locks);
    }
}

#[test]
#[ignore = "needs root"]
fn a_drawn_rollback_finishes_as_previewed_or_does_not_begin() {
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("a", &fleet.token(&[])).well();
    let root = fleet.path("source");
    let _unlock = UnlockAll(root.clone());
    let site = root.join("site");
    let outside = root.join("outside");
    for name in FILES {
        put(&site.join(name), &format!("{name}\n"));
    }
    put(&site.join(EXCLUDED).join("talk"), "old");
    put(&outside.join("b"), "of somebody else");
    symlink("d", site.join("current")).unwrap();
    fs::hard_link(site.join("a"), site.join("d/second")).unwrap();
    for (path, mode) in [(fleet.path(""), 0o755), (site.join("vault"), 0o700), (site.join("d/b"), 0o600)] {
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }
    for (name, locks) in [
        ("sealed", IFlags::IMMUTABLE),
        ("log", IFlags::APPEND),
        ("d/e", IFlags::IMMUTABLE),
        ("d/e/c", IFlags::IMMUTABLE),
    ] {
        set_locks(&site.join(name), locks);
    }
    fleet.back_up("a").well();
    put(&site.join(EXCLUDED).join("talk"), "new");
    put(&site.join(EXCLUDED).join("handout"), "new");
    let expected = scan(&root);
    let readable = readable_by_stranger(&root);
    assert!(readable.contains("a") && !readable.contains("vault/key"));

    let target = site.to_str().unwrap();
    let address = format!("latest:{target}");
    let preview = ["restore", &address, target, "--overwrite", "always", "--delete", "--exclude", "Pr\u{e9}sent"];
    let roll_back = || fleet.client("a", &[&preview[..], &["--yes"]].concat());
    let rounds: u32 = std::env::var("NUTHATCH_TEST_ROLLBACKS").map_or(12, |rounds| rounds.parse().unwrap());
    for round in 0..rounds {
        for draw in noise(format!("rollback {round}"), 12).chunks(2) {
            let mut paths: Vec<PathBuf> = scan(&site).into_keys().skip(1).collect();
            paths.retain(|path| !path.starts_with(site.join(EXCLUDED)));
            if !paths.is_empty() {
                mutate(&site, &outside, &paths[usize::from(draw[0]) % paths.len()], draw[1]);
            }
        }
        let before = scan(&root);
        let previewed = fleet.client("a", &preview);
        assert_eq!(scan(&root), before, "round {round}");
        let done = roll_back();
        let mut after = scan(&root);
        assert_eq!(previewed.code == 0, done.code == 0, "round {round}: {previewed:?} {done:?}");
        assert!(done.code == 0 || after == before, "round {round}: {done:?}");
        let lines = previewed.stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        let named: Vec<PathBuf> = lines.filter_map(|line| Some(line["path"].as_str()?.into())).collect();
        for path in before.keys().chain(after.keys()).filter(|path| before.get(*path) != after.get(*path)) {
            // A change of attributes is named once for all hard links.
            let inode = |path: &Path| path.symlink_metadata().ok().map(|metadata| metadata.ino());
            let is_adjusted_link = named.iter().any(|name| inode(name) == inode(path))
                && before.get(path).map(|seen| &seen.content) == after.get(path).map(|seen| &seen.content);
            assert!(named.contains(path) || is_adjusted_link, "round {round}: {path:?} is not in {previewed:?}");
        }

        // A lock that the snapshot lacks stays, and may protect its entry, until somebody follows the advice.
        let is_new_lock = |path: &Path, seen: &Seen| {
            !seen.locks.is_empty()
                && expected.get(path).is_none_or(|old| old.locks != seen.locks || old.mode >> 12 != seen.mode >> 12)
        };
        let new_locks: Vec<&PathBuf> =
            before.iter().filter(|(path, seen)| is_new_lock(path, seen)).map(|(path, _)| path).collect();
        if !new_locks.is_empty() {
            for path in new_locks {
                assert_eq!(after[path], before[path], "round {round}");
                set_locks(path, IFlags::empty());
            }
            roll_back().well();
            after = scan(&root);
        }
        assert_eq!(after, expected, "round {round}: {done:?}");
        assert_eq!(readable_by_stranger(&root), readable, "round {round}");
        assert_eq!(site.join("a").metadata().unwrap().ino(), site.join("d/second").metadata().unwrap().ino());
    }
}
