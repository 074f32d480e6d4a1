//! The cache of tree nodes. foyer would take 4 KiB for each, and most have a few hundred bytes.
//!
//! Nodes are appended to the newer of two generations. When that is full, the older one is emptied and takes its place.
//! A node that is read from the older one is appended again, so the directories that backups still use stay cached.
//! Nodes are found by their ids, which a prune or a merge of the index does not change.
//!
//! A generation is a file of nodes and a table. The table begins with the generation's number (u64), and has for each
//! node the first 8 bytes of its id, its offset (u32) and its length (u32), all little-endian.
//!
//! Invariant: nothing is synced. After a crash a node may be missing or wrong, and its reader verifies it.

use std::{collections::BTreeMap, fs::File, io, path::Path};

use protocol::format::chunk::ENCRYPTED_MAX;

use super::temporary::SharedFile;
use crate::os;

const HEADER_BYTES: u64 = 8;
const ROW_BYTES: usize = 16;
/// The nodes of one generation, whose locations take about 30 MB of memory.
const GENERATION_NODES_MAX: u64 = 1 << 20;
/// New nodes are written once they have this many bytes.
const BUFFER_BYTES: usize = 64 << 10;

/// The two generations. Calls block.
#[derive(Debug)]
pub struct NodeCache {
    newer: CacheGeneration,
    older: CacheGeneration,
    generation_bytes: u64,
}

#[derive(Debug)]
struct CacheGeneration {
    number: u64,
    nodes: AppendedFile,
    table: AppendedFile,
    /// The offset and length of each node.
    locations: BTreeMap<u64, (u32, u32)>,
}

/// A file with the bytes that have yet to be appended to it.
#[derive(Debug)]
struct AppendedFile {
    file: SharedFile,
    written_bytes: u64,
    buffer: Vec<u8>,
}

impl NodeCache {
    /// Opens a cache of at most `bytes_max` in a directory that the caller has locked.
    pub fn open(directory: &Path, bytes_max: u64) -> io::Result<Self> {
        let mut generations = [CacheGeneration::open(directory, "a")?, CacheGeneration::open(directory, "b")?];
        generations.sort_by_key(|generation| generation.number);
        let [older, newer] = generations;
        Ok(Self { newer, older, generation_bytes: (bytes_max / 2).min(u32::MAX.into()) })
    }

    /// Whether `get` may find this node. It does not block.
    pub fn contains(&self, id: &[u8; 32]) -> bool {
        [&self.newer, &self.older].iter().any(|generation| generation.locations.contains_key(&location_key(id)))
    }

    pub fn get(&mut self, id: &[u8; 32]) -> Option<Vec<u8>> {
        if let Some(node) = self.newer.get(location_key(id)) {
            return Some(node);
        }
        let node = self.older.get(location_key(id))?;
        // Move the node to the newer generation. If that fails, it is still returned.
        let _ = self.insert(id, &node);
        Some(node)
    }

    /// Adds a node to the newer generation. If that is full, the older one is emptied first and takes its place.
    pub fn insert(&mut self, id: &[u8; 32], node: &[u8]) -> io::Result<()> {
        if self.newer.get(location_key(id)).is_some_and(|cached| cached == node) {
            return Ok(());
        }
        let is_full = self.newer.nodes.len() + node.len() as u64 > self.generation_bytes
            || self.newer.table.len() >= GENERATION_NODES_MAX * ROW_BYTES as u64;
        if is_full {
            self.flush()?;
            self.older.clear_and_renumber(self.newer.number.wrapping_add(1))?;
            std::mem::swap(&mut self.newer, &mut self.older);
        }
        // The buffer does not grow while the disk is full.
        if self.newer.nodes.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        self.newer.append(location_key(id), node);
        self.older.locations.remove(&location_key(id));
        Ok(())
    }

    pub fn flush(&mut self) -> io::Result<()> {
        self.newer.nodes.flush()?;
        self.newer.table.flush()
    }
}

fn location_key(id: &[u8; 32]) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|index| id[index]))
}

impl CacheGeneration {
    fn open(directory: &Path, name: &str) -> io::Result<Self> {
        let nodes = AppendedFile::open(&directory.join(format!("nodes-{name}")))?;
        let table = AppendedFile::open(&directory.join(format!("nodes-{name}-table")))?;
        let mut generation = Self { number: 0, nodes, table, locations: BTreeMap::new() };

        let mut bytes =
            vec![0; generation.table.len().min(HEADER_BYTES + GENERATION_NODES_MAX * ROW_BYTES as u64) as usize];
        generation.table.file.read_at(0, &mut bytes)?;
        let Some((number, rows)) = bytes.split_first_chunk() else {
            generation.clear_and_renumber(0)?;
            return Ok(generation);
        };
        // The next row overwrites one that a crash has cut short.
        let (rows, _) = rows.as_chunks::<ROW_BYTES>();
        generation.table.written_bytes = HEADER_BYTES + (rows.len() * ROW_BYTES) as u64;
        generation.number = u64::from_le_bytes(*number);
        let rows = rows.iter().map(|row| u128::from_le_bytes(*row));
        // From its lowest bits up, a row holds the key, the offset and the length.
        generation.locations = rows.map(|row| (row as u64, ((row >> 64) as u32, (row >> 96) as u32))).collect();
        Ok(generation)
    }

    fn clear_and_renumber(&mut self, number: u64) -> io::Result<()> {
        self.locations.clear();
        self.table.clear()?;
        self.nodes.clear()?;
        self.number = number;
        self.table.buffer.extend(number.to_le_bytes());
        Ok(())
    }

    fn get(&self, key: u64) -> Option<Vec<u8>> {
        let (offset, len) = *self.locations.get(&key).filter(|(_, len)| *len as usize <= ENCRYPTED_MAX)?;
        self.nodes.read(offset.into(), len as usize)
    }

    fn append(&mut self, key: u64, node: &[u8]) {
        let offset = self.nodes.len() as u32;
        let len = node.len() as u32;
        self.nodes.buffer.extend_from_slice(node);
        self.table.buffer.extend(key.to_le_bytes());
        self.table.buffer.extend(offset.to_le_bytes());
        self.table.buffer.extend(len.to_le_bytes());
        self.locations.insert(key, (offset, len));
    }
}

impl AppendedFile {
    fn open(path: &Path) -> io::Result<Self> {
        // A planted link must not make root truncate another file.
        let file: File = os::open_plain_file(path, true)?.ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self { written_bytes: file.metadata()?.len(), file: SharedFile::new(file), buffer: Vec::new() })
    }

    fn len(&self) -> u64 {
        self.written_bytes + self.buffer.len() as u64
    }

    fn read(&self, offset: u64, len: usize) -> Option<Vec<u8>> {
        if let Some(start) = offset.checked_sub(self.written_bytes) {
            return Some(self.buffer.get(start as usize..)?.get(..len)?.to_vec());
        }
        let mut bytes = vec![0; len];
        self.file.read_at(offset, &mut bytes).ok().map(|()| bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.write_at(self.written_bytes, &self.buffer)?;
        self.written_bytes = self.len();
        self.buffer.clear();
        Ok(())
    }

    fn clear(&mut self) -> io::Result<()> {
        self.written_bytes = 0;
        self.buffer.clear();
        self.file.truncate()
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, ops::Range};

    use super::*;

    const CAPACITY: u64 = 1 << 20;

    fn id(number: u32) -> [u8; 32] {
        *blake3::hash(&number.to_le_bytes()).as_bytes()
    }

    /// Runs a command that needs these nodes of 256 bytes, and returns the number of misses.
    fn misses(directory: &Path, numbers: Range<u32>) -> usize {
        let mut cache = NodeCache::open(directory, CAPACITY).unwrap();
        let mut misses = 0;
        for id in numbers.map(id) {
            if cache.get(&id) != Some(id.repeat(8)) {
                misses += 1;
                cache.insert(&id, &id.repeat(8)).unwrap();
            }
        }
        cache.flush().unwrap();
        misses
    }

    #[test]
    fn nodes_in_use_stay_while_ten_times_the_capacity_passes_through() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(misses(directory.path(), 0..1500), 1500);
        for command in 10..110 {
            assert_eq!(misses(directory.path(), command * 410..(command + 1) * 410), 410);
            assert_eq!(misses(directory.path(), 0..1500), 0, "command {command}");
        }
        let bytes: u64 = fs::read_dir(&directory).unwrap().map(|it| it.unwrap().metadata().unwrap().len()).sum();
        assert!(bytes < CAPACITY * 11 / 10, "{bytes}");
    }

    #[test]
    fn truncated_files_cost_one_miss_for_each_lost_node() {
        for (name, len) in [("nodes-b", 1000), ("nodes-b-table", 1001), ("nodes-b-table", 3)] {
            let directory = tempfile::tempdir().unwrap();
            misses(directory.path(), 0..500);
            File::options().write(true).open(directory.path().join(name)).unwrap().set_len(len).unwrap();
            assert!(misses(directory.path(), 0..500) > 400);
            assert_eq!(misses(directory.path(), 0..500), 0);
        }
    }
}
