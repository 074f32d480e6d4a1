//! Restores generated names from Linux under the rules of Windows.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
};

use env::files::Kind;
use proptest::{collection::vec, prelude::*, sample::select};
use protocol::system::System;
use repo::OverwritePolicy;

use super::restore_and_delete;
use crate::support::{
    World,
    files::{Seen, odd_name},
    windows::finds,
};

const TARGET: &str = "/C:/out";
/// Names that Windows can hold, in groups that it takes for the same.
const VALID: [&str; 10] = ["a", "A", "é", "É", "e\u{301}", "Documents", "DOCUME~1", "docume~1", "COM10", ".x"];
const INVALID: [&str; 17] = [
    "C:",
    r"C:\victim",
    r"\victim",
    r"..\victim",
    r"..\new",
    r"a\..\..",
    "a:stream",
    "*",
    "a?",
    "tab\t",
    "CON",
    "nul.txt",
    "Aux .c",
    "LPT²",
    "a.",
    "a ",
    ".. ",
];

fn valid_name() -> impl Strategy<Value = OsString> {
    prop_oneof![20 => select(&VALID[..]).prop_map(OsString::from), 1 => Just(OsString::from("n".repeat(255)))]
}

fn invalid_names() -> Vec<OsString> {
    INVALID.iter().map(OsString::from).chain([odd_name(), "n".repeat(256).into()]).collect()
}

/// Paths, each with a number that selects its file type.
fn entries(name: impl Strategy<Value = OsString>) -> impl Strategy<Value = Vec<(PathBuf, u8)>> {
    vec((vec(name, 1..4).prop_map(PathBuf::from_iter), 0..5_u8), 0..7)
}

/// Whether two paths lead through one entry under two names.
fn collide(one: &Path, other: &Path) -> bool {
    one.iter().zip(other).find(|(one, other)| one != other).is_some_and(|(a, b)| finds(a, b) || finds(b, a))
}

/// Creates files with distinct contents, hard links, and symbolic links that lead out of the target.
fn plant(world: &World, root: &str, entries: &[(PathBuf, u8)]) {
    let mut planted = Vec::<PathBuf>::new();
    let mut last_file = None::<PathBuf>;
    for (relative, kind) in entries {
        let path = Path::new(root).join(relative);
        let is_nested = planted.iter().any(|other| other.starts_with(&path) || path.starts_with(other));
        if is_nested || root == TARGET && planted.iter().any(|other| collide(other, &path)) {
            continue;
        }
        world.files.dir(path.parent().unwrap());
        match (kind, &last_file) {
            (0, _) => world.files.link("/C:/victim", &path),
            (1, Some(file)) => world.files.hard_link(file, &path).unwrap(),
            _ => {
                world.files.write(&path, path.as_os_str().as_encoded_bytes());
                last_file = Some(path.clone());
            }
        }
        planted.push(path);
    }
}

fn content<'a>(tree: &'a BTreeMap<PathBuf, Seen>, path: &Path) -> Option<(Kind, Vec<u8>, &'a OsStr)> {
    tree.get(path).map(|seen| (seen.kind, seen.data.bytes(), &*seen.target))
}

async fn check(stored: &[(PathBuf, u8)], present: &[(PathBuf, u8)], overwrite: OverwritePolicy) {
    let mut world = World::new();
    world.files.write("/C:/victim", "precious");
    world.files.write("/src/ordinary", "restored in any case");
    world.files.dir(TARGET);
    plant(&world, "/src", stored);
    plant(&world, TARGET, present);
    assert_eq!(world.backup(&["/src"]).await.problems.listed, []);
    world.files.set_system(System::Windows);
    let outside = || Vec::from_iter(world.files.seen("/").into_iter().filter(|(path, _)| !path.starts_with("C:/out")));
    let untouched = outside();
    let source = world.files.seen("/src");
    let invalid = invalid_names();
    // The second restore meets the entries of the first.
    for _ in 0..2 {
        let before = world.files.seen(TARGET);
        let outcome = restore_and_delete(&world, world.restore_job(Some("/src"), TARGET), overwrite).await;
        let after = world.files.seen(TARGET);
        assert!(outside() == untouched, "something outside the target has changed");
        for (path, seen) in &source {
            let shown = PathBuf::from(Path::new(TARGET).join(path).to_string_lossy().into_owned());
            let is_reported = outcome.problems.listed.iter().any(|problem| shown.starts_with(&problem.path));
            let is_kept = overwrite == OverwritePolicy::Never && before.contains_key(path);
            let expected = content(if is_kept { &before } else { &source }, path);
            assert!(is_reported || content(&after, path) == expected, "{path:?} was lost silently: {outcome:?}");

            let is_invalid = path.iter().any(|name| invalid.iter().any(|other| other == name));
            assert!(!is_invalid || !after.contains_key(path), "{path:?} was created");
            let collides = source.keys().chain(before.keys()).any(|other| collide(path, other));
            let is_blocked = |above: &Path| before.get(above).is_some_and(|found| found.kind != source[above].kind);
            let has_cause = is_invalid || collides || seen.links > 1 || path.ancestors().any(is_blocked);
            assert!(has_cause || !is_reported, "{path:?} was refused without a cause: {outcome:?}");
        }
        for path in before.keys().filter(|path| !source.contains_key(*path)) {
            let is_stored = source.keys().any(|stored| {
                stored.iter().count() == path.iter().count() && stored.iter().zip(path).all(|(a, b)| finds(a, b))
            });
            if is_stored || after.contains_key(path) {
                assert_eq!(content(&after, path), content(&before, path), "{path:?} was overwritten or deleted");
            }
            let must_go = outcome.problems.count == 0 && overwrite != OverwritePolicy::Never;
            assert!(!must_go || !after.contains_key(path), "{path:?} was not deleted");
        }
    }
}

#[tokio::test]
async fn every_invalid_name_is_reported_as_a_file_and_as_a_directory() {
    let both = |name: OsString| [(PathBuf::from(&name), 2), (Path::new("a").join(name).join("file"), 2)];
    check(&Vec::from_iter(invalid_names().into_iter().flat_map(both)), &[], OverwritePolicy::Always).await;
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn no_name_escapes_the_target_or_displaces_another_under_windows_rules(
        stored in entries(prop_oneof![6 => valid_name(), 1 => select(invalid_names())]),
        present in entries(valid_name()),
        overwrite in select(&[OverwritePolicy::Always, OverwritePolicy::IfChanged, OverwritePolicy::Never][..]),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(check(&stored, &present, overwrite));
    }
}
