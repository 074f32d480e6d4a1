//! Tests of the manual: its commands parse, its transcripts run, its links resolve, and its reference is current.

pub mod advice;
mod at_a_terminal;
mod attacks;
mod company;
pub mod erasing;
mod jobs;
mod links;
mod migrating;
mod policy_reference;
mod recipes;
mod reference;
mod terminal;
pub mod transcripts;
mod vault;

use std::path::{Path, PathBuf};

/// The root directory of the repository.
fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}

fn markdown_files() -> Vec<PathBuf> {
    files("md")
}

/// Every file with this extension in the repository, without Git's directory and build output.
fn files(extension: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    let mut directories = vec![root().to_path_buf()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let path = entry.path();
            if !entry.file_type().unwrap().is_dir() {
                if path.extension().is_some_and(|found| found == extension) {
                    files.push(path);
                }
            } else if !path.ends_with(".git") && !path.ends_with("target") && !path.join("CACHEDIR.TAG").exists() {
                directories.push(path);
            }
        }
    }
    files.sort();
    files
}
