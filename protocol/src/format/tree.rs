//! Trees: directory entries and their metadata.
//!
//! A directory is a stream of entries sorted by name, split into nodes at boundaries chosen by the hashes of names. A
//! huge directory therefore need not fit in memory, and an edit changes one node. Each reference to a node carries the
//! node's first name, so that a lookup can skip the nodes before it.
//!
//! Invariant: names in a node are single path components, strictly ascending. Decoding refuses everything else, so a
//! damaged tree can never name a path outside the restore directory.

use std::convert::Infallible;

use serde::{Deserialize, Serialize};

use crate::{
    codec::{self, DecodeError, blob::Blob, extensions::Extensions},
    format::{
        chunk::ChunkRef,
        content::{self, Content},
        list::{self, Item},
        node::{ChunkPositions, Node, NodeKind, NodeNeeds, PositionedRef, ReferenceResolver, WHAT, malformed},
    },
    limits,
    time::{FileTime, UnixMillis},
};

/// The extension that dates an entry which the backup could not read. It is even, so every release restores the entry.
pub(super) const KEPT_FROM_TAG: u32 = 34;
/// A node is not cut before it has this many bytes.
const NODE_BYTES_MIN: usize = 32 << 10;
/// A node is cut when it has this many bytes.
pub const NODE_BYTES_MAX: usize = 512 << 10;
/// The average number of bytes from the minimum to a boundary. It is independent of entry size, so inline file contents
/// do not make nodes larger.
const BOUNDARY_DISTANCE_BYTES: u64 = 96 << 10;

/// The nodes that have a directory's entries.
pub type Directory<R = ChunkRef> = Vec<Branch<R>>;

/// A node of a directory, which has entries or further branches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch<R = ChunkRef> {
    /// The first name in it.
    pub first: Blob,
    /// The reference to the node.
    pub node: R,
}

impl<R> Branch<R> {
    fn map<S, E>(self, convert: &mut impl FnMut(R, bool) -> Result<S, E>) -> Result<Branch<S>, E> {
        Ok(Branch { first: self.first, node: convert(self.node, true)? })
    }
}

impl Item for Branch {
    fn parent_item(items: &[Self], node: ChunkRef) -> Self {
        Self { first: items.first().map(|branch| branch.first.clone()).unwrap_or_default(), node }
    }

    fn reference(&self) -> Option<(&ChunkRef, bool)> {
        Some((&self.node, true))
    }

    fn encode_node(items: &[Self]) -> Node {
        let mut positions = ChunkPositions::default();
        let mut position = |reference, is_node| Ok::<_, Infallible>(positions.positioned(reference, is_node));
        let stored = items.iter().cloned().map(|branch| {
            let Ok(stored) = branch.map(&mut position);
            stored
        });
        let stored: Vec<Branch<PositionedRef>> = stored.collect();
        let mut body = vec![NodeKind::Branches as u8];
        body.extend_from_slice(&codec::encode(&stored));
        Node { needs: positions.finish(), body }
    }
}

/// One name in a directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry<R = ChunkRef> {
    /// The name: a single path component, any bytes but `/` and NUL.
    pub name: Blob,
    /// The file type and contents.
    pub what: EntryContent<R>,
    /// The metadata from `lstat`.
    pub attributes: EntryAttributes,
    /// Whether the file was still changing when it was read, or had changed less
    /// than two seconds before: the next backup reads it again, whatever its attributes.
    pub unsettled: bool,
    /// The `chattr` flags, from `FS_IOC_GETFLAGS`.
    pub flags: u32,
    /// Extended attributes, POSIX ACLs and capabilities among them, by name; at most
    /// `limits::XATTRS_BYTES_MAX` bytes of them.
    pub xattrs: Vec<Xattr>,
    /// Forks or alternate data streams, on systems that have them.
    pub streams: Vec<AlternateStream<R>>,
    /// Extension fields.
    pub more: Extensions,
}

/// Named content of a file beside its own: what macOS calls a fork, and Windows a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AlternateStream<R = ChunkRef> {
    /// The kind of stream. An odd tag is critical: the file cannot be restored faithfully without it.
    pub tag: u32,
    /// Its name.
    pub name: Blob,
    /// Its contents.
    pub content: Content<R>,
}

impl Entry {
    /// An entry without flags, extended attributes, streams or extensions.
    pub fn new(name: Blob, attributes: EntryAttributes, what: EntryContent) -> Self {
        let (unsettled, flags, xattrs, streams, more) = Default::default();
        Self { name, what, attributes, unsettled, flags, xattrs, streams, more }
    }

    /// Refuses an entry with a critical stream or extension that this program cannot restore.
    pub fn check_critical(&self) -> Result<(), DecodeError> {
        match self.streams.iter().find(|stream| stream.tag % 2 == 1) {
            Some(stream) => Err(DecodeError::UnknownExtension { what: "entry", tag: stream.tag }),
            None => self.more.check_critical("entry", &[]),
        }
    }

    /// Whether the entry has no unknown streams or extensions, critical or not.
    pub fn is_fully_understood(&self) -> bool {
        self.streams.is_empty() && self.more.has_only(&super::platform::ENTRY_TAGS)
    }

    /// The start of the last backup that could read the entry, if this snapshot has only taken it over from that one.
    pub fn kept_from(&self) -> Option<UnixMillis> {
        self.more.read("entry", KEPT_FROM_TAG).ok().flatten()
    }

    /// Marks the entry as an older version, or as current.
    pub fn set_kept_from(&mut self, time: Option<UnixMillis>) {
        match time {
            Some(time) => self.more.set(KEPT_FROM_TAG, &time),
            None => self.more.remove(KEPT_FROM_TAG),
        }
    }

    /// The contents of the file and of its streams.
    pub fn contents(&self) -> impl Iterator<Item = &Content> {
        let own = if let EntryContent::File { content, .. } = &self.what { Some(content) } else { None };
        own.into_iter().chain(self.streams.iter().map(|stream| &stream.content))
    }

    /// Validates the extended attributes, contents and branches.
    pub(super) fn check(&self) -> Result<(), DecodeError> {
        check_xattrs(&self.xattrs)?;
        self.contents().try_for_each(|content| {
            if content.len() <= list::INLINE_ITEMS_MAX {
                content::check(content)
            } else {
                Err(malformed("a file has more pieces than an entry holds"))
            }
        })?;
        match &self.what {
            EntryContent::File { len, content } if content::total_len(content) != *len => {
                Err(malformed("the pieces of a file do not add up to its length"))
            }
            EntryContent::Directory { content } => check_branches(content, list::INLINE_ITEMS_MAX),
            _ => Ok(()),
        }
    }
}

impl<R> Entry<R> {
    /// Converts all references. The second argument of `convert` is true for a node.
    pub(super) fn map<S, E>(self, convert: &mut impl FnMut(R, bool) -> Result<S, E>) -> Result<Entry<S>, E> {
        let Self { name, what, attributes, unsettled, flags, xattrs, streams, more } = self;
        let what = match what {
            EntryContent::File { len, content } => EntryContent::File { len, content: map_pieces(content, convert)? },
            EntryContent::Directory { content } => {
                let branches = content.into_iter().map(|branch| branch.map(convert));
                EntryContent::Directory { content: branches.collect::<Result<_, E>>()? }
            }
            EntryContent::Symlink { target } => EntryContent::Symlink { target },
            EntryContent::Fifo => EntryContent::Fifo,
            EntryContent::Socket => EntryContent::Socket,
            EntryContent::CharDevice { rdev } => EntryContent::CharDevice { rdev },
            EntryContent::BlockDevice { rdev } => EntryContent::BlockDevice { rdev },
            EntryContent::Other => EntryContent::Other,
        };
        let streams = streams.into_iter().map(|AlternateStream { tag, name, content }| {
            Ok(AlternateStream { tag, name, content: map_pieces(content, convert)? })
        });
        let streams = streams.collect::<Result<_, E>>()?;
        Ok(Entry { name, what, attributes, unsettled, flags, xattrs, streams, more })
    }
}

fn map_pieces<R, S, E>(
    content: Content<R>,
    convert: &mut impl FnMut(R, bool) -> Result<S, E>,
) -> Result<Content<S>, E> {
    content.into_iter().map(|piece| piece.map(convert)).collect()
}

/// A directory with nothing in it, and no name.
impl Default for Entry {
    fn default() -> Self {
        Self::new(Blob::default(), EntryAttributes::default(), EntryContent::Directory { content: Directory::new() })
    }
}

/// Refuses branches that are unsorted or too many.
fn check_branches(branches: &[Branch], most: usize) -> Result<(), DecodeError> {
    if branches.len() <= most && branches.is_sorted_by(|a, b| a.first < b.first) {
        Ok(())
    } else {
        Err(malformed("its nodes are too many or out of order"))
    }
}

/// One extended attribute.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Xattr {
    /// Its name with its namespace, as `user.comment`.
    pub name: Blob,
    /// Its value.
    pub value: Blob,
}

impl Xattr {
    /// Bytes of name and value.
    pub fn len(&self) -> usize {
        self.name.0.len() + self.value.0.len()
    }

    /// Whether it has neither name nor value.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Refuses extended attributes that are unsorted, badly named or too large.
fn check_xattrs(xattrs: &[Xattr]) -> Result<(), DecodeError> {
    let sorted = xattrs.is_sorted_by(|a, b| a.name < b.name);
    let named = xattrs.iter().all(|xattr| !xattr.name.0.is_empty() && !xattr.name.0.contains(&0));
    if sorted && named && xattrs.iter().map(Xattr::len).sum::<usize>() <= limits::XATTRS_BYTES_MAX {
        return Ok(());
    }
    Err(malformed("an entry's extended attributes are malformed"))
}

/// The attributes of an entry of any kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryAttributes {
    /// Permission bits with setuid, setgid and sticky: the low 12 bits of `st_mode`.
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Last change of content.
    pub mtime: FileTime,
    /// Last change of content or attributes.
    pub ctime: FileTime,
    /// The creation time, if the file system records one.
    pub birth: Option<FileTime>,
    /// The inode number.
    pub inode: u64,
    /// The index of its file system in the manifest. Device numbers are not used, since a reboot can change them.
    pub volume: u32,
    /// The link count. Files with a count above 1 and the same volume and inode are hard links of each other.
    pub links: u64,
}

/// The file type of an entry, with the data specific to it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EntryContent<R = ChunkRef> {
    /// A regular file.
    File {
        /// Length in bytes.
        len: u64,
        /// Its contents.
        content: Content<R>,
    },
    /// A directory.
    Directory {
        /// Its nodes.
        content: Directory<R>,
    },
    /// A symbolic link.
    Symlink {
        /// The unresolved target.
        target: Blob,
    },
    /// A named pipe.
    Fifo,
    /// A Unix socket.
    Socket,
    /// A character device.
    CharDevice {
        /// The device number.
        rdev: u64,
    },
    /// A block device.
    BlockDevice {
        /// The device number.
        rdev: u64,
    },
    /// Another type, described by a critical extension.
    Other,
}

/// Refuses a name that is too long or is not a single path component.
pub fn check_name(name: &[u8]) -> Result<(), DecodeError> {
    let refuse = |reason: &str| Err(DecodeError::Malformed { what: WHAT, reason: reason.into() });
    match name {
        b"" => refuse("an entry has no name"),
        b"." | b".." => refuse("an entry is named . or .."),
        _ if name.len() > limits::NAME_BYTES_MAX => refuse("an entry's name is too long"),
        _ if name.contains(&b'/') || name.contains(&0) => refuse("an entry's name has a slash or a NUL in it"),
        _ => Ok(()),
    }
}

/// Gathers the entries of one directory into nodes.
#[derive(Debug, Clone, Default)]
pub struct NodeBuilder {
    first: Blob,
    positions: ChunkPositions,
    body: Vec<u8>,
}

impl NodeBuilder {
    /// Adds the next entry, in order of names. Returns a whole node with its first name if it ends here.
    pub fn push(&mut self, entry: Entry) -> Option<(Blob, Node)> {
        if self.body.is_empty() {
            self.first.clone_from(&entry.name);
            self.body.push(NodeKind::Entries as u8);
        }
        let positions = &mut self.positions;
        let Ok(stored) =
            entry.map(&mut |reference, is_node| Ok::<_, Infallible>(positions.positioned(reference, is_node)));
        let start = self.body.len();
        codec::append(&stored, &mut self.body);
        let len = self.body.len();
        // An entry is a boundary with a probability of its size divided by `BOUNDARY_DISTANCE_BYTES`.
        let ends_here = || boundary_hash(&stored.name.0) * BOUNDARY_DISTANCE_BYTES < ((len - start) as u64) << 32;
        if len >= NODE_BYTES_MAX || len >= NODE_BYTES_MIN && ends_here() { self.finish() } else { None }
    }

    /// The needs of the unfinished node.
    pub fn needs(&self) -> &NodeNeeds {
        self.positions.needs()
    }

    /// The last node, if there is anything in it.
    pub fn finish(&mut self) -> Option<(Blob, Node)> {
        let Self { first, positions, body } = std::mem::take(self);
        (!body.is_empty()).then(|| (first, Node { needs: positions.finish(), body }))
    }
}

/// A 32-bit hash of a name, for choosing node boundaries.
fn boundary_hash(name: &[u8]) -> u64 {
    let [a, b, c, d, ..] = *blake3::hash(name).as_bytes();
    u32::from_le_bytes([a, b, c, d]).into()
}

/// The contents of a directory node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Names {
    /// Entries.
    Entries(Vec<Entry>),
    /// References to child nodes.
    Branches(Vec<Branch>),
}

/// Reads the node of a branch.
pub fn decode(node: &Node, branch: &Branch) -> Result<Names, DecodeError> {
    let names = match node.split_kind()? {
        (NodeKind::Entries, body) => Names::Entries(decode_entries(node, body)?),
        (NodeKind::Branches, body) => Names::Branches(decode_branches(node, body)?),
        (NodeKind::Pieces | NodeKind::Held, _) => return Err(malformed("it has no names")),
    };
    let first = match &names {
        Names::Entries(entries) => entries.first().map(|entry| &entry.name),
        Names::Branches(branches) => branches.first().map(|branch| &branch.first),
    };
    if first == Some(&branch.first) { Ok(names) } else { Err(malformed("its first name is not the expected one")) }
}

fn decode_branches(node: &Node, body: &[u8]) -> Result<Vec<Branch>, DecodeError> {
    let stored: Vec<Branch<PositionedRef>> = codec::decode(WHAT, body)?;
    let mut finder = ReferenceResolver::new(&node.needs);
    let branches = stored.into_iter().map(|branch| branch.map(&mut |stored, is_node| finder.resolve(stored, is_node)));
    let branches: Vec<Branch> = branches.collect::<Result<_, _>>()?;
    finder.finish()?;
    list::check_node(&branches)?;
    check_branches(&branches, usize::MAX).map(|()| branches)
}

/// Decodes and validates the entries of a node. Their names must strictly ascend.
fn decode_entries(node: &Node, mut rest: &[u8]) -> Result<Vec<Entry>, DecodeError> {
    let mut finder = ReferenceResolver::new(&node.needs);
    let mut entries: Vec<Entry> = Vec::new();
    while !rest.is_empty() {
        let (entry, after): (Entry<PositionedRef>, _) =
            postcard::take_from_bytes(rest).map_err(|error| malformed(&error.to_string()))?;
        let entry = entry.map(&mut |stored, is_node| finder.resolve(stored, is_node))?;
        check_name(&entry.name.0)?;
        entry.check()?;
        if entries.last().is_some_and(|last| last.name >= entry.name) {
            return Err(malformed("its names are not in order"));
        }
        entries.push(entry);
        rest = after;
    }
    finder.finish()?;
    Ok(entries)
}
