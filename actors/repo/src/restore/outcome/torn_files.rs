//! Finds the files of a restore that were stored although they changed while the backup read them.

use protocol::path::{Path, PathBuf};

use crate::{
    problems::PathProblem,
    restore::plan::select::{RestoreSelector, SelectionVerdict},
};

/// The paths of the files that changed while the backup read them, and that a restore from `start` selects.
pub fn selected_paths(problems: &[PathProblem], start: Option<&Path>, selector: &RestoreSelector) -> Vec<PathBuf> {
    let start = start.unwrap_or(Path::new("/")).to_string_lossy();
    let torn = problems.iter().filter(|problem| problem.is_torn()).map(|problem| PathBuf::from(&problem.path));
    let is_selected = |path: &PathBuf| match path.strip_prefix(&*start) {
        Ok(below) => is_file_selected(below, selector),
        // The restore may start inside a torn directory.
        Err(_) => Path::new(&*start).starts_with(path),
    };
    torn.filter(is_selected).collect()
}

/// Whether the restore selects a file, given its path below the start.
pub fn is_file_selected(file: &Path, selector: &RestoreSelector) -> bool {
    let mut path = PathBuf::new();
    let mut is_included = false;
    for name in file {
        path.push(name);
        let is_dir = path != file;
        match selector.evaluate(&path, is_dir, is_included) {
            (SelectionVerdict::Excluded, _) => return false,
            (_, by_pattern) => is_included = by_pattern,
        }
    }
    true
}
