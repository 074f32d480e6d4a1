//! The extensions of entries and manifests that Windows and macOS clients write.
//!
//! Invariant: all tags are even, so every release restores the contents. A backup on Linux writes none of them.

use serde::{Deserialize, Serialize};

use super::{
    guest::DISK_TAG,
    manifest::Manifest,
    tree::{Entry, KEPT_FROM_TAG},
};
use crate::system::System;

const WINDOWS_TAG: u32 = 4;
const MACOS_TAG: u32 = 6;
const USN_TAG: u32 = 30;
const CLOUD_ONLY_TAG: u32 = 32;
/// The extensions with which an entry may be reused from the parent snapshot.
pub(super) const ENTRY_TAGS: [u32; 5] = [WINDOWS_TAG, MACOS_TAG, USN_TAG, KEPT_FROM_TAG, DISK_TAG];

/// The Windows attributes that are stored and restored: read-only, hidden, system and not indexed.
pub const WINDOWS_FLAGS: u32 = 0x1 | 0x2 | 0x4 | 0x2000;
/// The macOS flags that are stored and restored: no dump and hidden.
pub const MACOS_FLAGS: u32 = 0x1 | 0x8000;

/// The type of a link on Windows, which must be known to create it again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkKind {
    /// A symbolic link to a file.
    File,
    /// A symbolic link to a directory.
    Directory,
    /// A junction, or the mount point of a volume.
    Junction,
}

/// The metadata of an entry that only Windows has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WindowsMetadata {
    /// A subset of [`WINDOWS_FLAGS`].
    pub flags: u32,
    /// The type of a link.
    pub link: Option<LinkKind>,
    /// Whether the file had alternate data streams, which the snapshot lacks.
    pub has_streams: bool,
}

impl Entry {
    /// The Windows metadata. It is empty for an entry from another system.
    pub fn windows_metadata(&self) -> WindowsMetadata {
        self.more.read("entry", WINDOWS_TAG).ok().flatten().unwrap_or_default()
    }

    /// Changes the Windows metadata. The extension is present only if it is not empty.
    pub fn with_windows(mut self, change: impl FnOnce(&mut WindowsMetadata)) -> Self {
        let mut metadata = self.windows_metadata();
        change(&mut metadata);
        if metadata == WindowsMetadata::default() {
            self.more.remove(WINDOWS_TAG)
        } else {
            self.more.set(WINDOWS_TAG, &metadata)
        }
        self
    }

    /// The file's update sequence number in the change journal of its Windows volume, or 0 if none was stored.
    pub fn usn(&self) -> u64 {
        self.more.read("entry", USN_TAG).ok().flatten().unwrap_or(0)
    }

    /// Sets the update sequence number. The extension is present only if it is not 0.
    pub fn with_usn(mut self, usn: u64) -> Self {
        if usn == 0 {
            self.more.remove(USN_TAG);
        } else {
            self.more.set(USN_TAG, &usn);
        }
        self
    }

    /// The number of a directory's entries that were not backed up because they were cloud-only. A directory that was
    /// cloud-only itself, and has its previous contents, counts as one.
    pub fn cloud_only_count(&self) -> u64 {
        self.more.read("entry", CLOUD_ONLY_TAG).ok().flatten().unwrap_or(0)
    }

    /// Records the number of a directory's cloud-only entries.
    pub fn set_cloud_only_count(&mut self, count: u64) {
        self.more.set(CLOUD_ONLY_TAG, &count);
    }

    /// The flags in the numbering of `system`. An entry from another system has none.
    pub fn flags_on(&self, system: System) -> u32 {
        match system {
            System::Linux => self.flags,
            System::Windows => self.windows_metadata().flags & WINDOWS_FLAGS,
            System::MacOs => self.more.read::<u32>("entry", MACOS_TAG).ok().flatten().unwrap_or(0) & MACOS_FLAGS,
        }
    }

    /// Sets flags in the numbering of `system`.
    pub fn with_flags(mut self, system: System, flags: u32) -> Self {
        match system {
            System::Linux => self.flags = flags,
            System::Windows => return self.with_windows(|metadata| metadata.flags = flags & WINDOWS_FLAGS),
            System::MacOs if flags & MACOS_FLAGS == 0 => self.more.remove(MACOS_TAG),
            System::MacOs => self.more.set(MACOS_TAG, &(flags & MACOS_FLAGS)),
        }
        self
    }
}

/// The counts of data that a backup on Windows or macOS leaves out by design.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotStoredCounts {
    /// Files and directories whose contents were only in the cloud. They also count as excluded.
    pub cloud_only: u64,
    /// Files that were stored without their alternate data streams.
    pub with_streams: u64,
    /// Cloud-only files that were not read, and that the snapshot has in their previous version. This count has its own
    /// extension.
    #[serde(skip)]
    pub cloud_kept: u64,
}

impl Manifest {
    /// The system on which the backup ran. An import, and a system that this release does not know, count as Linux.
    pub fn system(&self) -> System {
        self.origin.and_then(|(code, _)| System::from_code(code)).unwrap_or(System::Linux)
    }

    /// The counts of cloud-only files and of files with alternate data streams.
    pub fn not_stored(&self) -> NotStoredCounts {
        let cloud_kept = self.cloud_kept.unwrap_or(0);
        self.origin.map(|(_, not_stored)| NotStoredCounts { cloud_kept, ..not_stored }).unwrap_or_default()
    }

    /// Records the number of kept cloud-only files, if the backup has met anything cloud-only.
    pub fn set_cloud_kept(&mut self, not_stored: NotStoredCounts) {
        if not_stored.cloud_only > 0 || not_stored.cloud_kept > 0 {
            self.cloud_kept = Some(not_stored.cloud_kept);
        }
    }

    /// Records the system and its counts, unless it is Linux.
    pub fn set_origin(&mut self, system: System, not_stored: NotStoredCounts) {
        if system != System::Linux {
            self.origin = Some((system.code(), NotStoredCounts { cloud_kept: 0, ..not_stored }));
        }
    }
}
