//! Plans the downloads of an index segment's blocks, so that scattered lookups do not cost a request each.
//!
//! A walk looks up one level of a tree at a time, and a day's changes are spread over the whole index. The blocks are
//! therefore divided into aligned windows, and a window is spooled whole once several of its blocks have been needed.
//!
//! Invariant: the plan only fills the spool. A lookup still reads and verifies the blocks that it needs, and no others.

use std::ops::Range;

/// The blocks of a window, which are 1 MiB.
const WINDOW_BLOCKS: usize = 16;
/// An index of up to so many rows has 88 MB, which bounds the bytes that are downloaded in vain.
const SMALL_INDEX_ROWS: u64 = 2 << 20;
/// A small index also has at most one row for so many bytes that the backup has stored, which is an eighth of a row. The
/// check of a small backup would otherwise download much more than that has uploaded.
const STORED_BYTES_PER_ROW: u64 = 5;
/// The needed blocks that justify their window in a small index. A window then takes at most three requests.
const NEEDED_IN_SMALL_INDEX: usize = 2;
/// The same in a larger one, where a lookup downloads at most twice the bytes that it needs.
const NEEDED_IN_LARGE_INDEX: usize = WINDOW_BLOCKS / 2;

/// The choice of the blocks that a lookup spools ahead of its need.
#[derive(Debug, Clone, Copy)]
pub struct SpanPlanner {
    needed_blocks_min: usize,
    /// The length up to which neighbouring windows are joined.
    span_blocks_max: usize,
}

impl SpanPlanner {
    /// `backup_bytes` is what the backup that is being checked has stored.
    pub fn new(index_rows: u64, backup_bytes: u64, span_blocks_max: usize) -> Self {
        let is_small = index_rows <= SMALL_INDEX_ROWS.min(backup_bytes / STORED_BYTES_PER_ROW);
        let needed_blocks_min = if is_small { NEEDED_IN_SMALL_INDEX } else { NEEDED_IN_LARGE_INDEX };
        Self { needed_blocks_min, span_blocks_max }
    }

    /// Returns the spans of blocks to spool, in order, for the sorted `wanted` blocks of a table with `block_count`.
    pub fn plan(self, wanted: &[usize], block_count: usize, is_spooled: impl Fn(usize) -> bool) -> Vec<Range<usize>> {
        let mut spans: Vec<Range<usize>> = Vec::new();
        for in_window in wanted.chunk_by(|one, next| one / WINDOW_BLOCKS == next / WINDOW_BLOCKS) {
            let start = in_window[0] / WINDOW_BLOCKS * WINDOW_BLOCKS;
            let window = start..block_count.min(start + WINDOW_BLOCKS);
            let absent_count = in_window.iter().filter(|block| !is_spooled(**block)).count();
            if absent_count == 0 {
                continue;
            }
            // The spooled blocks are those that earlier lookups have needed.
            let spooled_count = window.clone().filter(|block| is_spooled(*block)).count();
            if absent_count + spooled_count < self.needed_blocks_min {
                continue;
            }
            match spans.last_mut() {
                Some(span) if span.end == window.start && window.end - span.start <= self.span_blocks_max => {
                    span.end = window.end;
                }
                _ => spans.push(window),
            }
        }
        spans
    }
}

#[cfg(test)]
mod tests {
    use std::{
        collections::BTreeSet,
        sync::{
            Arc,
            atomic::{AtomicUsize, Ordering::Relaxed},
        },
    };

    use bytes::Bytes;
    use repo::spool::{Spool, SpoolDiskLimits};
    use testkit::{Inline, TemporaryFiles};

    use super::*;

    /// The index of a million files has about so many rows and blocks.
    const ROWS: u64 = 700_000;
    const BLOCKS: usize = 480;
    const DAILY_BYTES: u64 = 10 << 20;
    /// The lookups of a day's scattered changes, one for each level of the tree.
    const DAILY_LEVELS: [usize; 7] = [1, 8, 64, 150, 500, 1600, 2000];

    /// Looks up so many random ids in turn through a spool, and returns the requests and the downloaded blocks. Each
    /// block has one byte here.
    async fn look_up(planner: SpanPlanner, levels: &[usize]) -> (usize, usize) {
        let files = Arc::new(TemporaryFiles { free_bytes: u64::MAX });
        let spool = Spool::new(files, Arc::new(Inline(1)), SpoolDiskLimits::METADATA);
        let requests = AtomicUsize::new(0);
        let downloaded = AtomicUsize::new(0);
        let fetch = |range: Range<u64>| {
            let len = (range.end - range.start) as usize;
            requests.fetch_add(1, Relaxed);
            downloaded.fetch_add(len, Relaxed);
            async move { Ok::<_, ()>(Bytes::from(vec![0; len])) }
        };
        let mut noise = blake3::Hasher::new().finalize_xof();
        let mut random_block = || {
            let mut bytes = [0; 2];
            noise.fill(&mut bytes);
            usize::from(u16::from_le_bytes(bytes)) % BLOCKS
        };

        for ids in levels {
            let wanted: BTreeSet<usize> = (0..*ids).map(|_| random_block()).collect();
            let wanted: Vec<usize> = wanted.into_iter().collect();
            let spans = planner.plan(&wanted, BLOCKS, |block| spool.contains((), block as u64..block as u64 + 1));
            for blocks in spans.into_iter().chain(wanted.iter().map(|block| *block..block + 1)) {
                spool.read((), blocks.start as u64..blocks.end as u64, &fetch).await.unwrap();
            }
        }
        (requests.into_inner(), downloaded.into_inner())
    }

    #[tokio::test]
    async fn scattered_lookups_take_at_most_three_requests_for_each_window() {
        let (requests, blocks) = look_up(SpanPlanner::new(ROWS, DAILY_BYTES, 4), &DAILY_LEVELS).await;
        assert!(requests <= 3 * BLOCKS / WINDOW_BLOCKS, "{requests} requests");
        assert_eq!(blocks, BLOCKS);
    }

    #[tokio::test]
    async fn a_single_lookup_and_sparse_ones_for_a_small_backup_or_in_a_large_index_download_only_their_blocks() {
        assert_eq!(look_up(SpanPlanner::new(ROWS, DAILY_BYTES, 4), &[1]).await, (1, 1));
        for (rows, backup_bytes) in [(100 * ROWS, u64::MAX), (ROWS, DAILY_BYTES / 10)] {
            let (_, blocks) = look_up(SpanPlanner::new(rows, backup_bytes, 4), &[1, 8, 40]).await;
            assert!(blocks <= 49, "{blocks} blocks");
        }
    }

    #[test]
    fn neighbouring_windows_are_joined_up_to_the_limit_and_end_with_the_table() {
        let all: Vec<usize> = (0..100).collect();
        assert_eq!(SpanPlanner::new(ROWS, DAILY_BYTES, 64).plan(&all, 100, |_| false), [0..64, 64..100]);
        assert_eq!(
            SpanPlanner::new(ROWS, DAILY_BYTES, 64).plan(&all, 100, |block| block != 20 && block != 99),
            [16..32, 96..100]
        );
    }
}
