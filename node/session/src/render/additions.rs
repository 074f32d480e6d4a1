//! The words for what a snapshot has added, which `snapshot show` and the Restore pages share.

use repo::AddedPath;

/// Says where the patterns of the additions can be used.
pub const EXCLUSION_ADVICE: &str = "To leave a path out of future backups, pass its pattern to `--exclude`, or as an \
     admin run `nuthatch policy set client:NAME 'exclude+=PATTERN'` with this machine's name. The += keeps the other \
     exclusions. Later backups also lack the older data at that path. The snapshot before a large exclusion in a \
     policy stays for 30 days.";

/// The kind of change at the path.
pub fn change(addition: &AddedPath) -> &'static str {
    match (addition.is_new, addition.is_directory) {
        (true, true) => "new directory",
        (true, false) => "new file",
        (false, true) => "many small changes",
        (false, false) => "changed file",
    }
}
