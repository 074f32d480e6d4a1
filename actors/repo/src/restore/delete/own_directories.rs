//! Recognizes Nuthatch's own directories by their contents, so that no restore deletes keys or backups. They may belong
//! to another node than this one, so their paths are not known. A false match only keeps files. Everything here blocks.

use env::{
    Files, client_files,
    files::{Directory, Kind, Name, Names},
};
use protocol::{format::marker, limits, names::MARKER, path::Path};

use crate::{error::RepoError, paths};

/// Recognizes a directory with Nuthatch's own keys or backups by its contents, and returns the reason why nothing in it
/// may be deleted. Its sorted `names`, if known, save system calls.
pub fn reason_to_spare(directory: &dyn Directory, names: Option<&Names>) -> Option<&'static str> {
    let has_entry = |name: &str, kind: Kind| {
        names.is_none_or(|names| names.contains(name.as_ref()))
            && Name::new(name).and_then(|name| directory.stat(name)).is_ok_and(|metadata| metadata.kind == kind)
    };
    let has_files = |key: &str, companions: &[&str]| {
        has_entry(key, Kind::File) && companions.iter().any(|name| has_entry(name, Kind::File))
    };
    let is_marker = |name: &str| {
        let mut bytes = vec![0; limits::MARKER_BYTES_MAX];
        let read = Name::new(name).and_then(|name| directory.file(name)?.read(&mut bytes));
        read.is_ok_and(|len| marker::decode(&bytes[..len]).is_ok())
    };
    // The built-in storage appends `=` to the name of each object.
    let markers = [MARKER.to_owned(), format!("{MARKER}=")];

    if has_entry("buckets", Kind::Directory) && has_entry("drafts", Kind::Directory)
        || has_entry("storage-id", Kind::File)
    {
        Some("it belongs to a built-in storage")
    } else if markers.iter().any(|name| has_entry(name, Kind::File) && is_marker(name)) {
        Some("it belongs to a Nuthatch repository")
    } else if has_files(client_files::KEYS, &client_files::COMPANIONS)
        || has_files("identity", &["adoption-code", "cluster", "records"])
    {
        Some("it belongs to a Nuthatch data directory")
    } else if has_files("cluster.json", &["admin.json", "root.json"]) {
        Some("it holds the keys of a Nuthatch admin")
    } else {
        None
    }
}

/// Refuses `--delete` in a target that is at or below a directory with Nuthatch's own keys or backups.
pub fn refuse_own_directory(files: &dyn Files, target: &Path) -> Result<(), RepoError> {
    // Only parents are resolved, so a dummy name makes the target one of them.
    let resolved = paths::resolve_parents(files, &target.join("_"));
    match resolved.ancestors().skip(1).find_map(|path| reason_to_spare(&*files.directory(path).ok()?, None)) {
        Some(reason) => Err(RepoError::invalid(format!(
            "--delete cannot be used in {}: {reason}. Nothing was changed",
            target.display()
        ))),
        None => Ok(()),
    }
}
