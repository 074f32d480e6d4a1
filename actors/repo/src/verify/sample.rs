//! Selects the packs whose data a verification reads.

use std::collections::{BTreeMap, BTreeSet};

use env::Rng;
use protocol::names::ObjectName;

/// The amount of file data that a verification reads.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub enum ReadData {
    /// Only metadata.
    #[default]
    Nothing,
    /// A random fraction of the packs, between 0 and 1 exclusive, and at least one pack.
    Sample(f64),
    /// Random packs with about this many bytes of file data, or all of them if they have less.
    Bounded(u64),
    /// The share of a scheduled check: the packs in a range of positions, and at least one unless the range is empty. A
    /// pack's position is the start of its hash, so successive slices reach every pack however the snapshots change.
    ///
    /// No other data pack is touched unless it is suspect, because a request would move it out of a cheaper storage
    /// tier, and the leader checks that it is there. Packs that are archived on purpose are skipped.
    Slice {
        /// The first position. The range wraps around.
        from: u32,
        /// The width of the range, as a percentage of all positions.
        percent: u8,
        /// The range is widened until it has about this much file data, unless it is empty.
        bytes_min: u64,
    },
    /// All file data.
    All,
}

impl ReadData {
    pub(super) fn is_scheduled_check(self) -> bool {
        matches!(self, Self::Slice { .. })
    }
}

/// The sampling decision for a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SampleChoice {
    /// It was decided earlier.
    AlreadyDecided,
    /// Its data is read.
    Chosen,
    /// Its data is not read.
    Skipped,
}

/// Samples packs systematically: every n-th from a random start, so that each is equally likely and the fraction is
/// exact to within one pack.
pub struct PackSampler {
    read_data: ReadData,
    /// Decreases by the fraction for each pack. A pack is chosen when this falls below zero.
    credit: f64,
    decisions: BTreeMap<ObjectName, bool>,
    /// The pack that is read if no other is: a uniformly random one, or the first one after a slice.
    fallback: Option<ObjectName>,
    /// The smallest distance from the start of a slice to a damaged pack in it.
    first_damaged_distance: Option<u32>,
}

impl PackSampler {
    pub fn new(read: ReadData, rng: &dyn Rng) -> Self {
        Self {
            read_data: read,
            credit: random_fraction(rng),
            decisions: BTreeMap::new(),
            fallback: None,
            first_damaged_distance: None,
        }
    }

    /// Decides once for each pack whether its data is read. It also keeps a fallback pack, which is read if the sample
    /// turns out to be empty.
    pub fn choose(&mut self, pack: &ObjectName, rng: &dyn Rng) -> SampleChoice {
        if self.decisions.contains_key(pack) {
            return SampleChoice::AlreadyDecided;
        }
        let is_chosen = match self.read_data {
            ReadData::Nothing | ReadData::Bounded(_) => false,
            ReadData::All => true,
            ReadData::Slice { from, percent, .. } => u64::from(distance_to_pack(from, pack)) < slice_width(percent),
            ReadData::Sample(share) => {
                // This chooses every n-th pack from a random start, so that the share is exact to within one pack.
                self.credit -= share;
                let is_chosen = self.credit < 0.0;
                if is_chosen {
                    self.credit += 1.0;
                }
                is_chosen
            }
        };
        self.decisions.insert(*pack, is_chosen);
        let is_fallback = match self.read_data {
            ReadData::Slice { from, .. } => {
                self.fallback.is_none_or(|fallback| distance_to_pack(from, pack) < distance_to_pack(from, &fallback))
            }
            // Reservoir sampling: the n-th pack replaces the fallback with a probability of 1/n.
            _ => random_fraction(rng) * self.decisions.len() as f64 <= 1.0,
        };
        if is_fallback {
            self.fallback = Some(*pack);
        }
        if is_chosen { SampleChoice::Chosen } else { SampleChoice::Skipped }
    }

    /// Whether a pack's data is read.
    pub fn is_chosen(&self, pack: &ObjectName) -> bool {
        self.decisions.get(pack).copied().unwrap_or(false)
    }

    /// Chooses further packs after a walk that has found `bytes_total` of file data, if the sample is too small. If there
    /// are any, they replace the sample, and the caller must walk the snapshots again.
    pub fn enlarge_sample(&mut self, bytes_total: u64, rng: &dyn Rng) -> BTreeSet<ObjectName> {
        let mut added_packs = self.widen_slice(bytes_total);
        if let ReadData::Bounded(bytes) = self.read_data {
            self.read_data = ReadData::Sample((bytes as f64 / bytes_total.max(1) as f64).min(1.0));
            let packs = std::mem::take(&mut self.decisions).into_keys();
            added_packs.extend(packs.filter(|pack| self.choose(pack, rng) == SampleChoice::Chosen));
        }
        if added_packs.is_empty() {
            return self.choose_fallback().into_iter().collect();
        }
        for (pack, is_chosen) in &mut self.decisions {
            *is_chosen = added_packs.contains(pack);
        }
        added_packs
    }

    /// Widens a slice, the range of pack hashes that a scheduled check reads, until it has about `bytes_min` of the
    /// data. Returns the packs that this adds. A slice with damage stays as it is, because the next one starts within
    /// it.
    fn widen_slice(&mut self, bytes_total: u64) -> BTreeSet<ObjectName> {
        let ReadData::Slice { from, percent: percent @ 1.., bytes_min } = self.read_data else {
            return BTreeSet::new();
        };
        if self.first_damaged_distance.is_some() {
            return BTreeSet::new();
        }
        let percent_min = bytes_min.saturating_mul(100).div_ceil(bytes_total.max(1)).min(100) as u8;
        let percent = percent.max(percent_min);
        self.read_data = ReadData::Slice { from, percent, bytes_min };

        let skipped = self.decisions.iter().filter(|(_, is_chosen)| !**is_chosen).map(|(pack, _)| *pack);
        skipped.filter(|pack| u64::from(distance_to_pack(from, pack)) < slice_width(percent)).collect()
    }

    /// Chooses one pack if the sample is empty.
    fn choose_fallback(&mut self) -> Option<ObjectName> {
        let is_partial = matches!(self.read_data, ReadData::Sample(_) | ReadData::Slice { percent: 1.., .. });
        if !is_partial || self.decisions.values().any(|is_chosen| *is_chosen) {
            return None;
        }
        let fallback = self.fallback?;
        self.decisions.insert(fallback, true);
        Some(fallback)
    }

    /// Notes a damaged pack, so that the next slice reads it again.
    pub fn note_damage(&mut self, pack: &ObjectName) {
        if let ReadData::Slice { from, .. } = self.read_data
            && self.is_chosen(pack)
        {
            let position = distance_to_pack(from, pack);
            self.first_damaged_distance =
                Some(self.first_damaged_distance.map_or(position, |first| first.min(position)));
        }
    }

    /// The position at which the next slice starts: that of the first damaged pack, or else after all that were read.
    /// `None` if this verification does not read a slice.
    pub fn next_slice(&self) -> Option<u32> {
        let ReadData::Slice { from, percent: percent @ 1.., .. } = self.read_data else { return None };
        let after_fallback = self.fallback.map_or(0, |fallback| u64::from(distance_to_pack(from, &fallback)) + 1);
        let advance = self.first_damaged_distance.map_or(slice_width(percent).max(after_fallback), u64::from);
        // The cast wraps, as positions do.
        Some(from.wrapping_add(advance as u32))
    }
}

/// The distance from a position forward to a pack.
fn distance_to_pack(from: u32, pack: &ObjectName) -> u32 {
    let [a, b, c, d, ..] = pack.hash.0;
    u32::from_be_bytes([a, b, c, d]).wrapping_sub(from)
}

/// The number of positions in a slice. It is rounded up, so that 100 slices of 1% leave no gap.
fn slice_width(percent: u8) -> u64 {
    (u64::from(percent.min(100)) << 32).div_ceil(100)
}

/// A random number in `0.0..1.0`.
fn random_fraction(rng: &dyn Rng) -> f64 {
    let mut bytes = [0; 4];
    rng.fill(&mut bytes);
    f64::from(u32::from_le_bytes(bytes)) / (f64::from(u32::MAX) + 1.0)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use protocol::ids::{LeaseId, Sha256};
    use testkit::CountingRng;

    use super::*;

    fn pack(number: u8) -> ObjectName {
        ObjectName { lease: LeaseId { incarnation: 1, index: 1 }, hash: Sha256([number; 32]) }
    }

    #[test]
    fn sample_size_matches_the_fraction_for_any_seed() {
        for start in 0..50 {
            let rng = CountingRng(AtomicU64::new(start * 1000));
            let mut sampler = PackSampler::new(ReadData::Sample(0.05), &rng);
            let chosen = (0..200).filter(|number| sampler.choose(&pack(*number), &rng) == SampleChoice::Chosen).count();
            assert!((9..=11).contains(&chosen), "{chosen}");
            assert_eq!(sampler.choose_fallback(), None);
        }
    }

    /// The packs that a slice reads, and the start of the next slice.
    fn slice(packs: &[ObjectName], from: u32, percent: u8) -> (Vec<ObjectName>, u32) {
        let rng = CountingRng(AtomicU64::new(0));
        let mut sampler = PackSampler::new(ReadData::Slice { from, percent, bytes_min: 0 }, &rng);
        let mut read = packs.to_vec();
        read.retain(|pack| sampler.choose(pack, &rng) == SampleChoice::Chosen);
        read.extend(sampler.enlarge_sample(1, &rng));
        (read, sampler.next_slice().unwrap())
    }

    fn hashed_packs(numbers: std::ops::Range<u32>) -> Vec<ObjectName> {
        numbers.map(|number| ObjectName { hash: Sha256::of(&number.to_be_bytes()), ..pack(0) }).collect()
    }

    #[test]
    fn slices_reach_every_pack_within_one_period_while_others_come_and_go() {
        for percent in [1, 3, 25, 99, 100] {
            for count in [1, 7, 500] {
                let lasting = hashed_packs(0..count);
                let mut unread = lasting.clone();
                let mut from = u32::MAX - count;
                for check in 1..=100_u32.div_ceil(percent.into()) {
                    let passing = hashed_packs(check * 1000..check * 1000 + check % 50);
                    let (read, next) = slice(&[lasting.clone(), passing].concat(), from, percent);
                    assert!(!read.is_empty());
                    unread.retain(|pack| !read.contains(pack));
                    from = next;
                }
                assert_eq!(unread, [], "{percent}% of {count} packs");
            }
        }
    }

    #[test]
    fn slices_of_one_period_read_each_pack_once() {
        let packs = hashed_packs(0..5000);
        let mut from = 0;
        let mut total = 0;
        for _ in 0..100 {
            let (read, next) = slice(&packs, from, 1);
            assert!(read.len() < 100, "{}", read.len());
            total += read.len();
            from = next;
        }
        assert_eq!(total, packs.len());
    }

    #[test]
    fn tiny_sample_reads_one_random_pack() {
        let mut taken = [0; 3];
        for start in 0..600 {
            let rng = CountingRng(AtomicU64::new(start * 1000));
            let mut sampler = PackSampler::new(ReadData::Sample(0.001), &rng);
            let chosen: Vec<u8> =
                (0..3).filter(|number| sampler.choose(&pack(*number), &rng) == SampleChoice::Chosen).collect();
            let taken_now = chosen.first().copied().or(sampler.choose_fallback().map(|name| name.hash.0[0]));
            taken[usize::from(taken_now.unwrap())] += 1;
        }
        assert!(taken.iter().all(|count| *count > 120), "{taken:?}");
    }
}
