//! Verifies that each chunk is intact and is where the index says.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use protocol::{
    format::{chunk::ChunkRef, index::PackRow, pack::Row},
    ids::ChunkId,
    names::ObjectName,
};

use super::{
    ReadData, TABLES_IN_FLIGHT, Verifier, local,
    packs::read_table,
    report::{Cost, Thing, culprit},
    sample::Choice,
};
use crate::{
    error::{Kind, RepoError},
    index::Home,
    packs::{RangeLimits, join_ranges},
    view::{
        downloads::{BATCH_BYTES, BATCHES_IN_FLIGHT},
        fetch::Fetched,
    },
};

/// Chunks to be checked, and the files that need them.
#[derive(Default)]
pub struct Wave {
    /// Chunks of files.
    pub data: Vec<(ChunkRef, usize)>,
    /// Chunks of trees, which were read and opened already.
    pub trees: Vec<(ChunkId, usize)>,
    /// The paths that `data` and `trees` refer to by index.
    pub files: Vec<String>,
}

/// A chunk that must be found.
struct Wanted {
    id: ChunkId,
    file: usize,
    /// Whether it is of a file, and not of a tree.
    is_data: bool,
    /// The pack that should have it, and cannot be read.
    lost_in: Option<ObjectName>,
}

/// A chunk whose data is read.
struct Chosen {
    reference: ChunkRef,
    file: usize,
    home: Home,
}

impl Verifier {
    pub(super) async fn check(&mut self, wave: Wave) -> Result<(), RepoError> {
        let mut fresh: Vec<(ChunkRef, usize)> = Vec::new();
        for (reference, file) in &wave.data {
            if self.checked.insert(&reference.id) {
                fresh.push((*reference, *file));
            }
        }
        self.report.chunks += fresh.len() as u64;
        self.report.bytes += fresh.iter().map(|(reference, _)| u64::from(reference.len)).sum::<u64>();
        let mut wanted: Vec<Wanted> = fresh
            .iter()
            .map(|(reference, file)| Wanted { id: reference.id, file: *file, is_data: true, lost_in: None })
            .collect();
        for (id, file) in &wave.trees {
            if self.checked.insert(id) {
                wanted.push(Wanted { id: *id, file: *file, is_data: false, lost_in: None });
            }
        }
        while !wanted.is_empty() {
            wanted = self.resolve(wanted, &wave.files).await?;
        }
        self.read(fresh, &wave.files).await?;
        for (reference, file) in &wave.data {
            if let Some(thing) = self.bad.get(&reference.id).cloned() {
                self.damage(&thing, &RepoError::corrupt("damaged"), Cost::Files, Some(&wave.files[*file]));
            }
        }
        Ok(())
    }

    fn blame(&mut self, id: ChunkId, thing: Thing, error: &RepoError, file: &str) {
        self.damage(&thing, error, Cost::Files, Some(file));
        self.remember(id, thing);
    }

    fn remember(&mut self, id: ChunkId, thing: Thing) {
        if self.bad.len() < super::BAD_MAX {
            self.bad.insert(id, thing);
        }
    }

    /// Finds the chunks in the index, and compares with the packs' own tables. Returns those of packs
    /// that turned out to be unreadable: they may be somewhere else as well.
    async fn resolve(&mut self, wanted: Vec<Wanted>, files: &[String]) -> Result<Vec<Wanted>, RepoError> {
        let ids: Vec<ChunkId> = wanted.iter().map(|wanted| wanted.id).collect();
        let homes = self.index.find_all(&ids).await?;
        let mut by_pack: BTreeMap<PackRow, Vec<(Home, Wanted)>> = BTreeMap::new();
        for (mut chunk, home) in wanted.into_iter().zip(homes) {
            let unread = home.map(|home| home.pack.name).filter(|pack| self.unread.contains_key(pack));
            chunk.lost_in = unread.or(chunk.lost_in);
            match (home.filter(|_| unread.is_none()), chunk.lost_in) {
                (Some(home), _) => by_pack.entry(home.pack).or_default().push((home, chunk)),
                (None, Some(pack)) => {
                    let error = self.unread[&pack].clone();
                    self.blame(chunk.id, Thing::Object(self.context.keys.pack(pack)), &error, &files[chunk.file]);
                }
                (None, None) => {
                    let unreadable = self.index.damaged_so_far();
                    let thing = culprit(&self.context.keys, &unreadable, &chunk.id.to_string());
                    let error = match unreadable.into_iter().next() {
                        Some((_, error)) => error,
                        None => RepoError::corrupt("it is in no index segment"),
                    };
                    self.blame(chunk.id, thing, &error, &files[chunk.file]);
                }
            }
        }
        let mut elsewhere = Vec::new();
        let context = self.context.clone();
        let index = self.index.clone();
        let data_tables = self.tables.clone();
        let is_check = matches!(self.read_data, ReadData::Slice { .. });
        let mut reads = Vec::new();
        for (pack, chunks) in by_pack {
            let has_data = chunks.iter().any(|(_, chunk)| chunk.is_data);
            if has_data && self.chooser.choose(&pack.name, &*context.rng) == Choice::Chosen {
                self.report.reads(context.keys.pack(pack.name));
            }
            // The index returns a suspect pack only for chunks that have no other copy. No check may pass over that.
            let is_due = self.chooser.is_chosen(&pack.name) || index.avoids(&pack.name);
            if is_check && has_data && !is_due {
                continue;
            }
            reads.push((pack, has_data, chunks));
        }
        let mut tables = stream::iter(reads)
            .map(|(pack, has_data, chunks)| {
                let table = read_table(&context, if has_data { &data_tables } else { &index.spool }, pack);
                async move { (pack, table.await, chunks) }
            })
            .buffered(TABLES_IN_FLIGHT);
        while let Some((pack, table, chunks)) = tables.next().await {
            self.report.packs += u64::from(self.met.insert(pack.name));
            match table {
                Ok(rows) => {
                    // An intact table says nothing about the chunks of a pack that is known to be damaged.
                    if index.avoids(&pack.name) {
                        self.odd.insert(pack.name);
                    }
                    self.compare(&rows, chunks, files);
                }
                Err((error, _)) if is_check && error.is_intended_archive() => _ = self.archived.insert(pack.name),
                Err((error, cost)) if local(&error) => {
                    let key = context.keys.pack(pack.name);
                    if cost == Cost::Files {
                        // This makes the index return other copies of its chunks.
                        context.damaged.add(key);
                        // The index keeps naming a lost pack after a backup has stored its chunks again. It counts
                        // only if some chunk has no other home, but the orchestrators hear of it in any case.
                        if error.kind != Kind::NotFound {
                            self.damage(&Thing::Object(key), &error, Cost::Nothing, None);
                        }
                        self.unread.insert(pack.name, error);
                        let lost = chunks.into_iter().map(|(_, chunk)| Wanted { lost_in: Some(pack.name), ..chunk });
                        elsewhere.extend(lost);
                        continue;
                    }
                    // Its chunks may still be intact, so read them.
                    self.odd.insert(pack.name);
                    for (_, chunk) in chunks {
                        self.damage(&Thing::Object(key), &error, cost, Some(&files[chunk.file]));
                    }
                }
                Err((error, _)) => return Err(error),
            }
        }
        Ok(elsewhere)
    }

    fn compare(&mut self, rows: &[Row], chunks: Vec<(Home, Wanted)>, files: &[String]) {
        for (home, Wanted { id, file, .. }) in chunks {
            let wanted = Row { id, offset: home.offset, len: home.len };
            let row = rows.binary_search_by_key(&home.offset, |row| row.offset).ok().map(|at| rows[at]);
            if row != Some(wanted) {
                let error = RepoError::corrupt("its table of contents does not match the index");
                self.blame(id, Thing::Object(self.context.keys.pack(home.pack.name)), &error, &files[file]);
            }
        }
    }

    /// Fetches and decrypts the chunks in sampled packs, in suspect ones, and in those with a damaged header or table.
    async fn read(&mut self, fresh: Vec<(ChunkRef, usize)>, files: &[String]) -> Result<(), RepoError> {
        if matches!(self.read_data, ReadData::Nothing | ReadData::Slice { percent: 0, .. }) && self.odd.is_empty() {
            return Ok(());
        }
        let ids: Vec<ChunkId> = fresh.iter().map(|(reference, _)| reference.id).collect();
        let homes = self.index.find_all(&ids).await?;
        let located = fresh.into_iter().zip(homes);
        let located = located.filter_map(|((reference, file), home)| Some(Chosen { reference, file, home: home? }));
        let batches = in_pack_order(located.filter(|chunk| self.reads_data_of(&chunk.home.pack.name)).collect());

        let references: Vec<Vec<ChunkRef>> =
            batches.iter().map(|batch| batch.iter().map(|chunk| chunk.reference).collect()).collect();
        let downloads = &*self.downloads.clone();
        let deliveries = downloads.plan(&references).await?;
        let mut loads = stream::iter(deliveries.into_iter().zip(references))
            .map(|(delivery, references)| async move { downloads.load(delivery, &references).await })
            .buffered(BATCHES_IN_FLIGHT)
            .zip(stream::iter(batches));
        while let Some((fetched, batch)) = loads.next().await {
            self.record_read(fetched?, batch, files);
        }
        Ok(())
    }

    fn reads_data_of(&self, pack: &ObjectName) -> bool {
        self.odd.contains(pack) || self.chooser.is_chosen(pack) && !self.archived.contains(pack)
    }

    fn record_read(&mut self, mut fetched: Fetched, batch: Vec<Chosen>, files: &[String]) {
        self.progress.bytes_moved.add(fetched.bytes_fetched);
        for (pack, error) in std::mem::take(&mut fetched.damaged) {
            self.damage(&Thing::Object(self.context.keys.pack(pack)), &error, Cost::Nothing, None);
        }
        for Chosen { reference, file, home } in batch {
            match fetched.chunks.remove(&reference.id) {
                Some(Ok(plain)) => {
                    self.report.bytes_read += plain.len() as u64;
                    self.progress.bytes.add(plain.len() as u64);
                }
                Some(Err(error)) => {
                    self.blame(
                        reference.id,
                        Thing::Object(self.context.keys.pack(home.pack.name)),
                        &error,
                        &files[file],
                    );
                }
                None => {}
            }
        }
    }
}

/// Divides chunks into batches in the order of their packs, in which none has to be spooled.
fn in_pack_order(mut chunks: Vec<Chosen>) -> Vec<Vec<Chosen>> {
    chunks.sort_unstable_by_key(|chunk| chunk.home);
    let limits = RangeLimits { gap: u32::MAX, len: u32::MAX, plain_len: BATCH_BYTES as u64 };
    join_ranges(chunks, limits, |it| (it.home.pack.name, it.home.offset, it.home.len, it.reference.len))
}
