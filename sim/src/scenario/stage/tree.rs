//! The files that clients back up.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use anyhow::{Context, ensure};
use env::{
    Files,
    files::{Attributes, Directory, FileTime, Kind, Name, Xattr},
};
use protocol::{codec::blob::Blob, limits};

use crate::{
    env::files::{Entry, SimFiles},
    kernel::rng::Stream,
};

/// The directory that clients back up.
pub const SOURCE: &str = "/data";
/// The directory into which they restore.
pub const TARGET: &str = "/restored";

/// The entries of a file tree, by relative path.
pub type Tree = BTreeMap<PathBuf, Entry>;

/// A file name that must not appear in any object's name or bytes.
pub const MARKED_NAME: &str = "the-marked-file";
/// File content that must not appear there either. It is long enough to stay visible if it were only compressed.
pub const MARKED_CONTENT: &str = "content-that-nobody-else-may-read-0123456789";

/// A sparse file, like a virtual machine's disk image.
pub const IMAGE: &str = "image";
const IMAGE_BYTES: usize = 300 << 10;
const HOLE_BYTES: usize = 128 << 10;
/// A file on some machines that changes slightly in each round. It is large enough for its chunk list to be cached.
const DATABASE: &str = "database";
const DATABASE_BYTES: u64 = 9 << 19;
const DATABASE_PPM: u32 = 70_000;

const DIRECTORIES: u64 = 6;
const FILES_PER_DIRECTORY: u64 = 12;

/// Creates a tree with empty, small and large files, symbolic and hard links, and unusual names and modes.
pub fn plant(files: &SimFiles, stream: &mut Stream) -> anyhow::Result<()> {
    let root = Path::new(SOURCE);
    files.create_dir_all(root)?;
    for directory in 0..DIRECTORIES {
        let directory = root.join(format!("d{directory}"));
        files.create_dir_all(&directory)?;
        for file in 0..FILES_PER_DIRECTORY {
            let len = match stream.below(20) {
                0 | 1 => 0,
                2 => 200_000 + stream.below(700_000),
                _ => stream.below(20_000),
            };
            files.write(directory.join(format!("f{file}")), &bytes(stream, len))?;
        }
    }
    files.create_dir_all(root.join("empty"))?;
    files.write(root.join(MARKED_NAME), MARKED_CONTENT.as_bytes())?;
    files.write(root.join("marked chunk"), &page(MARKED_CONTENT))?;
    let top = files.directory(root)?;
    let d0 = files.directory(&root.join("d0"))?;
    top.symlink(Name::new("link")?, "d0/f1".as_ref())?;
    let d1 = top.directory(Name::new("d1")?)?;
    let f2 = d0.open_handle(Name::new("f2")?)?;
    d1.hard_link(Name::new("other name of f2")?, &*f2)?;
    top.hard_link(Name::new("third name of f2")?, &*f2)?;
    files.write(root.join(IMAGE), &image(stream, false))?;
    if stream.chance(DATABASE_PPM) {
        files.write(root.join(DATABASE), &bytes(stream, DATABASE_BYTES))?;
    }
    let attributes = Attributes {
        kind: Kind::File,
        mode: 0o4750,
        owner: Some((1000, 100)),
        group: None,
        mtime: FileTime { secs: 981_173_106, nanos: 123_456_789 },
        xattrs: vec![Xattr { name: Blob(b"user.label".to_vec()), value: Blob(b"kept".to_vec()) }],
        flags: 0,
    };
    Ok(d0.open_handle(Name::new("f3")?)?.set_attributes(&attributes)?)
}

/// Calls `plant` unless the source directory exists.
pub fn plant_if_none(files: &SimFiles, stream: &mut Stream) -> anyhow::Result<()> {
    if files.directory(Path::new(SOURCE)).is_ok() { Ok(()) } else { plant(files, stream) }
}

/// Generates the content of `IMAGE`. The later version has its hole at the other end.
pub fn image(stream: &mut Stream, is_later: bool) -> Vec<u8> {
    let mut image: Vec<u8> = (0..IMAGE_BYTES).map(|_| stream.number() as u8 | 1).collect();
    let hole = if is_later { 0..HOLE_BYTES } else { IMAGE_BYTES - HOLE_BYTES..IMAGE_BYTES };
    image[hole].fill(0);
    image
}

/// Creates a tree with one small file, for scenarios in which the data does not matter.
pub fn plant_little(files: &SimFiles, content: &str) -> anyhow::Result<()> {
    let root = Path::new(SOURCE);
    files.create_dir_all(root)?;
    Ok(files.write(root.join("note"), &page(content))?)
}

/// Repeats `text` until it is stored as a chunk. Shorter files are inlined in their directory, and not deduplicated.
pub fn page(text: &str) -> Vec<u8> {
    text.repeat(1 + limits::INLINE_BYTES_MAX / text.len()).into_bytes()
}

/// Applies one day's edits: removes a file, and adds a small and a large one.
pub fn edit(files: &dyn Files, day: usize, salt: &[u8; 32]) -> std::io::Result<()> {
    let root = Path::new(SOURCE);
    files.directory(&root.join("d2"))?.remove(Name::new(&format!("f{day}"))?)?;
    let directory = files.directory(&root.join("d3"))?;
    let large: Vec<u8> = salt.iter().cycle().zip(0_u64..400_000).map(|(byte, at)| byte ^ (at >> 7) as u8).collect();
    for (name, content) in [("small", salt.as_slice()), ("large", &large)] {
        let mtime = FileTime { secs: 1_700_000_000 + day as i64, nanos: 7 };
        make(&*directory, &format!("{name}{day}"), content, mtime)?;
    }
    Ok(())
}

/// Makes a file, as any process on the machine would.
pub fn make(directory: &dyn Directory, name: &str, content: &[u8], mtime: FileTime) -> std::io::Result<()> {
    let mut file = directory.create_file(Name::new(name)?)?;
    file.write_at(0, content)?;
    let attributes =
        Attributes { kind: Kind::File, mode: 0o644, owner: None, group: None, mtime, xattrs: Vec::new(), flags: 0 };
    file.finish(content.len() as u64, &attributes)
}

/// Generates either compressible text or random bytes, with equal probability.
fn bytes(stream: &mut Stream, len: u64) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(len as usize + 8);
    let text = stream.chance(500_000);
    while (bytes.len() as u64) < len {
        let word = stream.number();
        if text {
            bytes.extend_from_slice(format!("word{} ", word % 97).as_bytes());
        } else {
            bytes.extend_from_slice(&word.to_le_bytes());
        }
    }
    bytes.truncate(len as usize);
    bytes
}

/// Adds a file for this backup round, and changes `DATABASE` if it exists.
pub fn add(files: &dyn Files, round: u64) -> std::io::Result<()> {
    let mtime = FileTime { secs: 1_700_000_000, nanos: 7 };
    let directory = files.directory(Path::new(SOURCE))?;
    make(&*directory, &format!("round{round}"), &page(&format!("round {round}")), mtime)?;
    match touch_up(&*directory, DATABASE, round) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        touched => touched,
    }
}

/// Changes a few bytes somewhere in a file.
pub fn touch_up(directory: &dyn Directory, name: &str, round: u64) -> std::io::Result<()> {
    let mut file = directory.file(Name::new(name)?)?;
    let text = format!("changed in round {round}");
    let mut content = vec![0; file.metadata()?.len as usize];
    let mut read = 0;
    while let len @ 1.. = file.read(&mut content[read..])? {
        read += len;
    }
    let at = (round as usize).wrapping_mul(0x9E37_79B9) % (content.len() - text.len());
    content[at..at + text.len()].copy_from_slice(text.as_bytes());
    let mtime = FileTime { secs: 1_700_000_001 + round.cast_signed(), nanos: 7 };
    make(directory, "draft", &content, mtime)?;
    directory.rename(Name::new("draft")?, Name::new(name)?)
}

/// Fails with the first difference between the source tree and the restored tree.
pub fn compare(before: &Tree, after: &Tree) -> anyhow::Result<()> {
    let summarize =
        |entry: &Entry| (entry.metadata.mode, entry.metadata.mtime, entry.metadata.links, entry.content.len());
    for (path, entry) in before {
        let restored = after.get(path).with_context(|| format!("{} was not restored", path.display()))?;
        let same = entry.content == restored.content && summarize(entry) == summarize(restored);
        let entry = summarize(entry);
        let restored = summarize(restored);
        ensure!(same, "{} is not what was backed up: {entry:?} became {restored:?}", path.display());
    }
    let extra = after.keys().find(|path| !before.contains_key(*path));
    ensure!(extra.is_none(), "{extra:?} was restored but never there");
    Ok(())
}

/// Compares a machine's current source tree with its restore under `TARGET`.
pub fn compare_restored(files: &SimFiles) -> anyhow::Result<()> {
    compare(&files.entries(SOURCE)?, &files.entries(format!("{TARGET}{SOURCE}"))?)
}
