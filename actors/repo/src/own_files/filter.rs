//! Decides which entries are a user's own, and masks the references to their directories.
//!
//! A mask is a one-time pad for a node's key, derived from a client secret, the account, the filter and the node's id.
//! A masked reference carries its filter in the field `under`. Another account, filter or id yields another pad, and so
//! a key that does not decrypt the node. The agent therefore needs no record of the references that it has handed out.

use protocol::{
    codec,
    format::{
        chunk::{ChunkRef, Under},
        manifest::Manifest,
        tree::{Branch, Entry, EntryContent, Names},
    },
    local::files::OwnNames,
    path,
    system::System,
};

use super::{LocalUser, is_directory};
use crate::{keys::RepoKeys, paths};

/// The rule for the entries of one user in one snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OwnEntryFilter {
    /// The entries with this stored uid.
    Owner(u32),
    /// The same on a Mac, without the data that macOS keeps from a user's own programs. The agent has Full Disk
    /// Access, and must not lend it to them.
    Mac {
        /// Less than 2^31 - 1, so that it fits into a reference.
        uid: u32,
        /// Whether the entries are those of the home directory itself.
        is_home: bool,
    },
    /// Everything in a Windows profile, except files with several hard links, which may be somebody else's.
    Profile,
    /// Everything in a granted folder, except the names that start with a dot, where programs keep their secrets.
    Granted,
}

impl OwnEntryFilter {
    /// The filter for the user's home directory on a machine with this `system`, unless the snapshot can have none of
    /// their files.
    pub fn for_home(user: &LocalUser, manifest: &Manifest, system: System) -> Option<Self> {
        let is_profile = path::is_windows(&user.home);
        // The root directory or a whole drive is nobody's home.
        let home_depth = user.home.ancestors().count() - 1;
        // A Windows home fits only a Windows snapshot, and a Unix home only a Unix one.
        if is_profile != (manifest.system() == System::Windows) || home_depth <= usize::from(is_profile) {
            return None;
        }
        if is_profile {
            return Some(Self::Profile);
        }
        // Numbers change with a new system, and names do not. As in a restore, nobody becomes root by a name.
        let owner = manifest.users.iter().find(|owner| owner.name.0 == user.name.as_bytes())?;
        let uid = Some(owner.id).filter(|uid| *uid != 0 || user.name == "root")?;
        if system == System::MacOs {
            // A larger uid would not fit into the code that `encode` stores in a reference.
            return (uid < u32::MAX / 2).then_some(Self::Mac { uid, is_home: true });
        }
        Some(Self::Owner(uid))
    }

    /// The filter for the subdirectories of a directory that has this one.
    pub fn for_subdirectories(self) -> Self {
        match self {
            Self::Mac { uid, .. } => Self::Mac { uid, is_home: false },
            other => other,
        }
    }

    /// The filter that a masked reference claims.
    pub fn of_masked(reference: &ChunkRef) -> Self {
        match reference.under {
            Under::Own(uid) => Self::Owner(uid),
            Under::Generation(0) => Self::Profile,
            Under::Generation(u32::MAX) => Self::Granted,
            Under::Generation(code) => Self::Mac { uid: (code - 1) / 2, is_home: code.is_multiple_of(2) },
        }
    }

    /// Encodes the filter for the field `under` of a masked reference. `of_masked` is the inverse.
    fn encode(self) -> Under {
        match self {
            Self::Owner(uid) => Under::Own(uid),
            Self::Mac { uid, is_home } => Under::Generation(2 * uid + 1 + u32::from(is_home)),
            Self::Profile => Under::Generation(0),
            Self::Granted => Under::Generation(u32::MAX),
        }
    }

    pub fn is_visible_to_user(self, entry: &Entry) -> bool {
        match self {
            Self::Owner(uid) => entry.attributes.uid == uid,
            Self::Mac { uid, is_home } => entry.attributes.uid == uid && !is_protected_on_macos(entry, is_home),
            Self::Profile => is_directory(entry) || entry.attributes.links <= 1,
            Self::Granted => !entry.name.0.starts_with(b"."),
        }
    }

    /// Removes the entries that the user may not see from a directory node. The keys of its child nodes are masked, so
    /// that the user can open those only through the agent, which filters them too.
    pub fn filter_and_mask(self, keys: &RepoKeys, user: &LocalUser, mut names: Names) -> OwnNames {
        let mut has_withheld = false;
        match &mut names {
            Names::Branches(branches) => self.mask_branches(keys, user, branches),
            Names::Entries(entries) => {
                has_withheld = !entries.iter().all(|entry| self.is_visible_to_user(entry));
                entries.retain(|entry| self.is_visible_to_user(entry));
                for entry in entries.iter_mut() {
                    self.for_subdirectories().mask_entry(keys, user, entry);
                }
            }
        }
        OwnNames { names, has_withheld }
    }

    pub fn mask_entry(self, keys: &RepoKeys, user: &LocalUser, entry: &mut Entry) {
        if let EntryContent::Directory { content } = &mut entry.what {
            self.mask_branches(keys, user, content);
        }
    }

    fn mask_branches(self, keys: &RepoKeys, user: &LocalUser, branches: &mut [Branch]) {
        for branch in branches.iter_mut() {
            self.toggle_mask(keys, user, &mut branch.node);
        }
    }

    /// Masks or unmasks the key in a reference, by XOR with a secret pad for this account, filter and node. A masked
    /// key is useless to the user, who must ask the agent to open the node.
    pub fn toggle_mask(self, keys: &RepoKeys, user: &LocalUser, reference: &mut ChunkRef) {
        let mut input = codec::encode(&(&user.name, self.encode(), reference.id));
        // A change of the grant makes all references useless that were handed out under it.
        for folder in &user.granted_folders {
            input.extend(codec::encode(&paths::to_blob(folder.as_os_str())));
        }
        let pad = keys.mask_pad(&input);
        for (byte, pad) in reference.key.0.iter_mut().zip(pad) {
            *byte ^= pad;
        }
        reference.under = self.encode();
    }
}

/// Whether an entry holds data that needs Full Disk Access, such as mail and messages, or is a library of Photos.
fn is_protected_on_macos(entry: &Entry, is_in_home: bool) -> bool {
    let name = entry.name.0.to_ascii_lowercase();
    name.ends_with(b".photoslibrary") || (is_in_home && matches!(&*name, b"library" | b".trash"))
}
