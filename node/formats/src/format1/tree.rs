//! Directory entries and chunk lists of format 1.
//!
//! A directory is a list of nodes, and each node is a chunk that holds entries in the order of their names. A long list
//! of chunks is cut into blocks, which are chunks themselves and are listed one level up.

use protocol::codec::{self, DecodeError, blob::Blob};
use serde::Deserialize;

use super::{
    chunk::V1ChunkRef,
    object::{malformed, object_body},
};

const NODE: &str = "directory";
const BLOCK: &str = "list of chunks";

/// The chunks of a file or of a directory, in order.
#[derive(Clone, Deserialize)]
pub struct V1Content {
    /// At depth 0 the references are the chunks. Otherwise they are blocks of references that have one level less.
    pub(super) depth: u8,
    pub(super) refs: Vec<V1ChunkRef>,
}

/// One name in a directory.
#[derive(Deserialize)]
pub struct V1Entry {
    pub(super) name: Blob,
    /// The permission bits, with setuid, setgid and sticky.
    pub mode: u32,
    /// The owner.
    pub uid: u32,
    /// The group.
    pub gid: u32,
    /// The modification time, as seconds since 1970 and nanoseconds.
    pub mtime: (i64, u32),
    _ctime: (i64, u32),
    /// The inode number.
    pub inode: u64,
    /// The number of the file system.
    pub device: u64,
    /// The link count. Entries with several links and the same device and inode are hard links of each other.
    pub links: u64,
    _unsettled: bool,
    /// The names and values of the extended attributes, which include POSIX ACLs and capabilities.
    pub xattrs: Vec<(Blob, Blob)>,
    /// The file type.
    pub kind: V1EntryKind,
}

/// The file type of an entry, with the data that belongs to it.
#[derive(Deserialize)]
pub enum V1EntryKind {
    /// A regular file, with its length.
    File(u64, V1Content),
    /// A directory.
    Directory(V1Content),
    /// A symbolic link, with its target.
    Symlink(Blob),
    /// A named pipe.
    Fifo,
    /// A Unix socket.
    Socket,
    /// A character device, with its number.
    CharDevice(u64),
    /// A block device, with its number.
    BlockDevice(u64),
}

/// Decodes a node of a directory. Every name must be a single path component, so that no entry can leave its directory.
pub fn decode_node(bytes: &[u8]) -> Result<Vec<V1Entry>, DecodeError> {
    let mut rest = object_body(NODE, b"nuthtree", bytes)?;
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let (entry, after) =
            codec::decode_first::<V1Entry>(rest).ok_or_else(|| malformed(NODE, "an entry cannot be decoded"))?;
        let name = &entry.name.0[..];
        if matches!(name, b"" | b"." | b"..") || name.contains(&b'/') || name.contains(&0) {
            return Err(malformed(NODE, "the name of an entry is not a file name"));
        }
        entries.push(entry);
        rest = after;
    }
    Ok(entries)
}

/// Decodes a block of references.
pub fn decode_block(bytes: &[u8]) -> Result<Vec<V1ChunkRef>, DecodeError> {
    codec::decode(BLOCK, object_body(BLOCK, b"nuthrefl", bytes)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A node with one named pipe.
    fn node(name: &str) -> Vec<u8> {
        let entry = [&codec::encode(&name)[..], &[0; 12], &[3]].concat();
        [&b"nuthtree\x01\0\0\0"[..], &(entry.len() as u32).to_le_bytes(), &entry].concat()
    }

    #[test]
    fn names_cannot_leave_their_directory() {
        let entries = decode_node(&node("pipe")).unwrap();
        assert!(matches!(&entries[..], [V1Entry { name, kind: V1EntryKind::Fifo, .. }] if name.0 == b"pipe"));
        for name in ["", ".", "..", "a/b", "a\0"] {
            assert!(decode_node(&node(name)).is_err(), "{name:?}");
        }
    }

    #[test]
    fn truncated_nodes_are_refused() {
        let bytes = node("pipe");
        assert!((0..bytes.len()).all(|len| decode_node(&bytes[..len]).is_err()));
    }
}
