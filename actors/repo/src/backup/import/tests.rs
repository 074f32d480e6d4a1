//! Tests of the tree that an import collects.

use std::path::{Path, PathBuf};

use protocol::{format::tree::Entry, time::UnixMillis};

use super::{ImportEntry, ImportKind, ImportMetadata, ImportStep, ImportTree, ImportWalk};
use crate::{error::RepoError, paths};

/// Parses `dir/`, `link=target` or `file`.
fn entry(text: &str) -> ImportEntry {
    let (path, kind) = match text.split_once('=') {
        Some((path, target)) => (path, ImportKind::HardLink(target.into())),
        None if text.ends_with('/') => (text, ImportKind::Directory),
        None => (text, ImportKind::File { len: 1, holes: Vec::new() }),
    };
    ImportEntry { path: path.into(), kind, metadata: ImportMetadata { mode: 0o40700, ..ImportMetadata::default() } }
}

#[derive(Debug)]
struct Imported {
    /// Directories as `PATH MODE`, and files as `PATH #CONTENT xLINKS`.
    lines: Vec<String>,
    sources: Vec<PathBuf>,
    problems: Vec<PathBuf>,
}

fn import(entries: &[&str], sources: &[&str]) -> Result<Imported, RepoError> {
    let mut tree = ImportTree::new(UnixMillis(0));
    let mut problems = Vec::new();
    for text in entries {
        problems.extend(tree.add(entry(text))?.into_iter().map(|(path, _)| path));
    }
    // This machine has `/home/ann` and the directories in it.
    let local =
        |path: &Path| path.starts_with("/home/ann").then(|| ImportMetadata { mode: 0o40750, ..Default::default() });
    let (mut walk, _, sources) =
        ImportWalk::start(tree, &sources.iter().map(PathBuf::from).collect::<Vec<_>>(), local)?;
    let mut lines = Vec::new();
    let mut path = PathBuf::from("/");
    loop {
        match walk.step()? {
            ImportStep::EnterDirectory(Entry { name, attributes, .. }) => {
                path = paths::join(&path, &name);
                lines.push(format!("{} {:o}", path.display(), attributes.mode));
            }
            ImportStep::File { entry: Entry { name, attributes, .. }, content_index: content, .. } => {
                lines.push(format!("{} #{content} x{}", paths::join(&path, &name).display(), attributes.links));
            }
            ImportStep::LeaveDirectory if path.pop() => {}
            ImportStep::LeaveDirectory | ImportStep::Special(_) => return Ok(Imported { lines, sources, problems }),
        }
    }
}

#[test]
fn entries_are_sorted_and_missing_parents_are_created() {
    let imported = import(&["b/z", "./a/deep/f", "/b/y", "b/"], &[]).unwrap();
    assert_eq!(imported.lines, ["/a 755", "/a/deep 755", "/a/deep/f #1 x1", "/b 700", "/b/y #2 x1", "/b/z #0 x1"]);
    assert_eq!(imported.sources, ["/a/deep/f", "/b"].map(PathBuf::from));
}

#[test]
fn a_hard_link_keeps_the_content_that_its_target_had() {
    let imported = import(&["early=z", "a", "b=a", "c=b", "a", "z", "z=z"], &[]).unwrap();
    assert_eq!(imported.lines, ["/a #1 x1", "/b #0 x2", "/c #0 x2", "/early #2 x2", "/z #2 x2"]);
}

#[test]
fn a_later_entry_replaces_one_of_another_type() {
    let imported = import(&["a/", "a/f", "a", "b", "b/", "b/f"], &[]).unwrap();
    assert_eq!(imported.lines, ["/a #1 x1", "/b 700", "/b/f #3 x1"]);
    assert!(imported.problems.is_empty());
}

#[test]
fn a_file_that_is_also_a_parent_is_reported_in_either_order() {
    for entries in [["a", "a/f"], ["a/f", "a"]] {
        let imported = import(&entries, &[]).unwrap();
        assert_eq!(imported.problems, [Path::new("a")]);
        assert!(imported.lines[1].starts_with("/a/f "), "{imported:?}");
    }
}

#[test]
fn invalid_entries_fail_the_import() {
    for (entries, reason) in [
        (&["a/../../b"][..], "could leave the root"),
        (&["a=../b"], "could leave the root"),
        (&["."], "names the root"),
        (&["a\0b"], "contains a NUL"),
        (&["a=b"], "target of a hard link"),
        (&["a=b", "b=a"], "target of a hard link"),
        (&["d/", "a=d"], "target of a hard link"),
    ] {
        let error = import(entries, &[]).unwrap_err();
        assert!(error.message.contains(reason), "{entries:?}: {error}");
    }
}

#[test]
fn relative_sources_move_to_their_absolute_paths() {
    for entries in [&["home/ann/docs/f"][..], &["ann/docs/f"], &["docs/", "docs/f"], &["f"]] {
        let imported = import(entries, &["/home/ann/docs"]).unwrap();
        assert_eq!(imported.lines.last().unwrap(), "/home/ann/docs/f #0 x1");
        assert_eq!(imported.sources, [Path::new("/home/ann/docs")]);
    }
    let same_name_inside = import(&["docs/f", "other"], &["/docs"]).unwrap();
    assert_eq!(same_name_inside.lines, ["/docs 700", "/docs/docs 755", "/docs/docs/f #0 x1", "/docs/other #1 x1"]);
}

#[test]
fn names_move_to_sources_with_different_parents() {
    let mixed = import(&["srv/a", "www/b", "mail=www/b"], &["/srv/a", "/srv/www", "/var/mail"]).unwrap();
    let files: Vec<_> = mixed.lines.iter().filter(|line| line.contains('#')).collect();
    assert_eq!(files, ["/srv/a #0 x1", "/srv/www/b #1 x2", "/var/mail #1 x2"]);
    for (entries, sources) in [
        (&["www/"][..], ["/srv/www", "/var/www"]),
        (&["other/", "www/"], ["/srv/www", "/var/mail"]),
        (&["srv/www/", "www/"], ["/srv/www", "/var/mail"]),
    ] {
        let unmoved: Vec<_> = entries.iter().map(|entry| Path::new("/").join(entry)).collect();
        assert_eq!(import(entries, &sources).unwrap().sources, unmoved);
    }
}

#[test]
fn an_export_of_the_working_directory_moves_to_the_source_that_is_missing() {
    let sources_of = |sources: &[&str]| {
        let mut tree = ImportTree::new(UnixMillis(0));
        tree.is_export = true;
        for name in ["letters/one", "etc/main"] {
            tree.add(entry(name)).unwrap();
        }
        ImportWalk::start(tree, &sources.iter().map(PathBuf::from).collect::<Vec<_>>(), |_| None).unwrap().2
    };
    assert_eq!(sources_of(&["/etc", "/home/ann"]), ["/etc", "/home/ann"].map(PathBuf::from));
    assert_eq!(sources_of(&["/etc", "/home", "/srv"]), ["/etc/main", "/letters/one"].map(PathBuf::from));
}

#[test]
fn a_directory_without_an_entry_is_like_the_one_on_this_machine() {
    let imported = import(&["own/", "own/implied/f"], &["/home/ann"]).unwrap();
    assert_eq!(imported.lines[..4], ["/home 755", "/home/ann 750", "/home/ann/own 700", "/home/ann/own/implied 750"]);
}

#[test]
fn an_unknown_source_directory_is_private_to_the_owner_of_its_entries() {
    for (owners, expected) in [([7, 7], 7), ([7, 8], 0)] {
        let mut tree = ImportTree::new(UnixMillis(0));
        for (name, uid) in ["a", "b"].into_iter().zip(owners) {
            let metadata = ImportMetadata { uid, ..ImportMetadata::default() };
            tree.add(ImportEntry { metadata, ..entry(name) }).unwrap();
        }
        let (mut walk, ..) = ImportWalk::start(tree, &[PathBuf::from("/www")], |_| None).unwrap();
        let ImportStep::EnterDirectory(Entry { attributes, .. }) = walk.step().unwrap() else { panic!("no directory") };
        assert_eq!((attributes.mode, attributes.uid), (0o700, expected));
    }
}

#[test]
fn many_derived_sources_become_their_common_parent() {
    let files: Vec<String> = (0..100).map(|number| format!("srv/www/{number}")).collect();
    let imported = import(&files.iter().map(String::as_str).collect::<Vec<_>>(), &[]).unwrap();
    assert_eq!(imported.sources, [Path::new("/srv/www")]);
}
