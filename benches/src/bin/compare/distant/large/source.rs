//! The files of the large machine, and their daily edits. A file's path follows from its number, so no edit needs a walk.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use protocol::limits::INLINE_BYTES_MAX;

use crate::corpus::Draws;

const FILES: f64 = 1_000_000.0;
const DIRECTORIES: f64 = 150_000.0;
const SUBDIRECTORIES: usize = 8;
/// One file in so many lies in a single large directory, as mail does.
const MAIL_EVERY: usize = 50;
/// The percentage of files that are long enough to have a chunk.
const CHUNKED_PERCENT: usize = 40;
const FILE_BYTES_MAX: usize = 4000;
/// An edit writes one file for so many.
const EDIT_EVERY: usize = 500;
/// Of the files that an edit writes, one in so many is new.
const NEW_EVERY: usize = 10;

const IMAGE_BYTES: f64 = 20e9;
const RUN_BYTES: usize = 4_000_000;
/// The runs of the image, which repeat in this order.
const RUNS: [Run; 10] =
    [Run::Noise, Run::Hole, Run::Hole, Run::Text, Run::Noise, Run::Zeros, Run::Hole, Run::Hole, Run::Hole, Run::Hole];
/// Each block of text begins with a random number, so that no two chunks are equal.
const BLOCK_BYTES: usize = 4096;
/// An edit of the image makes one write for so many runs.
const WRITE_EVERY: usize = 10;
const WRITE_BYTES: usize = 64 << 10;

#[derive(Clone, Copy)]
enum Run {
    Noise,
    Text,
    Zeros,
    Hole,
}

pub struct Source {
    root: PathBuf,
    files: usize,
    directories: usize,
    runs: usize,
    /// The text from which the files and the image's text are cut.
    text: Vec<u8>,
    draws: Draws,
}

impl Source {
    /// Writes the tree and the image into `root`, which does not exist yet.
    pub fn create(root: &Path, scale: f64) -> io::Result<Self> {
        let mut source = Self::create_tree(root, scale)?;
        source.write_image()?;
        Ok(source)
    }

    /// Like `create`, without the image.
    pub fn create_tree(root: &Path, scale: f64) -> io::Result<Self> {
        let mut source = Self {
            root: root.to_owned(),
            files: (FILES * scale).round() as usize,
            directories: (DIRECTORIES * scale).round() as usize,
            runs: (IMAGE_BYTES * scale / RUN_BYTES as f64).round() as usize,
            text: benches::text(RUN_BYTES),
            draws: Draws::new(1, "large"),
        };
        fs::create_dir_all(root.join("mail"))?;
        for number in 0..source.directories {
            fs::create_dir(source.directory(number))?;
        }
        for number in 0..source.files {
            let path = source.file(number);
            source.write_file(&path)?;
        }
        Ok(source)
    }

    /// Rewrites files all over the tree, and adds a few.
    pub fn edit_tree(&mut self) -> io::Result<()> {
        for count in 1..=self.files.div_ceil(EDIT_EVERY) {
            let number = self.draws.below(self.files);
            let mut path = self.file(number);
            if count.is_multiple_of(NEW_EVERY) {
                path.set_extension("new");
            }
            self.write_file(&path)?;
        }
        Ok(())
    }

    /// Overwrites blocks all over the image.
    pub fn edit_image(&mut self) -> io::Result<()> {
        let image = File::options().write(true).open(self.image())?;
        for _ in 0..self.runs.div_ceil(WRITE_EVERY) {
            let offset = self.draws.below(self.runs * RUN_BYTES / WRITE_BYTES) * WRITE_BYTES;
            image.write_all_at(&self.draws.noise(WRITE_BYTES), offset as u64)?;
        }
        image.sync_all()
    }

    fn directory(&self, number: usize) -> PathBuf {
        match number.checked_sub(1) {
            None => self.root.join("tree"),
            Some(previous) => self.directory(previous / SUBDIRECTORIES).join(format!("d{number:06}")),
        }
    }

    fn file(&self, number: usize) -> PathBuf {
        let directory = if number.is_multiple_of(MAIL_EVERY) {
            self.root.join("mail")
        } else {
            self.directory(number * self.directories / self.files)
        };
        directory.join(format!("f{number:07}.txt"))
    }

    fn image(&self) -> PathBuf {
        self.root.join("disk.raw")
    }

    /// Files are text, because many new files of random bytes look like ransomware, and stop retention.
    fn write_file(&mut self, path: &Path) -> io::Result<()> {
        let mut content = format!("{:016x}\n", self.draws.number()).into_bytes();
        let len = if self.draws.below(100) < CHUNKED_PERCENT {
            self.draws.between(INLINE_BYTES_MAX, FILE_BYTES_MAX)
        } else {
            self.draws.below(INLINE_BYTES_MAX - content.len())
        };
        let start = self.draws.below(self.text.len() - len);
        content.extend_from_slice(&self.text[start..start + len]);
        fs::write(path, content)
    }

    fn write_image(&mut self) -> io::Result<()> {
        let image = File::create_new(self.image())?;
        image.set_len((self.runs * RUN_BYTES) as u64)?;
        let mut content = vec![0; RUN_BYTES];
        for (number, run) in RUNS.into_iter().cycle().take(self.runs).enumerate() {
            match run {
                Run::Hole => continue,
                Run::Zeros => content.fill(0),
                Run::Noise => self.draws.fill(&mut content),
                Run::Text => {
                    content.copy_from_slice(&self.text);
                    for block in content.chunks_exact_mut(BLOCK_BYTES) {
                        block[..8].copy_from_slice(&self.draws.number().to_le_bytes());
                    }
                }
            }
            image.write_all_at(&content, (number * RUN_BYTES) as u64)?;
        }
        // A backup would otherwise wait for these writes.
        image.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree;

    #[test]
    fn large_source_has_its_files_and_each_edit_changes_it() {
        let work = tempfile::tempdir().unwrap();
        let [original, edited] = ["original", "edited"].map(|name| work.path().join(name));
        Source::create(&original, 0.0002).unwrap();
        let mut source = Source::create(&edited, 0.0002).unwrap();
        assert_eq!(tree::files(&original).unwrap().len(), 201);
        assert_eq!(tree::difference(&original, &edited).unwrap(), None);

        source.edit_tree().unwrap();
        assert!(tree::difference(&original, &edited).unwrap().unwrap().contains(".txt has other bytes"));
        source.edit_image().unwrap();
        assert_eq!(tree::difference(&original, &edited).unwrap().unwrap(), "disk.raw has other bytes");
    }
}
