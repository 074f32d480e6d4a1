//! POSIX access control lists (ACLs), and the permissions of an entry whose group or ACL cannot be restored.
//!
//! Invariant: a group's permissions never pass to another group.

use std::borrow::Cow;

use super::{Attributes, Kind, Xattr};

const VERSION_LEN: usize = 4;
const USER: u16 = 2;
const OWNING_GROUP: u16 = 4;
const GROUP: u16 = 8;
const MASK: u16 = 16;
const OTHERS: u16 = 32;
const SETGID: u32 = 0o2000;

/// The POSIX access control list among extended attributes.
pub fn access_list(xattrs: &[Xattr]) -> Option<&[u8]> {
    xattrs.iter().find(|xattr| xattr.name.0 == b"system.posix_acl_access").map(|xattr| &*xattr.value.0)
}

/// The named entries of a Linux ACL: whether each is a user rather than a group, and its little-endian id.
pub fn named_acl_entries(list: &mut [u8]) -> impl Iterator<Item = (bool, &mut [u8; 4])> {
    let entries = list.get_mut(VERSION_LEN..).unwrap_or_default().as_chunks_mut::<8>().0;
    entries.iter_mut().filter_map(|[tag, tag_high, _, _, id @ ..]| match u16::from_le_bytes([*tag, *tag_high]) {
        USER => Some((true, id)),
        GROUP => Some((false, id)),
        _ => None,
    })
}

/// Whether an extended attribute is an access control list.
pub fn is_access_list(xattr: &Xattr) -> bool {
    matches!(&*xattr.name.0, b"system.posix_acl_access" | b"system.posix_acl_default")
}

/// Whether an ACL grants write access to a named user or group.
pub(super) fn grants_named_write(list: &[u8]) -> bool {
    const WRITE: u16 = 2;
    let entries = list.get(VERSION_LEN..).unwrap_or_default().as_chunks::<8>().0;
    let may_write = |tags: &[u16]| {
        entries.iter().any(|[tag, tag_high, may, may_high, ..]| {
            tags.contains(&u16::from_le_bytes([*tag, *tag_high])) && u16::from_le_bytes([*may, *may_high]) & WRITE != 0
        })
    };
    may_write(&[USER, GROUP]) && may_write(&[MASK])
}

/// The permissions of the first entry with this tag.
fn permissions(list: &[u8], tag: u16) -> Option<u8> {
    let entries = list.get(VERSION_LEN..)?.as_chunks::<8>().0;
    entries.iter().find(|entry| entry[..2] == tag.to_le_bytes()).map(|entry| entry[2])
}

/// Reduces the permissions of each group for which `is_lost` holds to those of all other users, and returns the new
/// mode. `is_lost` gets the id of a group that an ACL names, or `None` for the owning group.
pub fn narrow_groups(mode: u32, xattrs: &mut [Xattr], is_lost: impl Fn(Option<u32>) -> bool) -> u32 {
    let has_mask = access_list(xattrs).is_some_and(|list| permissions(list, MASK).is_some());
    for list in xattrs.iter_mut().filter(|xattr| is_access_list(xattr)) {
        let others = permissions(&list.value.0, OTHERS).unwrap_or(0);
        let entries = list.value.0.get_mut(VERSION_LEN..).unwrap_or_default().as_chunks_mut::<8>().0;
        for [tag, tag_high, may, _, id @ ..] in entries {
            let group = match u16::from_le_bytes([*tag, *tag_high]) {
                OWNING_GROUP => None,
                GROUP => Some(u32::from_le_bytes(*id)),
                _ => continue,
            };
            if is_lost(group) {
                *may &= others;
            }
        }
    }

    // With an ACL, the group bits are its mask, which the named users still need.
    if has_mask || !is_lost(None) {
        return mode;
    }
    // The members of the lost group become other users, and must not gain by that either.
    let common = (mode >> 3) & mode & 0o7;
    (mode & !0o077) | (common << 3) | common
}

impl Attributes {
    /// The attributes for an entry that has the group `gid`. They are narrower if they were meant for another group.
    pub fn for_group(&self, gid: u32) -> Cow<'_, Self> {
        let intended = self.owner.map(|(_, gid)| gid).or(self.group);
        if intended.is_none_or(|intended| intended == gid) || self.kind == Kind::Symlink {
            return Cow::Borrowed(self);
        }

        let mut narrowed = self.clone();
        narrowed.mode = narrow_groups(self.mode, &mut narrowed.xattrs, |group| group.is_none());
        if self.kind == Kind::File {
            narrowed.mode &= !SETGID;
        }
        Cow::Owned(narrowed)
    }

    /// The mode for an entry that has not received its ACL. The owning group must not get the permissions of the mask.
    pub fn mode_without_access_list(&self) -> u32 {
        let group = access_list(&self.xattrs).and_then(|list| permissions(list, OWNING_GROUP));
        group.map_or(self.mode, |group| self.mode & (!0o070 | (u32::from(group) << 3)))
    }
}

#[cfg(test)]
mod tests {
    use protocol::codec::blob::Blob;

    use super::{super::FileTime, *};

    fn of_group_7(mode: u32, xattrs: Vec<Xattr>) -> Attributes {
        let mtime = FileTime { secs: 0, nanos: 0 };
        Attributes { kind: Kind::File, mode, owner: None, group: Some(7), mtime, xattrs, flags: 0 }
    }

    /// An ACL in which a user may write, with these permissions for the owning group and for group 9.
    fn list(owning: u8, named: u8) -> Vec<Xattr> {
        let entries = [(USER, 6), (OWNING_GROUP, owning), (GROUP, named), (MASK, 6), (OTHERS, 0)];
        let entries = entries.map(|(tag, may)| [tag as u8, 0, may, 0, 9, 0, 0, 0]);
        let value = [&[2, 0, 0, 0], entries.as_flattened()].concat();
        vec![Xattr { name: Blob(b"system.posix_acl_access".to_vec()), value: Blob(value) }]
    }

    #[test]
    fn another_group_gets_only_the_common_permissions() {
        for (stored, expected) in [(0o660, 0o600), (0o664, 0o644), (0o644, 0o644), (0o604, 0o600), (0o2775, 0o755)] {
            let wanted = of_group_7(stored, Vec::new());
            assert_eq!((wanted.for_group(7).mode, wanted.for_group(8).mode), (stored, expected));
        }
    }

    #[test]
    fn only_the_entry_of_the_lost_group_is_narrowed_in_an_acl() {
        let mut wanted = of_group_7(0o660, list(4, 6));
        assert_eq!(*wanted.for_group(8), of_group_7(0o660, list(0, 6)));
        assert_eq!(wanted.mode_without_access_list(), 0o640);

        assert_eq!(narrow_groups(0o660, &mut wanted.xattrs, |group| group == Some(9)), 0o660);
        assert_eq!(wanted.xattrs, list(4, 0));
    }
}
