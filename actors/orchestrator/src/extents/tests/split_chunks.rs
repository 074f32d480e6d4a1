//! A database whose chunks are split, alone and beside documents.

use super::*;

const DATABASE_BYTES: usize = 600_000;
pub(super) const DATABASE_CHUNKER: Chunker = Chunker { min: 4 << 10, average: 16 << 10, max: 64 << 10 };

/// A machine whose database has been edited in nearly every chunk for four days.
struct Server {
    machine: Machine,
    database: Vec<u8>,
}

impl Server {
    async fn new(documents: u64) -> Self {
        let machine = Machine::with_chunker(DATABASE_CHUNKER);
        machine.write_documents(0..documents);
        let mut server = Self { machine, database: noise(1, DATABASE_BYTES) };
        for _ in 0..4 {
            server.edit("database", 60);
            assert_eq!(server.machine.back_up().await, NONE);
        }
        assert!(server.machine.trees.chunks.len() > 1500, "the database is not split");
        server
    }

    fn edit(&mut self, name: &str, places: u64) {
        let day = self.machine.world.history.len() as u64;
        for place in 0..places {
            self.database[pick(day << 32 | place, DATABASE_BYTES as u64) as usize] ^= 1;
        }
        self.machine.write(name, self.database.clone());
    }

    fn edit_evenly(&mut self, part: Range<usize>, distance: usize) {
        for offset in part.step_by(distance) {
            self.database[offset] ^= 1;
        }
        self.machine.write("database", self.database.clone());
    }
}

#[tokio::test]
async fn renaming_copying_restoring_and_a_busy_day_hold_nothing_but_encryption_does() {
    let mut server = Server::new(0).await;
    let older = server.database.clone();
    server.machine.remove("database");
    server.edit("renamed", 60);
    server.machine.back_up().await;
    server.edit("copy", 60);
    server.machine.remove("renamed");
    server.machine.back_up().await;
    server.edit("copy", 2000);
    server.machine.back_up().await;
    server.machine.write("copy", older.clone());
    server.machine.back_up().await;
    assert_eq!(server.machine.ever_held, BTreeSet::new());

    server.machine.write("copy", noise(2, DATABASE_BYTES));
    assert_eq!(server.machine.back_up().await, [8]);
    server.database = noise(3, DATABASE_BYTES);
    for _ in 0..3 {
        server.edit("copy", 60);
        assert!(server.machine.back_up().await.contains(&8), "another database has ended the hold");
    }
    server.machine.write("copy", older);
    assert_eq!(server.machine.back_up().await, NONE);
}

#[tokio::test]
async fn scattered_edits_of_a_quiet_database_lose_almost_nothing() {
    let machine = Machine::with_chunker(DATABASE_CHUNKER);
    let mut server = Server { machine, database: noise(1, DATABASE_BYTES) };
    server.edit("database", 0);
    server.machine.back_up().await;
    let tenth = DATABASE_BYTES / 10;
    for day in 0..10 {
        server.edit_evenly(day * tenth..(day + 1) * tenth, 4000);
        server.machine.back_up().await;
    }
    assert!(server.machine.trees.chunks.len() > 1000, "the database is not split");

    let size = server.machine.predecessor.unwrap().size;
    server.edit_evenly(0..DATABASE_BYTES, 6000);
    assert_eq!(server.machine.back_up().await, NONE);
    let lost = server.machine.unexplained;
    assert!(lost.bytes < size.bytes / 20, "{lost:?} of {size:?}");
}

#[tokio::test]
async fn a_restore_after_a_rotation_ends_the_hold() {
    let Server { mut machine, database } = Server::new(60).await;
    machine.write("database", noise(2, DATABASE_BYTES));
    assert_eq!(machine.back_up().await, [4]);
    machine.rotate();
    machine.write("database", database);
    assert_eq!(machine.back_up().await, NONE);
}

#[tokio::test]
async fn small_chunks_do_not_outnumber_the_documents_beside_them() {
    let mut server = Server::new(60).await;
    let with_database = server.machine.predecessor.unwrap().size;
    assert!((80..120).contains(&with_database.chunks), "{with_database:?}");

    // A compressed format is not counted as encrypted, so only the number of lost chunks can hold this.
    for number in 0..60 {
        server.machine.write(&format!("documents/{number}"), [&b"PK"[..], &noise(number, 300), &[0; 900]].concat());
    }
    server.edit("database", 60);
    assert_eq!(server.machine.back_up().await, [4]);

    server.machine.remove("database");
    server.machine.back_up().await;
    let without_database = server.machine.predecessor.unwrap().size;
    assert!((60..70).contains(&without_database.chunks) && without_database.bytes < 40_000, "{without_database:?}");
}

#[tokio::test]
async fn an_exclusion_explains_the_loss_of_split_chunks_and_no_other() {
    let Server { mut machine, .. } = Server::new(60).await;
    let rules = BackupRules { patterns: vec!["database".into()], ..BackupRules::default() };
    machine.rules =
        BackupRules { path_rules: vec![("/".into(), rules)], policy_revision: Some(2), ..BackupRules::default() };
    machine.remove("documents/0");
    assert_eq!(machine.back_up().await, NONE);
    assert!(machine.unexplained.chunks == 1 && machine.unexplained.bytes < 5000, "{:?}", machine.unexplained);
}
