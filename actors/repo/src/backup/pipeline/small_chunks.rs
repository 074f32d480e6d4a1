//! Cuts a changed chunk into small ones ("breaking apart"; Kruus, Ungureanu and Dubnicki, 2010).
//!
//! Invariant: the small chunks depend only on the chunk's bytes and its offset in the file. They stay the same when the
//! file grows or is renamed, and machines that make the same change cut it in the same way.

use std::ops::Range;

use protocol::{format::split::SMALL_CHUNKS_MAX, record::Chunker};

use crate::{chunker::ChunkCutter, keys::RepoKeys};

/// The small chunks at the start of a file are this many times smaller than whole ones: 16 KiB by default.
const FINEST_DIVISOR: u32 = 64;
/// That size applies up to the offset of this many average chunks: 256 MiB by default.
const FINEST_RANGE_CHUNKS: u64 = 256;
/// The size doubles each time that the offset grows by this factor, which bounds the chunks of a huge file.
const RANGE_GROWTH: u64 = 8;
/// The number of sizes. The last one is a quarter of the average chunk.
const SIZE_COUNT: u32 = 5;

/// The cutters for the small chunks of a domain.
pub struct SmallChunkCutter {
    /// The finest first, each with the file offset from which it applies. None if the domain's chunks are tiny already.
    cutters: Vec<(u64, ChunkCutter)>,
}

impl SmallChunkCutter {
    pub fn new(keys: &RepoKeys) -> Self {
        let whole = keys.domain.chunker;
        let cutter_of_size = |size_number: u32| {
            let average = (whole.average / FINEST_DIVISOR / 8 * 8) << size_number;
            let sizes = Chunker { min: average / 4, average, max: average * 4 };
            let cutter = ChunkCutter::new(&sizes, &keys.secrets.gear_table).ok()?;
            let fits_one_list = whole.max.div_ceil(sizes.min) as usize <= SMALL_CHUNKS_MAX;
            let start = match size_number.checked_sub(1) {
                Some(exponent) => FINEST_RANGE_CHUNKS * u64::from(whole.average) * RANGE_GROWTH.pow(exponent),
                None => 0,
            };
            fits_one_list.then_some((start, cutter))
        };
        Self { cutters: (0..SIZE_COUNT).map_while(cutter_of_size).collect() }
    }

    /// Whether a chunk of this length, at this offset of its file, would become several small ones.
    pub fn can_split(&self, len: usize, file_offset: u64) -> bool {
        self.cutter_at(file_offset).is_some_and(|cutter| len > cutter.max_len())
    }

    /// The ranges of the small chunks of `data[chunk]`, which begins at `file_offset`.
    pub fn cut<'a>(
        &'a self,
        data: &'a [u8],
        mut chunk: Range<usize>,
        file_offset: u64,
    ) -> impl Iterator<Item = Range<usize>> + 'a {
        let cutter = self.cutter_at(file_offset);
        std::iter::from_fn(move || {
            let rest = Some(&data[chunk.clone()]).filter(|rest| !rest.is_empty())?;
            let is_end_of_input = true;
            let len = cutter.and_then(|cutter| cutter.first_chunk_len(rest, 0, is_end_of_input)).unwrap_or(rest.len());
            chunk.start += len;
            Some(chunk.start - len..chunk.start)
        })
    }

    fn cutter_at(&self, file_offset: u64) -> Option<&ChunkCutter> {
        self.cutters.iter().rfind(|(start, _)| *start <= file_offset).map(|(_, cutter)| cutter)
    }
}
