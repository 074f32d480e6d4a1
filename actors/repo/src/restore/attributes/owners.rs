//! Maps file owners to local ids, because user and group names may have other numbers than on the machine that was
//! backed up.
//!
//! Invariant: no name maps an id to or from root. If a stored owner has no local account and its id is that of another
//! one, that account gains nothing: the user's files go to root without their setuid bits, and the group's permissions
//! are dropped.

use std::collections::{BTreeMap, BTreeSet};

use env::{
    Files,
    files::{is_access_list, named_acl_entries, narrow_groups},
};
use protocol::{
    format::{
        manifest::{Manifest, Owner},
        tree::{Entry, EntryContent},
    },
    path::{OsStr, OsStrExt as _, OsString},
};

const SETUID: u32 = 0o4000;
const SETGID: u32 = 0o2000;
/// An id that no group has.
const NO_GROUP: u32 = u32::MAX;

/// The mapping from stored user and group ids to local ones.
#[derive(Debug, Default)]
pub struct OwnerMapping {
    users: IdMapping,
    groups: IdMapping,
    /// Whether entries get their stored ids even if those mean other accounts here, as they do for root.
    keeps_ids: bool,
}

/// The mapping for either users or groups.
#[derive(Debug, Default, PartialEq, Eq)]
struct IdMapping {
    /// Local ids by stored id, where they differ.
    renumbered: BTreeMap<u32, u32>,
    /// Stored ids that cannot be mapped by name and belong to another local account.
    conflicting: BTreeSet<u32>,
}

impl IdMapping {
    /// Maps stored owners to this machine's ids by their names. `local_id_of` looks up the local id of a name, and
    /// `local_name_of` the local name of an id. Nothing is mapped to or from root.
    fn by_local_names(
        owners: &[Owner],
        local_id_of: impl Fn(&OsStr) -> Option<u32>,
        local_name_of: impl Fn(u32) -> Option<OsString>,
    ) -> Self {
        let mut mapping = Self::default();
        for Owner { id, name: stored_name } in owners.iter().filter(|owner| owner.id != 0) {
            match local_id_of(OsStr::from_bytes(&stored_name.0)) {
                Some(local_id) if local_id == *id => {}
                Some(local_id) if local_id != 0 => _ = mapping.renumbered.insert(*id, local_id),
                // The name is unknown here or is root's, and its stored id belongs to another account.
                _ if local_name_of(*id).is_some() => _ = mapping.conflicting.insert(*id),
                _ => {}
            }
        }
        mapping
    }

    /// Gives the ids of owners without a local account to their substitutes, or to root if those lack one too.
    fn with_substitutes(
        mut self,
        owners: &[Owner],
        substitutes: &BTreeMap<String, String>,
        local_id_of: impl Fn(&OsStr) -> Option<u32>,
    ) -> Self {
        for Owner { id, name } in owners.iter().filter(|owner| owner.id != 0) {
            if let Some(substitute) = substitutes.get(&*String::from_utf8_lossy(&name.0))
                && local_id_of(OsStr::from_bytes(&name.0)).is_none()
            {
                self.renumbered.insert(*id, local_id_of(OsStr::from_bytes(substitute.as_bytes())).unwrap_or(0));
                self.conflicting.insert(*id);
            }
        }
        self
    }

    /// The number of ids that go to another account although nobody has chosen that.
    fn mistaken_count(&self) -> usize {
        self.conflicting.iter().filter(|id| !self.renumbered.contains_key(id)).count()
    }

    /// The local id for a stored one.
    fn local_id(&self, id: u32) -> u32 {
        self.renumbered.get(&id).copied().unwrap_or(id)
    }
}

impl OwnerMapping {
    /// Looks up the snapshot's users and groups on this machine.
    pub fn for_this_machine(
        manifest: &Manifest,
        files: &dyn Files,
        substitutes: &BTreeMap<String, String>,
        keeps_ids: bool,
    ) -> Self {
        let users = IdMapping::by_local_names(&manifest.users, |name| files.user_id(name), |id| files.user(id));
        let groups = IdMapping::by_local_names(&manifest.groups, |name| files.group_id(name), |id| files.group(id));
        Self {
            keeps_ids,
            users: users.with_substitutes(&manifest.users, substitutes, |name| files.user_id(name)),
            // A user's private group has the user's name.
            groups: groups.with_substitutes(&manifest.groups, substitutes, |name| files.group_id(name)),
        }
    }

    /// Maps the entry's owner, group and ACLs to local ids. An id conflicts if its stored name is unknown here and its
    /// number belongs to another account, which must not gain the entry's privileges or group permissions.
    pub fn map_to_local(&self, entry: &mut Entry) {
        let attributes = &mut entry.attributes;
        if matches!(entry.what, EntryContent::File { .. }) {
            // The file would otherwise run as that other account.
            if self.users.conflicting.contains(&attributes.uid) {
                attributes.mode &= !SETUID;
            }
            if self.groups.conflicting.contains(&attributes.gid) {
                attributes.mode &= !SETGID;
            }
        }
        let is_conflicting = |gid: u32| self.groups.conflicting.contains(&gid);
        let has_conflicting_group = is_conflicting(attributes.gid);
        let owning_group_loses_access =
            has_conflicting_group && self.keeps_ids && !matches!(entry.what, EntryContent::Symlink { .. });
        // `None` stands for the owning group, and `Some` for a group that an ACL names.
        let loses_access = |acl_group: Option<u32>| acl_group.map_or(owning_group_loses_access, is_conflicting);
        attributes.mode = narrow_groups(attributes.mode, &mut entry.xattrs, loses_access);

        attributes.uid = self.local_user(attributes.uid);
        // A process without root's privileges may belong to the conflicting group, and must not assign it.
        attributes.gid =
            if has_conflicting_group && !self.keeps_ids { NO_GROUP } else { self.groups.local_id(attributes.gid) };
        for list in entry.xattrs.iter_mut().filter(|xattr| is_access_list(xattr)) {
            for (is_user, id) in named_acl_entries(&mut list.value.0) {
                let stored = u32::from_le_bytes(*id);
                *id = if is_user { self.local_user(stored) } else { self.groups.local_id(stored) }.to_le_bytes();
            }
        }
    }

    fn local_user(&self, id: u32) -> u32 {
        let is_of_stranger = self.users.conflicting.contains(&id) && !self.users.renumbered.contains_key(&id);
        if is_of_stranger { 0 } else { self.users.local_id(id) }
    }

    /// The number of users and groups with a different local id.
    pub fn renumbered_count(&self) -> u64 {
        (self.users.renumbered.len() + self.groups.renumbered.len()) as u64
    }

    /// The number of unmapped users and groups whose id belongs to another local account.
    pub fn conflicting_count(&self) -> u64 {
        (self.users.mistaken_count() + self.groups.mistaken_count()) as u64
    }
}

#[cfg(test)]
mod tests {
    use protocol::{
        codec::blob::Blob,
        format::tree::{EntryAttributes, Xattr},
    };

    use super::*;

    /// Root, a user whose local id is 0, a renumbered user, two whose ids were reused, and an unchanged one.
    fn known() -> IdMapping {
        let owner = |(id, name): (u32, &str)| Owner { id, name: Blob(name.into()) };
        let were = [(0, "root"), (7, "toor"), (1000, "ada"), (1001, "ben"), (1002, "cy"), (1003, "di")].map(owner);
        let are = [("root", 5), ("toor", 0), ("ada", 1001), ("eve", 1002), ("di", 1003)];
        let number = |name: &OsStr| are.into_iter().find(|(called, _)| name == *called).map(|(_, id)| id);
        let name = |id| are.into_iter().find(|(_, number)| *number == id).map(|(called, _)| called.into());
        IdMapping::by_local_names(&were, number, name)
    }

    #[test]
    fn nobody_becomes_root_by_a_name() {
        let moved = BTreeMap::from([(1000, 1001)]);
        let others = BTreeSet::from([1001, 1002]);
        assert_eq!(known(), IdMapping { renumbered: moved, conflicting: others });
    }

    #[test]
    fn an_unknown_group_does_not_lend_its_permissions_to_the_one_with_its_id() {
        let adapted = |gid, keeps_ids| {
            let attributes = EntryAttributes { gid, mode: 0o664, ..EntryAttributes::default() };
            let mut entry = Entry::new(Blob(b"a".to_vec()), attributes, EntryContent::Fifo);
            OwnerMapping { groups: known(), keeps_ids, ..OwnerMapping::default() }.map_to_local(&mut entry);
            (entry.attributes.gid, entry.attributes.mode)
        };
        assert_eq!([adapted(1000, true), adapted(1002, true)], [(1001, 0o664), (1002, 0o644)]);
        assert_eq!(adapted(1002, false).0, NO_GROUP);
    }

    #[test]
    fn acl_entries_are_mapped_by_name() {
        let owners = OwnerMapping { users: known(), ..OwnerMapping::default() };
        let list = |user: u32| {
            let entries = [(1_u16, u32::MAX), (2, user), (8, 1000), (16, u32::MAX)];
            let entries = entries.map(|(tag, id)| [&tag.to_le_bytes()[..], &[6, 0], &id.to_le_bytes()].concat());
            [&2_u32.to_le_bytes()[..], &entries.concat()].concat()
        };
        let xattr = |name: &[u8], value| Xattr { name: Blob(name.to_vec()), value: Blob(value) };
        let attributes = EntryAttributes { uid: 1002, gid: 1000, mode: 0o6755, ..EntryAttributes::default() };
        let mut entry = Entry::new(Blob(b"a".to_vec()), attributes, EntryContent::File { len: 0, content: Vec::new() });
        entry.xattrs = vec![xattr(b"system.posix_acl_access", list(1000)), xattr(b"user.posix", list(1000))];
        owners.map_to_local(&mut entry);
        assert_eq!(entry.xattrs[0].value.0, list(1001));
        assert_eq!(entry.xattrs[1].value.0, list(1000));
        let EntryAttributes { uid, gid, mode, .. } = entry.attributes;
        assert_eq!((uid, gid, mode), (0, 1000, 0o2755), "another's program lends no rights");
    }
}
