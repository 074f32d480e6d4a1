//! Compares what was restored with what was backed up: every byte and attribute.
//!
//! Invariant: files that changed since the backup began, or that it could not read, are reported as excluded and do not
//! affect the verdict. Nothing is skipped silently.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    io,
    path::{Path, PathBuf},
};

use env::{
    Files,
    files::{Kind, Metadata, SourceFile},
};
use protocol::time::{FileTime, UnixMillis};
use repo::FileProblems;

/// Bytes compared at a time.
const BLOCK_BYTES: usize = 1 << 20;
/// Differences and exclusions that are named; all are counted.
const NAMED_MAX: usize = 100;

#[derive(Debug, Default)]
pub struct RestoreComparison {
    /// Files, directories and everything else that was compared.
    pub entries: u64,
    /// Regular files among them.
    pub files: u64,
    /// Bytes of them.
    pub bytes: u64,
    pub differences: PathFindings,
    /// The entries that were not compared.
    pub excluded: PathFindings,
}

/// Paths with a reason: the count is exact, the list is cut.
#[derive(Debug, Default)]
pub struct PathFindings {
    pub count: u64,
    /// The first of them.
    pub named: Vec<(String, String)>,
}

impl PathFindings {
    fn add(&mut self, path: &Path, reason: impl Into<String>) {
        self.count += 1;
        if self.named.len() < NAMED_MAX {
            self.named.push((path.display().to_string(), reason.into()));
        }
    }
}

/// Two trees that should be the same.
#[derive(Debug, Clone)]
pub struct ComparedPaths {
    pub source: PathBuf,
    pub restored: PathBuf,
}

/// A comparison under way.
struct TreeComparer<'a> {
    files: &'a dyn Files,
    problems: BTreeMap<&'a str, &'a str>,
    backup_started: FileTime,
    comparison: RestoreComparison,
    /// Maps hard-linked source inodes to restored inodes, and back.
    links: [BTreeMap<(u64, u64), (u64, u64)>; 2],
    /// The pairs still to compare.
    pending: Vec<ComparedPaths>,
    buffers: [Vec<u8>; 2],
}

/// Compares trees with blocking I/O. `problems` and `backup_started` are the backup's file errors and start time.
pub fn compare(
    files: &dyn Files,
    pairs: Vec<ComparedPaths>,
    problems: &FileProblems,
    backup_started: UnixMillis,
) -> RestoreComparison {
    let since = FileTime {
        secs: i64::try_from(backup_started.0 / 1000).unwrap_or(i64::MAX),
        nanos: (backup_started.0 % 1000) as u32 * 1_000_000,
    };
    let mut comparer = TreeComparer {
        files,
        problems: problems.listed.iter().map(|problem| (problem.path.as_str(), problem.reason.as_str())).collect(),
        backup_started: since,
        comparison: RestoreComparison::default(),
        links: Default::default(),
        pending: pairs,
        buffers: [vec![0; BLOCK_BYTES], vec![0; BLOCK_BYTES]],
    };
    while let Some(pair) = comparer.pending.pop() {
        comparer.compare_pair(&pair);
    }
    comparer.comparison
}

impl TreeComparer<'_> {
    fn read_link(&self, path: &Path) -> io::Result<PathBuf> {
        let (directory, name) = self.files.open_parent(path)?;
        directory.read_link(name).map(PathBuf::from)
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn SourceFile>> {
        let (directory, name) = self.files.open_parent(path)?;
        directory.file(name)
    }

    fn names(&self, path: &Path) -> io::Result<env::files::Names> {
        let (directory, name) = self.files.open_parent(path)?;
        directory.directory(name)?.names()
    }

    /// Compares one entry and records any difference. An entry is excluded instead if the backup reported it, if its
    /// source cannot be inspected, or if it differs and has changed since the backup began.
    fn compare_pair(&mut self, pair: &ComparedPaths) {
        if let Some(reason) = self.problems.get(&*pair.source.to_string_lossy()) {
            self.comparison.excluded.add(&pair.source, format!("was reported by the backup: {reason}"));
            return;
        }
        let source = match self.files.stat(&pair.source) {
            Ok(source) => source,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.comparison.excluded.add(&pair.source, "was removed since the backup");
                return;
            }
            Err(error) => {
                self.comparison.excluded.add(&pair.source, format!("cannot be inspected: {error}"));
                return;
            }
        };
        let has_changed_since_backup = source.ctime >= self.backup_started;
        match self.find_difference(pair, &source) {
            Ok(None) => {}
            Ok(Some(_)) if has_changed_since_backup => {
                self.comparison.excluded.add(&pair.source, "changed since the backup began")
            }
            Ok(Some(difference)) => self.comparison.differences.add(&pair.source, difference),
            Err(error) if has_changed_since_backup => {
                self.comparison.excluded.add(&pair.source, format!("changed since the backup began ({error})"))
            }
            Err(error) => self.comparison.differences.add(&pair.source, format!("cannot be compared: {error}")),
        }
    }

    /// Describes a pair's difference, if any, and queues a directory's children.
    fn find_difference(&mut self, pair: &ComparedPaths, source: &Metadata) -> io::Result<Option<String>> {
        let restored = match self.files.stat(&pair.restored) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Some("is missing".into())),
            restored => restored?,
        };
        self.comparison.entries += 1;
        if source.kind != restored.kind {
            return Ok(Some(format!("was a {:?} and is a {:?}", source.kind, restored.kind)));
        }
        // Compare a directory's children even if its attributes differ.
        let extra_entry = if source.kind == Kind::Directory { self.compare_directories(pair)? } else { None };
        if let Some(difference) = self.compare_attributes(source, &restored) {
            return Ok(Some(difference));
        }
        match source.kind {
            Kind::File => self.compare_files(pair, source, &restored),
            Kind::Directory => Ok(extra_entry),
            Kind::Symlink => {
                let source_target = self.read_link(&pair.source)?;
                let restored_target = self.read_link(&pair.restored)?;
                Ok((source_target != restored_target).then(|| {
                    format!("pointed to {} and points to {}", source_target.display(), restored_target.display())
                }))
            }
            Kind::CharDevice | Kind::BlockDevice => {
                Ok((source.rdev != restored.rdev).then(|| "has another device number".into()))
            }
            Kind::Fifo | Kind::Socket => Ok(None),
        }
    }

    fn compare_attributes(&self, source: &Metadata, restored: &Metadata) -> Option<String> {
        // The mode of a symbolic link means nothing.
        if source.kind != Kind::Symlink && source.mode != restored.mode {
            return Some(format!("had mode {:04o} and has {:04o}", source.mode, restored.mode));
        }
        if self.files.may_set_owner() && (source.uid, source.gid) != (restored.uid, restored.gid) {
            return Some(format!(
                "belonged to {}:{} and belongs to {}:{}",
                source.uid, source.gid, restored.uid, restored.gid
            ));
        }
        if source.mtime != restored.mtime {
            return Some(format!("had the modification time {:?} and has {:?}", source.mtime, restored.mtime));
        }
        None
    }

    /// Compares the length, hard links and content of two regular files, and describes the first difference.
    fn compare_files(
        &mut self,
        pair: &ComparedPaths,
        source: &Metadata,
        restored: &Metadata,
    ) -> io::Result<Option<String>> {
        self.comparison.files += 1;
        if source.len != restored.len {
            return Ok(Some(format!("had {} bytes and has {}", source.len, restored.len)));
        }
        if source.links > 1 || restored.links > 1 {
            // Source and restored inodes must correspond one to one, so the mapping is checked in both directions.
            let source_inode = (source.device, source.inode);
            let restored_inode = (restored.device, restored.inode);
            let has_same_links = *self.links[0].entry(source_inode).or_insert(restored_inode) == restored_inode
                && *self.links[1].entry(restored_inode).or_insert(source_inode) == source_inode;
            if !has_same_links {
                return Ok(Some("is not a hard link of the same files as before".into()));
            }
        }
        let mut readers = [self.open(&pair.source)?, self.open(&pair.restored)?];
        let mut offset = 0;
        loop {
            let [source_block, restored_block] = &mut self.buffers;
            let read = fill_buffer(&mut *readers[0], source_block)?;
            let restored_read = fill_buffer(&mut *readers[1], restored_block)?;
            if source_block[..read] != restored_block[..restored_read] {
                let equal_bytes = source_block
                    .iter()
                    .zip(restored_block.iter())
                    .take_while(|(one, other)| one == other)
                    .count()
                    .min(read)
                    .min(restored_read);
                return Ok(Some(format!("differs at byte {}", offset + equal_bytes as u64)));
            }
            offset += read as u64;
            if read == 0 {
                self.comparison.bytes += offset;
                return Ok(None);
            }
        }
    }

    /// Queues the source's children for comparison, and describes an entry that only the restored directory has.
    fn compare_directories(&mut self, pair: &ComparedPaths) -> io::Result<Option<String>> {
        let mut names = self.names(&pair.source)?;
        let mut restored = self.names(&pair.restored)?;
        names.sort();
        restored.sort();
        let extra = restored.iter().find(|name| !names.contains(name));
        let difference = extra.map(|name| format!("has the extra entry {:?}", name.to_string_lossy()));
        let below =
            |name: &OsString| ComparedPaths { source: pair.source.join(name), restored: pair.restored.join(name) };
        self.pending.extend(names.to_vec().iter().rev().map(below));
        Ok(difference)
    }
}

/// Reads until the buffer is full or the file ends.
fn fill_buffer(file: &mut dyn SourceFile, buffer: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < buffer.len() {
        match file.read(&mut buffer[filled..])? {
            0 => break,
            read => filled += read,
        }
    }
    Ok(filled)
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        os::unix::fs::{PermissionsExt as _, symlink},
        time::{Duration, SystemTime},
    };

    use node_host::HostFiles;

    use super::*;

    fn tree(root: &Path) {
        fs::create_dir_all(root.join("d")).unwrap();
        let put = |name: &str, text: &str| {
            fs::OpenOptions::new().create(true).truncate(true).write(true).open(root.join(name)).unwrap();
            #[expect(clippy::disallowed_methods, reason = "a test makes its files as any program would")]
            fs::write(root.join(name), text).unwrap();
        };
        put("d/one", "some text");
        put("d/two", "more text");
        put("single", "");
        fs::hard_link(root.join("d/one"), root.join("linked")).unwrap();
        symlink("d/one", root.join("soft")).unwrap();
        settle(root);
    }

    /// Gives everything in both trees the same times.
    fn settle(root: &Path) {
        for name in ["d/one", "d/two", "single", "d", "."] {
            let opened = fs::OpenOptions::new().read(true).open(root.join(name)).unwrap();
            opened.set_modified(SystemTime::UNIX_EPOCH + Duration::new(1_000_000, 123_456_789)).unwrap();
        }
        let time = rustix::fs::Timespec { tv_sec: 5, tv_nsec: 6 };
        let times = rustix::fs::Timestamps { last_access: time, last_modification: time };
        rustix::fs::utimensat(rustix::fs::CWD, root.join("soft"), &times, rustix::fs::AtFlags::SYMLINK_NOFOLLOW)
            .unwrap();
    }

    fn compared(change: impl FnOnce(&Path)) -> RestoreComparison {
        let work = tempfile::tempdir().unwrap();
        let pair = ComparedPaths { source: work.path().join("a"), restored: work.path().join("b") };
        tree(&pair.source);
        tree(&pair.restored);
        change(&pair.restored);
        let future = UnixMillis(u64::MAX / 4);
        compare(&HostFiles::new(), vec![pair], &FileProblems::default(), future)
    }

    #[test]
    fn equal_trees_are_equal() {
        let same = compared(|_| {});
        assert_eq!((same.differences.count, same.excluded.count), (0, 0), "{same:?}");
        assert_eq!((same.entries, same.files, same.bytes), (7, 4, 27));
    }

    #[test]
    fn every_kind_of_difference_is_seen() {
        let differs = |word: &str, change: &dyn Fn(&Path)| {
            let found = compared(change);
            assert_eq!(found.differences.count, 1, "{word}: {found:?}");
            assert!(found.differences.named[0].1.contains(word), "{word}: {found:?}");
        };
        #[expect(clippy::disallowed_methods, reason = "a test makes its files as any program would")]
        differs("differs at byte 6", &|root| {
            fs::write(root.join("d/two"), "more tExt").unwrap();
            settle(root);
        });
        differs("mode", &|root| {
            fs::set_permissions(root.join("d/two"), fs::Permissions::from_mode(0o641)).unwrap();
        });
        differs("modification time", &|root| {
            let file = fs::OpenOptions::new().write(true).open(root.join("single")).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::new(1_000_000, 123_456_788)).unwrap();
        });
        differs("points to", &|root| {
            fs::remove_file(root.join("soft")).unwrap();
            symlink("d/two", root.join("soft")).unwrap();
            settle(root);
        });
        differs("missing", &|root| {
            fs::remove_file(root.join("single")).unwrap();
            settle_all_but(root, "single");
        });
        differs("extra entry", &|root| {
            fs::create_dir(root.join("more")).unwrap();
            settle(root);
        });
        differs("hard link", &|root| {
            fs::remove_file(root.join("linked")).unwrap();
            fs::copy(root.join("d/one"), root.join("linked")).unwrap();
            settle(root);
            let file = fs::OpenOptions::new().write(true).open(root.join("linked")).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + Duration::new(1_000_000, 123_456_789)).unwrap();
        });
        differs("is a Directory", &|root| {
            fs::remove_file(root.join("single")).unwrap();
            fs::create_dir(root.join("single")).unwrap();
            settle(root);
        });
    }

    fn settle_all_but(root: &Path, _: &str) {
        let opened = fs::OpenOptions::new().read(true).open(root).unwrap();
        opened.set_modified(SystemTime::UNIX_EPOCH + Duration::new(1_000_000, 123_456_789)).unwrap();
    }

    #[test]
    fn files_changed_since_the_backup_are_listed_as_excluded() {
        let work = tempfile::tempdir().unwrap();
        let pair = ComparedPaths { source: work.path().join("a"), restored: work.path().join("b") };
        tree(&pair.source);
        tree(&pair.restored);
        fs::remove_file(pair.restored.join("single")).unwrap();
        let found = compare(&HostFiles::new(), vec![pair.clone()], &FileProblems::default(), UnixMillis(0));
        assert_eq!(found.differences.count, 0, "{found:?}");
        assert!(found.excluded.named.iter().any(|(path, _)| path.ends_with("/single")), "{found:?}");
    }
}
