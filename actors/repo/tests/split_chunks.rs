//! The chunks of a file that keeps changing are split, so that a backup stores little more than its changes.

use std::sync::Arc;

use protocol::{
    format::{chunk::Under, content::Piece, keys::IndexKeys, list::ListCursor, tree::EntryContent},
    record::{Chunker, Domain, Trust},
};
use repo::{BackupRun, BackupStream, ChunkIndex, RepoKeys, TreeReader};

use crate::support::{self, World, noise};

/// Sixteen times smaller than by default, so small chunks have about a kibibyte.
const CHUNKER: Chunker = Chunker { min: 16 << 10, average: 64 << 10, max: 256 << 10 };
const FILE_BYTES: usize = 2 << 20;
const FILE: &str = "/src/file";
/// The edits of a day reach nearly every whole chunk, and one small chunk in forty.
const EDITS: usize = 40;
/// A day's backup of the split file stores less than this, metadata included.
const DAILY_BYTES_MAX: usize = FILE_BYTES / 7;

/// A machine with one file of random bytes.
struct Server {
    world: World,
    content: Vec<u8>,
}

impl Server {
    /// Makes the first backup.
    async fn new(trust: Trust) -> Self {
        let mut world = World::with_chunker(CHUNKER);
        world.context.keys = Arc::new(support::keys(Domain { trust, ..support::domain(CHUNKER) }));
        let mut server = Self { world, content: noise(1, FILE_BYTES) };
        server.back_up_as(FILE).await;
        server
    }

    /// Also backs up the first change, which splits the chunks.
    async fn with_split_file(trust: Trust) -> Self {
        let mut server = Self::new(trust).await;
        server.edit(1);
        server.back_up_as(FILE).await;
        server
    }

    /// Replaces single bytes with `len` new ones.
    fn edit(&mut self, len: usize) {
        let day = self.world.history.len();
        for place in 0..EDITS {
            let offset = place * FILE_BYTES / EDITS + day * 3000;
            let changed = !self.content[offset];
            self.content.splice(offset..=offset, vec![changed; len]);
        }
    }

    /// Writes the file and backs it up. Returns the bytes that this has stored.
    async fn back_up_as(&mut self, path: &str) -> usize {
        self.world.files.write(path, self.content.clone());
        self.run(self.world.job(&["/src"])).await
    }

    async fn run(&mut self, job: BackupRun) -> usize {
        let bytes_before = self.world.objects.bytes("");
        let outcome = self.world.try_backup(job).await.unwrap();
        self.world.history.push(outcome);
        self.world.objects.bytes("") - bytes_before
    }

    fn new_chunks(&self) -> u64 {
        self.world.history.last().unwrap().stats.chunks_new
    }

    async fn assert_restores(&self, path: &str) {
        let target = format!("/out{}", self.world.history.len());
        let outcome = self.world.restore(None, &target).await.unwrap();
        assert_eq!(outcome.problems.count, 0, "{:?}", outcome.problems);
        assert!(self.world.files.read(format!("{target}{path}")) == self.content);
    }

    /// The pieces of the file in the newest snapshot, with its lists expanded.
    async fn pieces(&self) -> Vec<Piece> {
        let context = &self.world.context;
        let commit = self.world.history.last().unwrap().commit_facts.object;
        let root = repo::load_snapshot(context, commit).await.unwrap().manifest.root_directory();
        let trees = TreeReader::new(context.clone(), Arc::new(ChunkIndex::new(context.clone(), self.world.segments())));
        let path = [&b"src"[..], b"file"].map(|name| protocol::codec::blob::Blob(name.to_vec()));
        let entry = trees.find_path(root, &path).await.unwrap().unwrap();
        let EntryContent::File { content, .. } = entry.what else { unreachable!("it is a file") };
        let mut cursor = ListCursor::new(content);
        let mut pieces = Vec::new();
        while let Some(piece) = trees.next_piece(&mut cursor).await.unwrap() {
            pieces.push(piece);
        }
        pieces
    }
}

#[tokio::test]
async fn scattered_edits_store_little_from_the_second_change_on() {
    let mut server = Server::new(Trust::Trusting).await;
    server.edit(1);
    assert!(server.back_up_as(FILE).await > FILE_BYTES / 2, "the edits must reach most whole chunks");
    for _ in 0..2 {
        server.edit(1);
        let stored = server.back_up_as(FILE).await;
        assert!(stored < DAILY_BYTES_MAX, "{stored}");
    }
    server.assert_restores(FILE).await;
    assert!(server.world.verify_all_data().await.is_intact());
}

#[tokio::test]
async fn a_stream_in_which_rows_grow_stores_little() {
    let mut server = Server::new(Trust::Trusting).await;
    let mut stored = 0;
    for _ in 0..4 {
        server.edit(5);
        let stream = BackupStream::new("dump".into(), server.world.tap(server.content.clone(), false)).unwrap();
        stored = server.run(BackupRun { stream: Some(stream), ..server.world.job(&["/dump"]) }).await;
    }
    assert!(stored < DAILY_BYTES_MAX, "{stored}");
    server.assert_restores("/dump").await;
}

#[tokio::test]
async fn a_file_that_is_new_each_day_or_was_old_stays_in_whole_chunks() {
    let whole_chunks_max = (2 * FILE_BYTES / CHUNKER.average as usize) as u64;
    let mut server = Server::with_split_file(Trust::Trusting).await;
    for day in 2..6 {
        server.content = noise(day, FILE_BYTES);
        server.back_up_as(FILE).await;
        assert!(server.new_chunks() < whole_chunks_max, "{} on day {day}", server.new_chunks());
    }

    server.edit(1);
    server.world.files.write(FILE, server.content.clone());
    server.world.files.change(FILE, |metadata| metadata.ctime.secs += 40 * 24 * 3600);
    server.run(server.world.job(&["/src"])).await;
    assert!(server.new_chunks() < whole_chunks_max, "{}", server.new_chunks());
}

#[tokio::test]
async fn a_renamed_or_copied_file_finds_its_small_chunks() {
    let mut server = Server::with_split_file(Trust::Untrusting).await;
    server.world.files.unlink(FILE);
    for path in ["/src/renamed", "/src/a copy"] {
        server.edit(1);
        let stored = server.back_up_as(path).await;
        assert!(stored < DAILY_BYTES_MAX, "{stored} for {path}");
        server.assert_restores(path).await;
    }
}

#[tokio::test]
async fn a_restored_file_has_the_chunks_of_its_snapshot_again() {
    let mut server = Server::new(Trust::Trusting).await;
    let original = server.content.clone();
    let original_pieces = server.pieces().await;
    server.edit(1);
    server.back_up_as(FILE).await;

    server.world.files.write(FILE, original);
    server.world.files.change(FILE, |metadata| metadata.mtime.secs -= 1000);
    server.run(server.world.job(&["/src"])).await;
    assert!(server.pieces().await == original_pieces);
}

#[tokio::test]
async fn small_chunks_are_shared_only_among_trusting_members() {
    for trust in [Trust::Trusting, Trust::Untrusting] {
        let server = Server::with_split_file(trust).await;
        let pieces = server.pieces().await;
        let is_private = |piece: &&Piece| matches!(piece, Piece::Chunk(chunk) if matches!(chunk.under, Under::Own(_)));
        let private_count = pieces.iter().filter(is_private).count();
        assert!(if trust == Trust::Trusting { private_count == 0 } else { private_count > 1000 }, "{private_count}");
    }
}

#[tokio::test]
async fn small_chunks_keep_their_ids_after_a_rotation() {
    let mut server = Server::with_split_file(Trust::Trusting).await;
    let second = protocol::format::keys::Generation { number: 1, secret: [8; 32], ..support::generation() };
    let domain = Domain { generation: 1, ..support::domain(CHUNKER) };
    let author = support::author(server.world.context.keys.client(), 4, 7);
    let keys = RepoKeys::new(domain, author, &[support::generation(), second], IndexKeys::new([6; 32]));
    server.world.context.keys = Arc::new(keys.unwrap());
    server.edit(1);
    let stored = server.back_up_as(FILE).await;
    assert!(stored < DAILY_BYTES_MAX, "{stored}");
    server.assert_restores(FILE).await;
}
