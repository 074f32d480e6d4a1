//! The notice of backups that a copy has returned and that the cluster does not list, as after a rebuild from an older disk.

use protocol::{replicated::ReturnedBackups, time::UnixMillis};

/// The likeliest reason for such backups.
pub const CAUSE: &str = "The cluster was probably rebuilt from an older copy.";
/// The step that saves their files.
pub const ADVICE: &str = "Restore what you need with `nuthatch restore ID DEST --kit-file FILE --from-storage LOCATION` \
    before you let a prune give them up. LOCATION is the copy's mount point or address.";

/// Whether some of these backups may be of a machine, which has made no snapshot since they have returned.
pub fn may_be_newest_of(backups: &ReturnedBackups, machine: &str, newest_snapshot: Option<UnixMillis>) -> bool {
    let has_unnamed = backups.count > backups.newest.len() as u64;
    let is_named = backups.newest.iter().any(|(name, _)| name == machine);
    (is_named || has_unnamed) && newest_snapshot < Some(backups.at)
}

/// Whether `latest` warns of these backups when it finds an older snapshot of a machine. The ledger does not learn when
/// their files have been fetched, so that ends after a month.
pub fn is_warned_of(backups: &ReturnedBackups, machine: &str, now: UnixMillis) -> bool {
    may_be_newest_of(backups, machine, None) && now < backups.at.plus_secs(30 * 86_400)
}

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

#[cfg(test)]
mod tests {
    use protocol::ids::SnapshotId;

    use super::*;

    #[test]
    fn returned_backups_concern_a_machine_until_it_backs_up_again() {
        let mut backups =
            ReturnedBackups { at: UnixMillis(10), count: 1, newest: vec![("desk".into(), SnapshotId([1; 32]))] };
        assert!(may_be_newest_of(&backups, "desk", None) && may_be_newest_of(&backups, "desk", Some(UnixMillis(9))));
        assert!(!may_be_newest_of(&backups, "desk", Some(UnixMillis(11))));
        assert!(!may_be_newest_of(&backups, "laptop", None));
        backups.count = 2;
        assert!(may_be_newest_of(&backups, "laptop", None), "the unnamed one may be the laptop's");
    }
}
