//! Checks that a restore reproduces a tree.
#![expect(clippy::disallowed_methods, reason = "the checks must not rely on the file layer that they test")]

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Seek as _, SeekFrom, Write as _},
    path::Path,
    time::Duration,
};

use env::files::Name;
use protocol::{format::manifest::BackupStats, path::from_host};

use super::{CheckError, CheckResult, ScratchRepository, ensure, system};

/// A backup reads a file again if it was changed less than two seconds before the previous backup.
pub(super) const SETTLE_TIME: Duration = Duration::from_millis(2500);

/// The number of backups, a second apart, in which a file must be found unchanged.
const UNCHANGED_ATTEMPTS: u32 = 10;

/// Repeats `back_up` until it finds a file unchanged. A file is rightly read again if a virus scanner had it open.
pub(super) fn expect_unchanged(
    repository: &mut ScratchRepository,
    back_up: impl Fn(&mut ScratchRepository) -> CheckResult<BackupStats>,
    failure: &str,
) -> CheckResult {
    for _ in 0..UNCHANGED_ATTEMPTS {
        if back_up(repository)?.files_unchanged > 0 {
            return Ok(());
        }
        repository.sleep(Duration::from_secs(1));
    }
    Err(CheckError::Failed(failure.into()))
}

/// Backs up the source, restores it and compares.
pub(super) fn round_trip(repository: &mut ScratchRepository) -> CheckResult {
    repository.back_up()?;
    repository.restore()?;
    compare(&repository.source, &repository.target)
}

/// Compares two trees, without following links.
pub(super) fn compare(original: &Path, restored: &Path) -> CheckResult {
    let same = |property: &str, is_same| {
        let name = original.file_name().unwrap_or_default();
        ensure(is_same, &format!("the restored {name:?} differs in its {property}"))
    };
    let before = fs::symlink_metadata(original)?;
    let after = fs::symlink_metadata(restored)?;
    same("type", before.file_type() == after.file_type())?;
    if before.is_symlink() {
        return same("link target", fs::read_link(original)? == fs::read_link(restored)?);
    }
    if before.is_dir() {
        let list = |path| fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<BTreeSet<_>>>();
        let names = list(original)?;
        same("entries", names == list(restored)?)?;
        for name in &names {
            compare(&original.join(name), &restored.join(name))?;
        }
    } else {
        same("content", fs::read(original)? == fs::read(restored)?)?;
        same("modification time", before.modified()? == after.modified()?)?;
    }
    same("attributes", system::attributes(original)? == system::attributes(restored)?)
}

/// Covers an empty directory, an empty file, and a file of several chunks with holes.
pub(super) fn contents(repository: &mut ScratchRepository) -> CheckResult {
    let mut data = vec![0; 2 << 20];
    repository.env.rng.fill(&mut data);
    let create = |source: &Path| {
        fs::create_dir(source.join("directory"))?;
        fs::write(source.join("empty"), "")?;
        let mut sparse = File::create(source.join("sparse"))?;
        #[cfg(windows)]
        system::allow_holes(&source.join("sparse"));
        sparse.write_all(&data)?;
        sparse.seek(SeekFrom::Start(4 << 20))?;
        sparse.write_all(b"between two holes")?;
        sparse.set_len(6 << 20)
    };
    create(&repository.source).map_err(CheckError::setup)?;
    round_trip(repository)
}

/// Covers both Unicode normal forms, the names that Windows reserves, and a path beyond its 260 characters.
pub(super) fn names(repository: &mut ScratchRepository) -> CheckResult {
    let deep = repository.source.join("a".repeat(140)).join("b".repeat(140));
    fs::create_dir_all(&deep).map_err(CheckError::setup)?;
    for name in ["caf\u{e9}", "nai\u{308}ve", "\u{1f426}", "Mixed Case", "CON", "dot.", "space "] {
        fs::write(deep.join(name), name).map_err(CheckError::setup)?;
    }
    round_trip(repository)
}

pub(super) fn attributes(repository: &mut ScratchRepository) -> CheckResult {
    let file = repository.source.join("file");
    fs::write(&file, "content").and_then(|()| system::add_attributes(&file)).map_err(CheckError::setup)?;
    round_trip(repository)?;
    // The standard library cannot remove read-only files on older versions of Windows.
    for directory in [&repository.source, &repository.target] {
        repository.env.files.directory(&from_host(directory))?.remove(Name::new("file")?)?;
    }
    Ok(())
}

pub(super) fn hard_links(repository: &mut ScratchRepository) -> CheckResult {
    let first = repository.source.join("first");
    let second = repository.source.join("second");
    fs::write(&first, "old").and_then(|()| fs::hard_link(&first, second)).map_err(CheckError::setup)?;
    round_trip(repository)?;
    fs::write(repository.target.join("first"), "new")?;
    ensure(fs::read(repository.target.join("second"))? == b"new", "a hard link was restored as a copy")
}

pub(super) fn symbolic_links(repository: &mut ScratchRepository) -> CheckResult {
    let create = |source: &Path| {
        system::symlink_file(Path::new("missing").join("file"), source.join("dangling"))?;
        system::symlink_dir("..", source.join("parent"))?;
        // Wine reports success without creating anything.
        fs::read_link(source.join("parent"))
    };
    create(&repository.source).map_err(CheckError::setup)?;
    round_trip(repository)
}

/// An unchanged file must not be read, and a changed one must be, even if it keeps its length and modification time.
pub(super) fn changes(repository: &mut ScratchRepository) -> CheckResult {
    let path = repository.source.join("file");
    fs::write(&path, "old").map_err(CheckError::setup)?;
    repository.sleep(SETTLE_TIME);
    repository.back_up()?;
    expect_unchanged(repository, ScratchRepository::back_up, "an unchanged file was read again")?;
    let modified = fs::metadata(&path)?.modified()?;
    fs::write(&path, "new")?;
    File::options().write(true).open(&path)?.set_modified(modified)?;
    round_trip(repository)
}

/// A restore must replace a read-only file.
pub(super) fn overwrite(repository: &mut ScratchRepository) -> CheckResult {
    fs::write(repository.source.join("file"), "original").map_err(CheckError::setup)?;
    round_trip(repository)?;
    let restored = repository.target.join("file");
    fs::write(&restored, "damaged")?;
    let mut permissions = fs::metadata(&restored)?.permissions();
    permissions.set_readonly(true);
    fs::set_permissions(&restored, permissions)?;
    round_trip(repository)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comparison_names_the_property_that_differs() {
        let difference = |damage: fn(&Path) -> io::Result<()>| {
            let trees = [(); 2].map(|()| tempfile::tempdir().unwrap());
            for tree in &trees {
                File::create(tree.path().join("file")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
            }
            damage(&trees[1].path().join("file")).unwrap();
            match compare(trees[0].path(), trees[1].path()) {
                Err(CheckError::Failed(reason)) => reason,
                _ => String::new(),
            }
        };
        assert_eq!(difference(|_| Ok(())), "");
        assert!(difference(|file| fs::remove_file(file)).ends_with("entries"));
        assert!(difference(|file| fs::write(file, "x")).ends_with("content"));
        assert!(difference(|file| fs::write(file, "")).ends_with("modification time"));
        assert!(difference(system::share).ends_with("attributes"));
        assert!(difference(|file| fs::remove_file(file).and_then(|()| fs::create_dir(file))).ends_with("type"));
    }
}
