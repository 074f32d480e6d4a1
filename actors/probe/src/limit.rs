//! Sizes that tests and the simulator may shrink, so that small inputs cross the boundaries that large ones do.
//!
//! None of them is part of a stored format: data written with one value is read with any other.

use crate::names::named;

named! {
    /// One such size.
    Limit {
        /// Bytes of file contents at which a pack is closed.
        PackBytes,
        /// Bytes of tree nodes at which a pack is closed.
        TreePackBytes,
        /// Bytes that a backup reads in one batch. Two of the longest chunks always fit.
        BatchBytes,
        /// Entries in one batch of a backup.
        BatchItems,
        /// Chunks that a backup remembers by their keys.
        KnownChunks,
        /// Rows at which a client writes an index segment.
        OwnSegmentRows,
        /// Rows at which an orchestrator cuts a published index segment.
        PublishedSegmentRows,
        /// Blocks of index segments that a client keeps open.
        OpenIndexBlocks,
        /// Nodes or chunks that attestation looks up together.
        AttestBatchIds,
        /// Bytes in one wave of a restore.
        RestoreWaveBytes,
        /// Entries and chunks that a restore or a verification plans together.
        PlanItems,
        /// Downloaded bytes that a run keeps in memory for later.
        SpoolBytes,
        /// Tree nodes that a reader remembers in order to read ahead.
        RememberedNodes,
        /// Bytes that a restore compares or copies at a time in a file that it replaces.
        RestoreBufferBytes,
        /// Items that a caller takes from one page of a list.
        PageItems,
        /// Seconds between two rounds of an orchestrator's integrity check.
        IntegrityPauseSecs,
        /// Bytes that a mark keeps in memory before it uses a temporary file.
        MarkMemoryBytes,
        /// Seconds after its commit from which the record of a purged snapshot is dropped.
        DropAgeSecs,
        /// Seconds for which that record stays after the purge.
        DropPurgedSecs,
        /// Bytes of one snapshot that attestation or measuring reads before its client is served alone.
        JobShareBytes,
        /// Bytes that a backup reads before it commits a part.
        PartBytes,
    }
}
