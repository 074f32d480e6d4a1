//! Random histories of a machine, and a model of its last state. The tests of the program use this file too.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use proptest::{collection::vec, prelude::*, sample::select};

/// The sets of sources, which overlap and nest. All paths are relative.
const SERIES: [&[&str]; 6] = [&["a"], &["a", "b"], &["a/x", "b"], &["a/x/y"], &["a/x", "a/y"], &["b/x", "a/y"]];
const DIRECTORIES: [&str; 7] = ["a", "b", "a/x", "a/y", "a/x/y", "b/x", "b/y"];
/// `d` is a file at one time and a directory at another.
const FILES: [&str; 4] = ["f", "g", "d", "d/f"];

/// The content of each file. A directory has none.
pub type Tree = BTreeMap<PathBuf, Option<String>>;

#[derive(Debug, Clone)]
pub enum Step {
    Write(PathBuf),
    Delete(PathBuf),
    /// Empties a directory, as a blank or unmounted disk does.
    Blank(PathBuf),
    BackUp(&'static [&'static str]),
    /// Imports an archive of the sources. An old one is dated before every backup.
    Import {
        sources: &'static [&'static str],
        is_old: bool,
    },
}

/// Histories of up to so many steps. They start on a machine that has files in every directory.
pub fn histories(steps_max: usize) -> impl Strategy<Value = Vec<Step>> {
    let directory = || select(&DIRECTORIES[..]).prop_map(PathBuf::from);
    let file = move || (directory(), select(&FILES[..])).prop_map(|(directory, name)| directory.join(name));
    let step = prop_oneof![
        5 => file().prop_map(Step::Write),
        3 => file().prop_map(Step::Delete),
        1 => directory().prop_map(Step::Delete),
        2 => directory().prop_map(Step::Blank),
        6 => select(&SERIES[..]).prop_map(Step::BackUp),
        1 => (select(&SERIES[..]), any::<bool>()).prop_map(|(sources, is_old)| Step::Import { sources, is_old }),
    ];
    (select(&SERIES[..]), vec(step, steps_max / 2..steps_max)).prop_map(|(first, steps)| {
        let files = DIRECTORIES.iter().flat_map(|directory| ["f", "g"].map(|name| Path::new(directory).join(name)));
        files.map(Step::Write).chain([Step::BackUp(first)]).chain(steps).collect()
    })
}

/// A machine on which a history is played.
pub trait Machine {
    /// Removes a path, which exists and has nothing below it.
    fn remove(&mut self, path: &Path);
    /// Creates a directory or writes a file. Its parent exists.
    fn put(&mut self, path: &Path, content: Option<&str>);
    fn back_up(&mut self, sources: &[&str]);
    /// Imports these entries of the sources.
    fn import(&mut self, sources: &[&str], entries: &Tree, is_old: bool);
}

#[derive(Clone)]
pub struct Backup {
    pub sources: &'static [&'static str],
    /// The entries at and below the sources.
    pub tree: Tree,
    pub is_imported: bool,
}

/// The files of a machine, and its backups from the oldest to the newest.
#[derive(Default)]
pub struct Model {
    tree: Tree,
    backups: Vec<Backup>,
    old_imports: usize,
}

/// A lost machine, of which these backups are left.
impl FromIterator<Backup> for Model {
    fn from_iter<T: IntoIterator<Item = Backup>>(backups: T) -> Self {
        Self { backups: backups.into_iter().collect(), ..Self::default() }
    }
}

impl Model {
    pub fn play(history: &[Step], machine: &mut impl Machine) -> Self {
        let mut model = Self::default();
        for (number, step) in history.iter().enumerate() {
            match step {
                Step::Write(path) => model.put(machine, path, Some(format!("version {number}"))),
                Step::Delete(path) => model.remove(machine, path),
                Step::Blank(path) => model.put(machine, path, None),
                Step::BackUp(sources) => model.back_up(machine, sources),
                Step::Import { sources, is_old } => model.import(machine, sources, *is_old),
            }
        }
        model
    }

    fn remove(&mut self, machine: &mut impl Machine, path: &Path) {
        let doomed: Vec<PathBuf> = self.tree.keys().rev().filter(|it| it.starts_with(path)).cloned().collect();
        for path in doomed {
            machine.remove(&path);
            self.tree.remove(&path);
        }
    }

    fn put(&mut self, machine: &mut impl Machine, path: &Path, content: Option<String>) {
        let parent = path.parent().unwrap();
        if parent != Path::new("") && self.tree.get(parent) != Some(&None) {
            self.put(machine, parent, None);
        }
        self.remove(machine, path);
        machine.put(path, content.as_deref());
        self.tree.insert(path.into(), content);
    }

    fn below(&self, sources: &[&str]) -> Tree {
        let mut tree = self.tree.clone();
        tree.retain(|path, _| sources.iter().any(|source| path.starts_with(source)));
        tree
    }

    fn back_up(&mut self, machine: &mut impl Machine, sources: &'static [&'static str]) {
        let tree = self.below(sources);
        if !tree.is_empty() {
            machine.back_up(sources);
            self.backups.push(Backup { sources, tree, is_imported: false });
        }
    }

    fn import(&mut self, machine: &mut impl Machine, sources: &'static [&'static str], is_old: bool) {
        let tree = self.below(sources);
        if sources.iter().all(|source| tree.contains_key(Path::new(source))) {
            machine.import(sources, &tree, is_old);
            let position = if is_old { self.old_imports } else { self.backups.len() };
            self.backups.insert(position, Backup { sources, tree, is_imported: true });
            self.old_imports += usize::from(is_old);
        }
    }

    /// A backup covers its sources, unless they were missing or blank. An import does not show what it excluded, so
    /// the same goes for the sources of other series that lie inside it.
    fn covers(&self, backup: &Backup, path: &Path) -> bool {
        let has_content = |source: &str| backup.tree.keys().any(|it| it.parent() == Some(Path::new(source)));
        let all_sources = self.backups.iter().flat_map(|other| other.sources);
        let mut inner = all_sources.filter(|it| backup.sources.iter().any(|own| Path::new(it).starts_with(own)));
        backup.sources.iter().any(|source| path.starts_with(source) && has_content(source))
            && !(backup.is_imported && inner.any(|source| path.starts_with(source) && !has_content(source)))
    }

    /// A blank directory exists, although its backup says nothing about the files in it.
    fn deciding(&self, path: &Path) -> Option<&Backup> {
        self.backups.iter().rev().find(|backup| self.covers(backup, path) || backup.tree.contains_key(path))
    }

    /// Each path with its state from the newest backup that covered it.
    pub fn last_state(&self) -> Tree {
        let paths: BTreeSet<&PathBuf> = self.backups.iter().flat_map(|backup| backup.tree.keys()).collect();
        let mut state = Tree::new();
        for path in paths {
            let deciding = self.deciding(path);
            if let Some(content) = deciding.and_then(|backup| backup.tree.get(path)) {
                let parents = path.ancestors().skip(1).filter(|parent| *parent != Path::new(""));
                state.extend(parents.map(|parent| (parent.into(), None)));
                state.insert(path.clone(), content.clone());
            }
        }
        state
    }
}
