//! The notice of backups that a copy has returned and that the cluster does not list, as after a rebuild from an older disk.

use protocol::replicated::ReturnedBackups;

/// The likeliest reason for such backups.
pub const CAUSE: &str = "The cluster was probably rebuilt from an older copy.";
/// The step that saves their files.
pub const ADVICE: &str = "Restore what you need with `nuthatch restore ID DEST --kit-file FILE --from-storage LOCATION` \
    before the next prune, which may delete their data.";

/// One sentence that names the backups.
pub fn text(copy: &str, backups: &ReturnedBackups) -> String {
    let mut named: Vec<String> =
        backups.newest.iter().map(|(machine, id)| format!("{} of {machine:?}", id.short())).collect();
    if backups.count > named.len() as u64 {
        named.push("and more".into());
    }
    let noun = if backups.count == 1 { "backup" } else { "backups" };
    format!(
        "The copy {copy:?} has returned {} {noun} that the cluster does not list: {}.",
        backups.count,
        named.join(", ")
    )
}
