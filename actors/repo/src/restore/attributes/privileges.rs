//! The privileges of the restoring process, which decide the attributes that it can restore.
//!
//! Invariant: a setuid or setgid bit never grants the privileges of anyone but the backed-up owner.

use env::files::{self, CHATTR_FLAGS, IMMUTABLE_FLAGS, Kind};
use protocol::{
    codec::blob::Blob,
    format::tree::{EntryAttributes, Xattr},
    system::System,
};

use super::platform::RestorePlatforms;
use crate::restore::toctou_guard::UNFINISHED_XATTR;

const SETUID: u32 = 0o4000;
const SETGID: u32 = 0o2000;
const WINDOWS_TICK_NANOS: u32 = 100;

/// Counts of attributes that were not restored for lack of privileges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SkippedAttributes {
    /// Entries whose owner or group differs from the snapshot's.
    pub owners: u64,
    /// Files among those that lost a setuid or setgid bit.
    pub set_ids: u64,
    /// Extended attributes that only root may set.
    pub xattrs: u64,
    /// Entries that lost an immutable or append-only flag, which only root may set.
    pub locks: u64,
}

impl SkippedAttributes {
    pub(in crate::restore) fn merge(&mut self, other: Self) {
        self.owners += other.owners;
        self.set_ids += other.set_ids;
        self.xattrs += other.xattrs;
        self.locks += other.locks;
    }
}

/// The privileges of this process in the target.
#[derive(Debug, Clone, Copy)]
pub struct RestoreRights {
    /// Whether it has root's privileges, including setting any owner.
    pub is_root: bool,
    /// The owner and group of the files that it creates.
    pub own_ids: (u32, u32),
    /// The groups that it belongs to, and so may give to its files.
    pub groups: &'static [u32],
    /// Whether the file system stores modes, which are needed to mark unfinished files.
    pub target_stores_modes: bool,
    /// Whether the administrator has declared that nobody has swapped directories in the target.
    pub trusts_directories: bool,
    /// The systems of the snapshot and the target.
    pub platform: RestorePlatforms,
}

impl RestoreRights {
    /// Whether setting `wanted` transfers ownership to another user.
    pub fn transfers_ownership(&self, wanted: &files::Attributes) -> bool {
        self.is_root && wanted.owner.is_some_and(|(owner, _)| owner != self.own_ids.0)
    }

    /// Whether its files can have this group even without root's privileges.
    pub fn is_in_group(&self, gid: u32) -> bool {
        gid == self.own_ids.1 || self.groups.contains(&gid)
    }

    /// Returns the attributes that this process may set, and counts the others in `skipped`. The flags are those of the
    /// target's system.
    pub fn settable_attributes(
        &self,
        kind: Kind,
        attributes: &EntryAttributes,
        flags: u32,
        mut xattrs: Vec<Xattr>,
        skipped: &mut SkippedAttributes,
    ) -> files::Attributes {
        let EntryAttributes { mut mode, uid, gid, mtime, .. } = *attributes;
        // Owners mean nothing in a restore from or to Windows, so the entry goes to the restoring user.
        let (uid, gid) = if self.platform.has_owners() { (uid, gid) } else { self.own_ids };
        let known_flags =
            if self.platform.target == System::Linux { CHATTR_FLAGS | IMMUTABLE_FLAGS } else { !IMMUTABLE_FLAGS };
        // The backup may have stored the marker of an interrupted restore, which does not apply to this one.
        xattrs.retain(|xattr| xattr.name.0 != UNFINISHED_XATTR);
        let flags = if matches!(kind, Kind::File | Kind::Directory) { flags & known_flags } else { 0 };

        if self.platform.target == System::Windows {
            // A finer time would never compare as unchanged.
            let mtime = files::FileTime { nanos: mtime.nanos - mtime.nanos % WINDOWS_TICK_NANOS, ..mtime };
            let mode = kind.private_mode();
            let xattrs = Vec::new();
            return files::Attributes { kind, mode, owner: None, group: None, mtime, xattrs, flags };
        }
        if self.is_root {
            return files::Attributes { kind, mode, owner: Some((uid, gid)), group: None, mtime, xattrs, flags };
        }

        // Without root's privileges, the owner, immutable flags and some extended attributes cannot be set.
        skipped.locks += u64::from(flags & IMMUTABLE_FLAGS != 0);
        let keeps_user = uid == self.own_ids.0;
        let keeps_user_and_group = keeps_user && self.is_in_group(gid);
        skipped.owners += u64::from(!keeps_user_and_group);
        let stored_mode = mode;
        // The file gets another owner, whose privileges it must not grant.
        if kind == Kind::File && !keeps_user {
            mode &= !SETUID;
        }
        if kind == Kind::File && !keeps_user_and_group {
            mode &= !SETGID;
        }
        skipped.set_ids += u64::from(mode != stored_mode);

        let stored_xattr_count = xattrs.len();
        xattrs.retain(|xattr| self.may_set_xattr(&xattr.name));
        skipped.xattrs += (stored_xattr_count - xattrs.len()) as u64;
        let group = self.platform.has_owners().then_some(gid);
        files::Attributes { kind, mode, owner: None, group, mtime, xattrs, flags: flags & !IMMUTABLE_FLAGS }
    }

    /// Whether it may set an extended attribute of this name.
    pub fn may_set_xattr(&self, name: &Blob) -> bool {
        self.is_root || !name.0.starts_with(b"trusted.") && !name.0.starts_with(b"security.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINUX: RestorePlatforms =
        RestorePlatforms { source: System::Linux, target: System::Linux, starts_above_drives: false };
    const USER: RestoreRights = RestoreRights {
        is_root: false,
        own_ids: (1000, 100),
        groups: &[200],
        platform: LINUX,
        target_stores_modes: true,
        trusts_directories: false,
    };

    #[test]
    fn a_file_of_another_owner_does_not_come_back_setuid() {
        let mut left = SkippedAttributes::default();
        let mut mode = |kind, uid, gid| {
            let attributes = EntryAttributes { mode: 0o6755, uid, gid, ..EntryAttributes::default() };
            USER.settable_attributes(kind, &attributes, 0, Vec::new(), &mut left).mode
        };
        assert_eq!(mode(Kind::File, 1000, 100), 0o6755);
        assert_eq!(mode(Kind::File, 1000, 200), 0o6755);
        assert_eq!(mode(Kind::File, 0, 100), 0o755);
        assert_eq!(mode(Kind::File, 1000, 0), 0o4755);
        assert_eq!(mode(Kind::Directory, 0, 0), 0o6755);
        assert_eq!(left, SkippedAttributes { owners: 3, set_ids: 2, ..SkippedAttributes::default() });
    }

    #[test]
    fn merge_adds_skipped_attribute_counts() {
        let mut left = SkippedAttributes { owners: 3, set_ids: 4, xattrs: 5, locks: 6 };
        let more = SkippedAttributes { owners: 1, set_ids: 1, xattrs: 1, locks: 1 };
        left.merge(more);
        assert_eq!(left, SkippedAttributes { owners: 4, set_ids: 5, xattrs: 6, locks: 7 });
    }

    #[test]
    fn root_only_attributes_are_skipped_and_counted() {
        let names = ["security.capability", "trusted.x", "user.x", "system.posix_acl_access"];
        let xattrs = names.map(|name| Xattr { name: Blob(name.into()), value: Blob::default() }).to_vec();
        let set = |all| {
            let mut left = SkippedAttributes::default();
            let rights = RestoreRights { is_root: all, own_ids: (0, 0), ..USER };
            let set =
                rights.settable_attributes(Kind::File, &EntryAttributes::default(), 0x10, xattrs.clone(), &mut left);
            (set.xattrs.len(), left.xattrs, set.flags, left.locks)
        };
        assert_eq!((set(true), set(false)), ((4, 0, 0x10, 0), (2, 2, 0, 1)));
    }
}
