//! The files of a machine. The model has only a label for each, from which its content follows.

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use crate::{
    emergencies::last_state::model::Tree,
    support::trees::{noise, paths_below},
};

/// The directories with their numbers of files. Holds ignore a series of fewer than 20.
const DIRECTORIES: [(&str, usize); 3] = [("home/documents", 24), ("home/photos", 30), ("srv", 4)];
const DOCUMENT_BYTES: usize = 6_000;
const PHOTO_BYTES: usize = 20_000;
/// It lies among the photos, because the exclusion of large files takes exactly that directory.
const DATABASE: &str = "home/photos/catalog";
/// Several chunks, because the first one is never split.
const DATABASE_BYTES: usize = 5 << 20;
/// A transaction changes one page in each region, and so edits nearly every chunk.
const REGION_BYTES: usize = 512 << 10;
const PAGE_BYTES: usize = 512;
/// In a database's label, this precedes the number of its transactions.
const TRANSACTIONS: &str = ", transactions: ";
/// The label of a file that no history has written.
const GARBLED: &str = "garbled";

pub struct Files {
    pub root: PathBuf,
    /// The paths that the program cannot read.
    pub locked: BTreeSet<PathBuf>,
    writes: u64,
}

impl Files {
    pub fn new(root: PathBuf) -> Self {
        let mut files = Self { root, locked: BTreeSet::new(), writes: 0 };
        files.fill_empty_directories();
        files
    }

    /// Every machine starts with the same photos, so that they share chunks.
    pub fn fill_empty_directories(&mut self) {
        for (directory, count) in DIRECTORIES {
            if !paths_below(&self.root.join(directory)).is_empty() {
                continue;
            }
            for path in (0..count).map(|number| Path::new(directory).join(number.to_string())) {
                if directory.ends_with("photos") {
                    self.put(&path, path.to_str().unwrap());
                } else {
                    self.write(&path);
                }
            }
        }
    }

    fn put(&self, path: &Path, label: &str) {
        let file = self.root.join(path);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, content(label)).unwrap();
    }

    pub fn write(&mut self, path: &Path) {
        self.writes += 1;
        let owner = self.root.file_name().unwrap().display();
        self.put(path, &format!("{} of {owner}, write {}", path.display(), self.writes));
    }

    pub fn create_database(&mut self) {
        self.write(Path::new(DATABASE));
    }

    /// Changes some pages of the database, if it exists. Its length stays the same.
    pub fn transact(&self) {
        let Ok(bytes) = fs::read(self.root.join(DATABASE)) else { return };
        let label = first_line(&bytes);
        let (origin, transactions) = split_label(&label);
        self.put(Path::new(DATABASE), &format!("{origin}{TRANSACTIONS}{}", transactions + 1));
    }

    /// Existing files stay, because so many replaced ones would look like ransomware.
    pub fn grow(&mut self, directory: &Path, count: u32) {
        for path in (1..=count).map(|number| directory.join(number.to_string())) {
            if !self.root.join(&path).exists() {
                self.write(&path);
            }
        }
    }

    pub fn remove(&mut self, path: &Path) {
        let file = self.root.join(path);
        if file.exists() {
            fs::remove_file(&file).or_else(|_| fs::remove_dir_all(&file)).unwrap();
        }
        self.locked.retain(|locked| !locked.starts_with(path));
    }

    pub fn blank(&mut self, path: &Path) {
        self.remove(path);
        fs::create_dir_all(self.root.join(path)).unwrap();
    }

    pub fn encrypt(&mut self, file: &Path) {
        self.remove(file);
        self.write(&file.with_extension("encrypted"));
    }

    /// Does nothing if the path does not exist.
    pub fn lock(&mut self, path: &Path) {
        if fs::set_permissions(self.root.join(path), Permissions::from_mode(0o000)).is_ok() {
            self.locked.insert(path.into());
        }
    }

    pub fn unlock_all(&mut self) {
        for path in std::mem::take(&mut self.locked) {
            fs::set_permissions(self.root.join(path), Permissions::from_mode(0o755)).unwrap();
        }
    }

    /// The entries at and below the sources.
    pub fn below(&self, sources: &[&str]) -> Tree {
        let mut tree = read_tree(&self.root);
        tree.retain(|path, _| sources.iter().any(|source| path.starts_with(source)));
        tree
    }

    /// Replaces everything by the intact entries of a restored tree.
    pub fn replace_by(&mut self, tree: &Tree) {
        self.blank(Path::new(""));
        for (path, label) in tree {
            match label.as_deref() {
                Some(GARBLED) => {}
                Some(label) => self.put(path, label),
                None => fs::create_dir_all(self.root.join(path)).unwrap(),
            }
        }
    }
}

/// Returns the label with which a database was created, and the number of its transactions.
fn split_label(label: &str) -> (&str, usize) {
    label.split_once(TRANSACTIONS).map_or((label, 0), |(origin, count)| (origin, count.parse().unwrap_or(0)))
}

fn database_content(label: &str) -> Vec<u8> {
    let (origin, transactions) = split_label(label);
    let mut bytes = noise(origin, DATABASE_BYTES);
    for transaction in 1..=transactions {
        // The stride is odd, so it reaches every page, and consecutive transactions lie far apart.
        let offset = transaction * 101 * PAGE_BYTES % REGION_BYTES;
        for (number, region) in bytes.chunks_mut(REGION_BYTES).enumerate() {
            let page = noise(format!("{origin} {transaction} {number}"), PAGE_BYTES);
            region[offset..][..PAGE_BYTES].copy_from_slice(&page);
        }
    }

    let header = format!("{label}\n");
    bytes[..header.len()].copy_from_slice(header.as_bytes());
    bytes
}

fn first_line(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes.split(|byte| *byte == b'\n').next().unwrap()).into_owned()
}

fn content(label: &str) -> Vec<u8> {
    if label.starts_with(DATABASE) {
        return database_content(label);
    }
    let len = if label.contains("photos") { PHOTO_BYTES } else { DOCUMENT_BYTES };
    [label.as_bytes(), b"\n", &noise(label, len)].concat()
}

pub fn read_tree(root: &Path) -> Tree {
    let label = |bytes: Vec<u8>| {
        let label = first_line(&bytes);
        if bytes == content(&label) { label } else { GARBLED.into() }
    };
    let entry = |path: &PathBuf| (path.strip_prefix(root).unwrap().into(), fs::read(path).ok().map(label));
    paths_below(root).iter().map(entry).collect()
}

pub fn is_below_any(path: &Path, ancestors: &BTreeSet<PathBuf>) -> bool {
    ancestors.iter().any(|ancestor| path.starts_with(ancestor))
}

/// Describes how a restored tree differs from the model. A file that a backup could not read may be absent or older.
pub fn difference(expected: &Tree, found: &Tree, unread: &BTreeSet<PathBuf>) -> Option<String> {
    let differs = |path: &&PathBuf| match (expected.get(*path), found.get(*path)) {
        (_, Some(Some(label))) if label == GARBLED => true,
        _ if is_below_any(path, unread) => false,
        // A restore creates the parents of the sources.
        (None, Some(None)) if expected.keys().any(|inner| inner.starts_with(path)) => false,
        (expected, found) => expected != found,
    };
    let paths: BTreeSet<&PathBuf> = expected.keys().chain(found.keys()).filter(differs).collect();
    let example = *paths.first()?;
    let describe = |tree: &Tree| match tree.get(example) {
        Some(Some(label)) => format!("{label:?}"),
        Some(None) => "a directory".into(),
        None => "absent".into(),
    };
    Some(format!("{} paths differ; {example:?} is {}, not {}", paths.len(), describe(found), describe(expected)))
}
