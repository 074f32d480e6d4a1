//! The words for what a snapshot has added, which `snapshot show` and the Restore pages share.

use repo::Addition;

/// Says where the patterns of the additions can be used.
pub const EXCLUSION_ADVICE: &str = "To leave a path out of future backups, add its pattern to the policy's `exclude` \
     field, or pass it to `--exclude`. That also leaves out the older data at that path.";

/// What happened at the path.
pub fn change(addition: &Addition) -> &'static str {
    match (addition.is_new, addition.is_directory) {
        (true, true) => "new directory",
        (true, false) => "new file",
        (false, true) => "many small changes",
        (false, false) => "changed file",
    }
}
