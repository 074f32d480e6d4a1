//! Places where the product may behave in a way that is legal but rare.

use crate::names::named;

named! {
    /// One such place.
    Point {
        /// The proposer ends a batch although more commands would fit.
        EntryOfOne,
        /// The proposer waits before it proposes.
        ProposerWaits,
        /// A Raft snapshot is taken and the log compacted after only a few entries.
        SnapshotEarly,
        /// A round of the publisher ends early.
        PublisherRests,
        /// The daily comparison of all shared objects with the storage runs early.
        ComparisonEarly,
        /// A read ticket is requested again although it is still valid.
        TicketForgotten,
        /// A client fails over from a healthy orchestrator.
        LinkLeaves,
        /// A file read is short.
        ReadsLittle,
        /// A tree pack is closed before it is full.
        PackEarly,
        /// Ledger backups are incremental even for a small ledger.
        BackupOfChanges,
        /// Only a few ledger backups are kept.
        FewBackupsKept,
        /// A rebuild hands over one piece of the ledger at a time.
        PieceByPiece,
        /// A rebuild stops in the middle of the ledger transfer, as if its machine had crashed.
        RebuildBreaksOff,
        /// The next round of the publisher comes late.
        PublisherSleeps,
        /// Installing a Raft snapshot is slow, as for a large ledger.
        SnapshotReadSlowly,
    }
}
