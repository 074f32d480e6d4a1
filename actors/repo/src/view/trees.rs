//! Reads tree nodes from the cache, or else from the storage, a whole tree pack at a time.
//!
//! Invariant: every node, cached or stored, is verified against its reference, so damage yields an error and never a
//! false entry.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use protocol::{
    codec::blob::Blob,
    format::{
        chunk::{self, ChunkRef},
        content::{self, Piece, PieceList},
        list::Cursor,
        node::{self, Needs, Node},
        tree::{self, Branch, Directory, Entry, Names, What},
    },
    ids::ChunkId,
    limits,
    names::ObjectName,
};

use crate::{
    context::Context,
    decrypt::ChunkDecryptor,
    error::{Kind, RepoError},
    index::{Home, Index},
    own_files::relay,
};

/// Tree packs kept in memory: trees are read in about the order they were written.
const PACKS_KEPT: usize = 3;
/// A pack up to this length is read whole when one tree chunk of it is asked for.
pub(super) const PACK_WHOLE_MAX: u32 = 2 * limits::TREE_PACK_BYTES_TARGET as u32;

/// Decrypts and verifies a node.
type Open<'a, T> = dyn FnMut(&[u8]) -> Result<T, RepoError> + Send + 'a;

/// Packs that were read.
#[derive(Default)]
struct Packs {
    /// The most recently fetched whole packs.
    whole: VecDeque<(ObjectName, Bytes)>,
    /// Damaged packs, which are read by range instead.
    in_parts: BTreeSet<ObjectName>,
}

impl Packs {
    fn keep(&mut self, name: ObjectName, bytes: Bytes) {
        self.whole.push_back((name, bytes));
        if self.whole.len() > PACKS_KEPT {
            self.whole.pop_front();
        }
    }

    fn read_in_parts(&mut self, name: ObjectName) {
        self.whole.retain(|(kept, _)| *kept != name);
        self.in_parts.insert(name);
    }
}

/// Reads tree chunks.
pub struct TreeReader {
    context: Context,
    index: Arc<Index>,
    packs: Mutex<Packs>,
    /// Tree chunks read since the last [`TreeReader::take_read`], if recording is enabled.
    read: Option<Mutex<Vec<ChunkId>>>,
}

impl TreeReader {
    /// Resolves chunks by `index`.
    pub fn new(context: Context, index: Arc<Index>) -> Self {
        Self { context, index, packs: Mutex::default(), read: None }
    }

    /// Remembers which chunks it read.
    pub fn remembering(self) -> Self {
        Self { read: Some(Mutex::default()), ..self }
    }

    /// The tree chunks that were read since the last call.
    pub fn take_read(&self) -> Vec<ChunkId> {
        let read =
            self.read.as_ref().map(|read| std::mem::take(&mut *read.lock().unwrap_or_else(PoisonError::into_inner)));
        read.unwrap_or_default()
    }

    /// Reads a node from the cache, or else from the first location whose bytes `open` accepts.
    async fn read<T>(&self, id: &ChunkId, open: &mut Open<'_, T>) -> Result<T, RepoError> {
        if let Some(agent) = &self.context.relay {
            return open(&Box::pin(relay::node(&**agent, id)).await?.0);
        }
        let mut shared = self.context.keys.excerpt.iter().flat_map(|excerpt| &excerpt.nodes);
        if let Some(sealed) = shared.find(|sealed| chunk::id_of(&sealed.0) == *id) {
            return open(&sealed.0);
        }
        if let Some(sealed) = self.context.cache.get(&id.0).await
            && let Ok(opened) = open(&sealed)
        {
            return Ok(opened);
        }
        let first = self.index.find_all(std::slice::from_ref(id)).await?.pop().flatten();
        let Some(first) = first else { return Err(missing(&self.index, id).await?) };
        let mut damage = match self.open_at(&first, id, open).await? {
            Ok(opened) => return Ok(opened),
            Err(damage) => damage,
        };
        let mut tried = vec![first];
        for is_last in [false, true] {
            let homes = if is_last { self.index.last_locations(id).await? } else { self.index.homes(id).await? };
            for home in homes {
                if tried.contains(&home) {
                    continue;
                }
                tried.push(home);
                match self.open_at(&home, id, open).await? {
                    Ok(opened) => return Ok(opened),
                    Err(other) => damage = other,
                }
            }
        }
        Err(damage)
    }

    /// Reads a node from one location. The inner error is damage; the outer one is a failed request.
    async fn open_at<T>(
        &self,
        home: &Home,
        id: &ChunkId,
        open: &mut Open<'_, T>,
    ) -> Result<Result<T, RepoError>, RepoError> {
        let pack = self.context.keys.pack(home.pack.name);
        let mut opened = self.open_once(home, id, open).await;
        if opened.as_ref().is_err_and(|error| error.kind == Kind::Corrupt) {
            // Retry by range: the damage may be elsewhere in the pack, or only in the response.
            self.packs().read_in_parts(home.pack.name);
            self.context.objects.find_intact(&pack).await;
            opened = self.open_once(home, id, open).await;
        }
        match opened {
            Ok(opened) => Ok(Ok(opened)),
            Err(error) if matches!(error.kind, Kind::Corrupt | Kind::NotFound) => {
                self.context.damaged.add(pack);
                let named = RepoError::corrupt(format!("{pack} is damaged at tree chunk {id}"));
                Ok(Err(named.because(error)))
            }
            Err(error) => Err(error),
        }
    }

    async fn open_once<T>(&self, home: &Home, id: &ChunkId, open: &mut Open<'_, T>) -> Result<T, RepoError> {
        let sealed = self.sealed(home).await?;
        let opened = open(&sealed)?;
        // A copy, so that the cache does not keep a whole pack alive.
        self.context.cache.insert(id.0, Bytes::copy_from_slice(&sealed));
        Ok(opened)
    }

    fn packs(&self) -> MutexGuard<'_, Packs> {
        self.packs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn sealed(&self, home: &Home) -> Result<Bytes, RepoError> {
        let key = self.context.keys.pack(home.pack.name);
        let name = home.pack.name;
        let range = home.offset as usize..home.offset as usize + home.len as usize;
        if home.pack.len > PACK_WHOLE_MAX || self.packs().in_parts.contains(&name) {
            return self.context.objects.get(&key, Some(range.start as u64..range.end as u64)).await;
        }
        let kept = self.packs().whole.iter().find(|(kept, _)| *kept == name).map(|(_, bytes)| bytes.clone());
        let bytes = match kept {
            Some(bytes) => bytes,
            None => {
                let got = self.context.objects.get(&key, None).await;
                // Later backups must not reuse a pack that cannot be read completely.
                let bytes = got.inspect_err(|error| {
                    if error.kind == Kind::Corrupt {
                        self.context.damaged.add(key);
                    }
                })?;
                self.packs().keep(name, bytes.clone());
                bytes
            }
        };
        if bytes.len() < range.end {
            return Err(RepoError::corrupt(format!("{key} is truncated")));
        }
        Ok(bytes.slice(range))
    }

    async fn open(&self, reference: &ChunkRef) -> Result<Node, RepoError> {
        let mut opener = ChunkDecryptor::new()?;
        if let Some(read) = &self.read {
            read.lock().unwrap_or_else(PoisonError::into_inner).push(reference.id);
        }
        self.read(&reference.id, &mut |sealed| opener.open_node(&self.context.keys, sealed, reference)).await
    }

    /// The stored bytes of a node, checked against its id.
    pub(crate) async fn encrypted(&self, id: &ChunkId) -> Result<Vec<u8>, RepoError> {
        self.read(id, &mut |sealed| check_id(id, sealed).map(|()| sealed.to_vec())).await
    }

    /// Reads one node of a directory.
    pub async fn names(&self, branch: &Branch) -> Result<Names, RepoError> {
        if let Some(agent) = &self.context.relay
            && agent.excerpt_node(&branch.node.id).is_none()
        {
            return agent.names(branch).await;
        }
        let node = self.open(&branch.node).await?;
        tree::decode(&node, branch).map_err(|error| RepoError::decoding(format_args!("tree {}", branch.node.id), error))
    }

    /// The pieces of a list.
    pub async fn pieces(&self, list: &PieceList) -> Result<Vec<Piece>, RepoError> {
        let node = self.open(&list.node).await?;
        content::decode(&node, list)
            .map_err(|error| RepoError::decoding(format_args!("chunk list {}", list.node.id), error))
    }

    /// The chunks that a node needs.
    pub async fn needs(&self, id: &ChunkId) -> Result<Needs, RepoError> {
        let open = &mut |sealed: &[u8]| {
            if chunk::id_of(sealed) == *id {
                let secrets = &self.context.keys.secrets;
                let earlier = || secrets.all_own().skip(1).find_map(|own| node::needs(own.nodes.keeper(), sealed).ok());
                let needs = node::needs(secrets.own.nodes.keeper(), sealed).or_else(|error| earlier().ok_or(error));
                needs.map_err(|error| RepoError::decoding(format_args!("tree {id}"), error))
            } else {
                Err(RepoError::corrupt(format!("the bytes of tree {id} do not match its id")))
            }
        };
        self.read(id, open).await
    }

    /// The next piece of a file, with nested lists expanded.
    pub async fn next_piece(&self, cursor: &mut Cursor<Piece>) -> Result<Option<Piece>, RepoError> {
        while let Some(piece) = cursor.next() {
            match &piece {
                Piece::List(list) => cursor.enter(self.pieces(list).await?),
                _ => return Ok(Some(piece)),
            }
        }
        Ok(None)
    }

    /// The entry at a path below a directory, if it exists. Fails if a node on that path is unreadable.
    pub async fn find(&self, directory: Directory, path: &[Blob]) -> Result<Option<Entry>, RepoError> {
        let mut directory = directory;
        let mut found = None;
        for name in path {
            let mut entry = self.entry(directory.clone(), name).await?;
            // A path that starts with a Windows drive may be typed in any case.
            if entry.is_none() && crate::paths::drive_directory(&path[0].0).is_some() {
                entry = Box::pin(crate::spelling::find_alike(self, directory, name)).await?;
            }
            let Some(entry) = entry else { return Ok(None) };
            directory = match &entry.what {
                What::Directory { content } => content.clone(),
                // There is nothing below it.
                _ => Directory::new(),
            };
            found = Some(entry);
        }
        Ok(found)
    }

    /// The entry of this name in a directory: only the nodes that lead to it are read.
    async fn entry(&self, directory: Directory, name: &Blob) -> Result<Option<Entry>, RepoError> {
        let mut branches = directory;
        loop {
            let at = branches.partition_point(|branch| branch.first <= *name);
            let Some(branch) = at.checked_sub(1).and_then(|at| branches.get(at)) else { return Ok(None) };
            match self.names(branch).await? {
                Names::Branches(below) => branches = below,
                Names::Entries(mut entries) => {
                    let found = entries.binary_search_by(|entry| entry.name.cmp(name));
                    return Ok(found.ok().map(|at| entries.swap_remove(at)));
                }
            }
        }
    }
}

/// Verifies stored bytes without a key.
pub(super) fn check_id(id: &ChunkId, sealed: &[u8]) -> Result<(), RepoError> {
    if chunk::id_of(sealed) == *id {
        Ok(())
    } else {
        Err(RepoError::corrupt(format!("the bytes of chunk {id} do not match its id")))
    }
}

/// The error of a chunk that no segment knows.
pub async fn missing(index: &Index, id: &ChunkId) -> Result<RepoError, RepoError> {
    let error = RepoError::corrupt(format!("chunk {id} is in no index segment"));
    Ok(match &index.damaged_so_far()[..] {
        [] => error,
        [(name, cause), ..] => {
            RepoError::corrupt(format!("chunk {id} is in no index segment, and segment {name} cannot be read"))
                .because(cause.clone())
        }
    })
}

/// The entries of one directory, in order, a node at a time.
pub struct DirectoryStream {
    cursor: Cursor<Branch>,
    entries: std::vec::IntoIter<Entry>,
    last: Option<Blob>,
    /// Names up to and including this one are skipped.
    after: Option<Blob>,
}

impl DirectoryStream {
    /// At the first entry.
    pub fn new(directory: Directory) -> Self {
        Self::after(directory, None)
    }

    /// Starts at the first entry whose name follows `after`, without reading the nodes before it.
    pub fn after(directory: Directory, after: Option<Blob>) -> Self {
        let cursor = Cursor::new(branches_from(directory, after.as_ref()));
        Self { cursor, entries: Vec::new().into_iter(), last: None, after }
    }

    /// The next entry. After an error, the next call continues past the unreadable node.
    pub async fn next(&mut self, trees: &TreeReader) -> Result<Option<Entry>, RepoError> {
        loop {
            if let Some(entry) = self.entries.next() {
                if self.after.as_ref().is_some_and(|after| *after >= entry.name) {
                    continue;
                }
                if self.last.as_ref().is_some_and(|last| *last >= entry.name) {
                    return Err(RepoError::corrupt("a directory's entries are out of order"));
                }
                self.last = Some(entry.name.clone());
                return Ok(Some(entry));
            }
            let Some(branch) = self.cursor.next() else { return Ok(None) };
            match trees.names(&branch).await? {
                Names::Entries(entries) => self.entries = entries.into_iter(),
                Names::Branches(branches) => self.cursor.enter(branches_from(branches, self.after.as_ref())),
            }
        }
    }
}

/// Drops the branches that hold only names before `name`.
fn branches_from(mut branches: Vec<Branch>, name: Option<&Blob>) -> Vec<Branch> {
    let before = name.map_or(0, |name| branches.partition_point(|branch| branch.first <= *name));
    branches.drain(..before.saturating_sub(1));
    branches
}
