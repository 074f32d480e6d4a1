//! The privileges of the restoring process, which decide the attributes that it can restore.
//!
//! Invariant: a setuid or setgid bit never grants the privileges of anyone but the backed-up owner.

use env::files::{self, FLAGS, Kind, LOCKS};
use protocol::{
    codec::blob::Blob,
    format::tree::{Attributes, Xattr},
    system::System,
};

use super::platform::Platform;
use crate::restore::toctou_guard::BEGUN_AT;

const SETUID: u32 = 0o4000;
const SETGID: u32 = 0o2000;
const WINDOWS_TICK_NANOS: u32 = 100;

/// Counts of attributes that were not restored for lack of privileges.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Left {
    /// Entries whose owner or group differs from the snapshot's.
    pub owners: u64,
    /// Files among those that lost a setuid or setgid bit.
    pub set_ids: u64,
    /// Extended attributes that only root may set.
    pub xattrs: u64,
    /// Entries that lost an immutable or append-only flag, which only root may set.
    pub locks: u64,
}

impl Left {
    pub(in crate::restore) fn merge(&mut self, other: Self) {
        self.owners += other.owners;
        self.set_ids += other.set_ids;
        self.xattrs += other.xattrs;
        self.locks += other.locks;
    }
}

/// The privileges of this process in the target.
#[derive(Debug, Clone, Copy)]
pub struct Rights {
    /// Whether it has root's privileges, including setting any owner.
    pub all: bool,
    /// The owner and group of the files that it creates.
    pub own: (u32, u32),
    /// The groups that it belongs to, and so may give to its files.
    pub groups: &'static [u32],
    /// Whether the file system stores modes, which are needed to mark unfinished files.
    pub modes: bool,
    /// Whether the administrator has declared that nobody has swapped directories in the target.
    pub trusts_directories: bool,
    /// The systems of the snapshot and the target.
    pub platform: Platform,
}

impl Rights {
    /// Whether setting `wanted` transfers ownership to another user.
    pub fn gives_away(&self, wanted: &files::Attributes) -> bool {
        self.all && wanted.owner.is_some_and(|(owner, _)| owner != self.own.0)
    }

    /// Whether its files can have this group even without root's privileges.
    pub fn is_member(&self, gid: u32) -> bool {
        gid == self.own.1 || self.groups.contains(&gid)
    }

    /// Returns the attributes that this process may set, and counts the others in `skipped`. The flags are those of the
    /// target's system.
    pub fn attributes(
        &self,
        kind: Kind,
        attributes: &Attributes,
        flags: u32,
        mut xattrs: Vec<Xattr>,
        skipped: &mut Left,
    ) -> files::Attributes {
        let Attributes { mut mode, uid, gid, mtime, .. } = *attributes;
        let (uid, gid) = if self.platform.has_owners() { (uid, gid) } else { self.own };
        let known_flags = if self.platform.target == System::Linux { FLAGS | LOCKS } else { !LOCKS };
        // The backup may have stored the marker of an interrupted restore, which does not apply to this one.
        xattrs.retain(|xattr| xattr.name.0 != BEGUN_AT);
        let flags = if matches!(kind, Kind::File | Kind::Directory) { flags & known_flags } else { 0 };

        if self.platform.target == System::Windows {
            // A finer time would never compare as unchanged.
            let mtime = files::FileTime { nanos: mtime.nanos - mtime.nanos % WINDOWS_TICK_NANOS, ..mtime };
            let mode = kind.private_mode();
            let xattrs = Vec::new();
            return files::Attributes { kind, mode, owner: None, group: None, mtime, xattrs, flags };
        }
        if self.all {
            return files::Attributes { kind, mode, owner: Some((uid, gid)), group: None, mtime, xattrs, flags };
        }

        // Without root's privileges, the owner, the locks and some extended attributes cannot be set.
        skipped.locks += u64::from(flags & LOCKS != 0);
        let keeps_user = uid == self.own.0;
        let keeps_user_and_group = keeps_user && self.is_member(gid);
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
        xattrs.retain(|xattr| self.may_set(&xattr.name));
        skipped.xattrs += (stored_xattr_count - xattrs.len()) as u64;
        let group = self.platform.has_owners().then_some(gid);
        files::Attributes { kind, mode, owner: None, group, mtime, xattrs, flags: flags & !LOCKS }
    }

    /// Whether it may set an extended attribute of this name.
    pub fn may_set(&self, name: &Blob) -> bool {
        self.all || !name.0.starts_with(b"trusted.") && !name.0.starts_with(b"security.")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINUX: Platform = Platform { source: System::Linux, target: System::Linux, has_drives: false };
    const USER: Rights = Rights {
        all: false,
        own: (1000, 100),
        groups: &[200],
        platform: LINUX,
        modes: true,
        trusts_directories: false,
    };

    #[test]
    fn a_file_of_another_owner_does_not_come_back_setuid() {
        let mut left = Left::default();
        let mut mode = |kind, uid, gid| {
            let attributes = Attributes { mode: 0o6755, uid, gid, ..Attributes::default() };
            USER.attributes(kind, &attributes, 0, Vec::new(), &mut left).mode
        };
        assert_eq!(mode(Kind::File, 1000, 100), 0o6755);
        assert_eq!(mode(Kind::File, 1000, 200), 0o6755);
        assert_eq!(mode(Kind::File, 0, 100), 0o755);
        assert_eq!(mode(Kind::File, 1000, 0), 0o4755);
        assert_eq!(mode(Kind::Directory, 0, 0), 0o6755);
        assert_eq!(left, Left { owners: 3, set_ids: 2, ..Left::default() });
    }

    #[test]
    fn merge_adds_skipped_attribute_counts() {
        let mut left = Left { owners: 3, set_ids: 4, xattrs: 5, locks: 6 };
        let more = Left { owners: 1, set_ids: 1, xattrs: 1, locks: 1 };
        left.merge(more);
        assert_eq!(left, Left { owners: 4, set_ids: 5, xattrs: 6, locks: 7 });
    }

    #[test]
    fn root_only_attributes_are_skipped_and_counted() {
        let names = ["security.capability", "trusted.x", "user.x", "system.posix_acl_access"];
        let xattrs = names.map(|name| Xattr { name: Blob(name.into()), value: Blob::default() }).to_vec();
        let set = |all| {
            let mut left = Left::default();
            let rights = Rights { all, own: (0, 0), ..USER };
            let set = rights.attributes(Kind::File, &Attributes::default(), 0x10, xattrs.clone(), &mut left);
            (set.xattrs.len(), left.xattrs, set.flags, left.locks)
        };
        assert_eq!((set(true), set(false)), ((4, 0, 0x10, 0), (2, 2, 0, 1)));
    }
}
