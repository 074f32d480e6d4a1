//! Cuts a changed chunk into small ones ("breaking apart"; Kruus, Ungureanu and Dubnicki, 2010).
//!
//! Invariant: the small chunks depend only on the chunk's bytes and its offset in the file. They stay the same when the
//! file grows or is renamed, and machines that make the same change cut it in the same way.

use std::ops::Range;

use protocol::{format::split::SplitDepth, record::Chunker};

use crate::{chunker::ChunkCutter, keys::RepoKeys};

/// Each size of small chunks, with the offset from which it applies, in average chunks. By default, these are 16 KiB,
/// then 64 KiB from 256 MiB on, and 256 KiB from 16 GiB on, which bounds the chunks of a huge file.
const SIZES: [(u64, SplitDepth); 3] =
    [(0, SplitDepth::FINE), (256, SplitDepth::MEDIUM), (16 << 10, SplitDepth::COARSE)];

/// The cutters for the small chunks of a domain.
pub struct SmallChunkCutter {
    /// The finest first. There are none if the domain's chunks are tiny already.
    sizes: Vec<SmallSize>,
}

struct SmallSize {
    start_offset: u64,
    depth: SplitDepth,
    cutter: ChunkCutter,
}

impl SmallChunkCutter {
    pub fn new(keys: &RepoKeys) -> Self {
        let whole_average = keys.domain.chunker.average;
        let small_size = |(start_chunks, depth): (u64, SplitDepth)| {
            let average = whole_average / depth.chunks_per_whole() / 8 * 8;
            let lengths = Chunker { min: average / 4, average, max: average * 4 };
            let cutter = ChunkCutter::new(&lengths, &keys.secrets.gear_table).ok()?;
            Some(SmallSize { start_offset: start_chunks * u64::from(whole_average), depth, cutter })
        };
        Self { sizes: SIZES.into_iter().map_while(small_size).collect() }
    }

    /// The size of the small chunks at this offset of a file, if the domain has any.
    pub fn depth_at(&self, file_offset: u64) -> Option<SplitDepth> {
        self.size_at(file_offset).map(|size| size.depth)
    }

    /// Whether a chunk of this length, at this offset of its file, is longer than an average small one.
    pub fn can_split(&self, len: usize, file_offset: u64) -> bool {
        self.size_at(file_offset).is_some_and(|size| len > size.cutter.average_len())
    }

    /// The ranges of the small chunks of `data[chunk]`, which begins at `file_offset`.
    pub fn cut<'a>(
        &'a self,
        data: &'a [u8],
        mut chunk: Range<usize>,
        file_offset: u64,
    ) -> impl Iterator<Item = Range<usize>> + 'a {
        let cutter = self.size_at(file_offset).map(|size| &size.cutter);
        std::iter::from_fn(move || {
            let rest = Some(&data[chunk.clone()]).filter(|rest| !rest.is_empty())?;
            let is_end_of_input = true;
            let len = cutter.and_then(|cutter| cutter.first_chunk_len(rest, 0, is_end_of_input)).unwrap_or(rest.len());
            chunk.start += len;
            Some(chunk.start - len..chunk.start)
        })
    }

    fn size_at(&self, file_offset: u64) -> Option<&SmallSize> {
        self.sizes.iter().rfind(|size| size.start_offset <= file_offset)
    }
}
