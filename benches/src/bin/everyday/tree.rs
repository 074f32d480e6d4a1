//! A generated directory tree whose files can be changed by number.

use std::{
    fs,
    path::{Path, PathBuf},
};

use benches::error::BenchError;

/// The number of files in each directory.
pub const FILES_PER_DIRECTORY: u64 = 100;
/// The number of those directories that share a parent.
const DIRECTORIES_PER_PARENT: u64 = 100;

/// Files named `ROOT/dNNN/dNN/file-N.dat`, with content that neither compresses nor deduplicates.
pub struct Tree {
    root: PathBuf,
    file_bytes: usize,
}

impl Tree {
    /// Writes `files` files of `file_bytes` each.
    pub fn generate(root: &Path, files: u64, file_bytes: usize) -> Result<Self, BenchError> {
        let tree = Self { root: root.to_owned(), file_bytes };
        for file in 0..files {
            if file.is_multiple_of(FILES_PER_DIRECTORY) {
                let directory = tree.directory(file);
                fs::create_dir_all(&directory).map_err(|error| BenchError::about("create", &directory, &error))?;
            }
            tree.write(file, 0)?;
        }
        Ok(tree)
    }

    /// The directory of a file.
    pub fn directory(&self, file: u64) -> PathBuf {
        let number = file / FILES_PER_DIRECTORY;
        self.root.join(format!("d{:03}/d{:02}", number / DIRECTORIES_PER_PARENT, number % DIRECTORIES_PER_PARENT))
    }

    /// Gives a file the content of one of its versions.
    pub fn write(&self, file: u64, version: u64) -> Result<(), BenchError> {
        let mut content = vec![0; self.file_bytes];
        blake3::Hasher::new()
            .update(&file.to_le_bytes())
            .update(&version.to_le_bytes())
            .finalize_xof()
            .fill(&mut content);
        let path = self.directory(file).join(format!("file-{file}.dat"));
        fs::write(&path, content).map_err(|error| BenchError::about("write", &path, &error))
    }
}
