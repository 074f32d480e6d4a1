//! Recognises the directories of Nuthatch's own roles by their contents, whichever path or file system leads to them.
//!
//! A backup leaves out their keys, a restore does not replace them, and a share does not expose them.
//!
//! Invariant: a name alone never identifies a role, because a false match would keep a user's files out of the backups.
//! Nor can one user make the files of another count as keys.

use env::{
    client_files,
    files::{Directory, Kind, Name, Names},
};
use protocol::path::OsStr;

/// The number of companions that identifies a role. One alone may be a coincidence.
pub const COMPANIONS_MIN: usize = 2;

/// The names in [`ROLE_LAYOUTS`] that belong to directories. All others belong to regular files.
const DIRECTORY_NAMES: [&str; 2] = ["access", "buckets"];

/// The subdirectories of a client's data directory in which checks and the self-test back up and restore files of their
/// own. They hold no keys.
pub const SCRATCH_DIRECTORIES: [&str; 2] = [client_files::SCRATCH, "self-test-files"];

/// The layout of one role's directory.
#[derive(Debug, PartialEq, Eq)]
pub struct RoleLayout {
    /// The directory, as a noun phrase for messages.
    pub title: &'static str,
    /// A file that every such directory has, and that is never empty.
    pub anchor_file: &'static str,
    /// The entries of which it has at least [`COMPANIONS_MIN`].
    pub companions: &'static [&'static str],
    /// The lock files, of which it has at least one unless the list is empty. They have no content.
    lock_files: &'static [&'static str],
    /// The entries that hold keys.
    pub key_files: &'static [&'static str],
    /// The further entries that a restore must not replace, although they are backed up.
    irreplaceable: &'static [&'static str],
    /// Whether all other entries are the role's state, which is harmful at any other time than its own.
    pub owns_all_entries: bool,
}

/// All roles. A directory with several has the first.
pub const ROLE_LAYOUTS: &[RoleLayout] = &[
    RoleLayout {
        title: "a client's data directory",
        anchor_file: client_files::KEYS,
        companions: &client_files::COMPANIONS,
        lock_files: &[client_files::BACKUP_LOCK, client_files::ENROLL_LOCK, client_files::PROFILE_LOCK],
        key_files: &[client_files::KEYS],
        irreplaceable: &[],
        owns_all_entries: true,
    },
    RoleLayout {
        title: "an orchestrator's data directory",
        anchor_file: "identity",
        companions: &["adoption-code", "cluster", "ledger", "records", "vault"],
        lock_files: &["node", "log-began"],
        key_files: &["identity", "adoption-code", "ledger", "log", "records", "vault"],
        irreplaceable: &[],
        owns_all_entries: true,
    },
    // The objects are encrypted, and somebody may want a backup of another cluster's storage.
    RoleLayout {
        title: "a built-in storage's data directory",
        anchor_file: "id",
        companions: &["access", "buckets"],
        lock_files: &["lock"],
        key_files: &["access"],
        irreplaceable: &[],
        owns_all_entries: false,
    },
    RoleLayout {
        title: "the web service's data directory",
        anchor_file: "web.toml",
        companions: &["admin.json", "cluster.json", "login.json"],
        lock_files: &[],
        key_files: &["admin.json", "login.json", "tls.pem", "unlock.json"],
        irreplaceable: &[],
        owns_all_entries: false,
    },
    // Its keys can delete a copy, so no backup may hold them.
    RoleLayout {
        title: "the login of a remote copy",
        anchor_file: "remote-account",
        companions: &["ssh_config", "ssh_key", "rclone.conf", "mount.log"],
        lock_files: &[],
        key_files: &["ssh_key", "rclone.conf"],
        irreplaceable: &[],
        owns_all_entries: false,
    },
    // The root key is encrypted with its passphrase, and a backup may have its only copy.
    RoleLayout {
        title: "an operator's directory",
        anchor_file: "cluster.json",
        companions: &["admin.json", "lock", "root.json"],
        lock_files: &["lock"],
        key_files: &["admin.json"],
        irreplaceable: &["cluster.json", "root.json", "root-next.json"],
        owns_all_entries: false,
    },
];

/// A directory that belongs to a role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DataDir {
    /// The layout that it has.
    pub role: &'static RoleLayout,
    /// Whether all entries belong to the role. In a directory that others can write to, only the keys do.
    pub owns_all_entries: bool,
}

impl DataDir {
    /// Examines a directory. With its sorted `names`, an ordinary one costs no system call. Blocks.
    pub fn recognize(directory: &dyn Directory, names: Option<&Names>) -> Option<Self> {
        let mut candidates = ROLE_LAYOUTS.iter().filter(|role| names.is_none_or(|names| role.matches_listing(names)));
        candidates.find_map(|role| Self::recognize_as(role, directory, names))
    }

    /// Tests whether a directory has the files of one role, and whether their owner can be trusted.
    fn recognize_as(role: &'static RoleLayout, directory: &dyn Directory, names: Option<&Names>) -> Option<Self> {
        let stat_any = |name: &str| {
            if names.is_some_and(|names| !names.contains(name.as_ref())) {
                return None;
            }
            directory.stat_cached(Name::new(name).ok()?).ok()
        };
        let stat_if_expected_type =
            |name: &str| stat_any(name).filter(|entry| is_of_expected_type(name, entry.kind == Kind::File));

        // A false match would keep a user's files out of the backups, so one name is not enough. The role's main file
        // (anchor) must have content, a lock file must be empty, and other typical files (companions) must exist.
        let anchor = stat_if_expected_type(role.anchor_file).filter(|entry| entry.len > 0)?;
        let is_lock = |name: &str| stat_if_expected_type(name).is_some_and(|entry| entry.len == 0);
        let has_lock = role.lock_files.is_empty() || role.lock_files.iter().any(|name| is_lock(name));
        if !has_lock {
            return None;
        }
        let companions = role.companions.iter().filter_map(|name| stat_if_expected_type(name));
        if companions.count() < COMPANIONS_MIN {
            return None;
        }

        let metadata = directory.metadata().ok()?;
        // The directory is private if others cannot write to it, and the anchor belongs to its owner or to root.
        let is_private =
            !metadata.is_writable_by_others(|| directory.xattrs()) && [0, metadata.uid].contains(&anchor.uid);
        // Others can add files here, and must not make the files of another user count as keys.
        if !is_private {
            let mut keys = role.key_files.iter().chain(role.irreplaceable).filter_map(|name| stat_any(name));
            if keys.any(|key| key.uid != anchor.uid) {
                return None;
            }
        }
        Some(Self { role, owns_all_entries: role.owns_all_entries && is_private })
    }

    /// Whether it is that of a built-in storage, as a copy on a disk is too.
    pub fn is_storage(self) -> bool {
        self.role.companions.contains(&"buckets")
    }

    /// Whether backups leave out an entry.
    pub fn is_left_out_of_backups(self, name: &OsStr) -> bool {
        self.owns_all_entries || self.role.key_files.iter().any(|key| name == *key)
    }

    /// Whether an existing entry of `directory` is a role's key, which a restore must not replace. Blocks.
    pub fn is_irreplaceable_entry(directory: &dyn Directory, name: &OsStr) -> bool {
        let is_key = |role: &RoleLayout| role.key_files.iter().chain(role.irreplaceable).any(|key| name == *key);
        ROLE_LAYOUTS.iter().any(is_key)
            && Self::recognize(directory, None).is_some_and(|data_dir| is_key(data_dir.role))
    }
}

impl RoleLayout {
    fn matches_listing(&self, names: &Names) -> bool {
        let is_listed = |name: &str| names.contains(name.as_ref());
        is_listed(self.anchor_file) && self.companions.iter().filter(|name| is_listed(name)).count() >= COMPANIONS_MIN
    }
}

/// Whether a sorted listing has the names of some role's directory.
pub fn may_be_data_dir(names: &Names) -> bool {
    ROLE_LAYOUTS.iter().any(|role| role.matches_listing(names))
}

/// Whether an entry with a name from [`ROLE_LAYOUTS`] can be the role's.
pub fn is_of_expected_type(name: &str, is_file: bool) -> bool {
    is_file != DIRECTORY_NAMES.contains(&name)
}
