//! Selects the packs whose data a verification reads.

use std::collections::BTreeMap;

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
    /// All.
    All,
}

/// The sampling decision for a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Choice {
    /// It was decided earlier.
    Known,
    /// Its data is read.
    Chosen,
    /// Its data is not read.
    Passed,
}

/// Samples packs systematically: every n-th from a random start, so that each is equally likely and the fraction is
/// exact to within one pack.
pub struct Chooser {
    read: ReadData,
    /// Decreases by the fraction for each pack. A pack is chosen when this falls below zero.
    due: f64,
    chosen: BTreeMap<ObjectName, bool>,
    /// A uniformly random pack, which is read if the sample ends up empty.
    spare: Option<ObjectName>,
}

impl Chooser {
    pub fn new(read: ReadData, rng: &dyn Rng) -> Self {
        Self { read, due: unit(rng), chosen: BTreeMap::new(), spare: None }
    }

    /// Decides whether to read a pack's data.
    pub fn choose(&mut self, pack: &ObjectName, rng: &dyn Rng) -> Choice {
        if self.chosen.contains_key(pack) {
            return Choice::Known;
        }
        let chosen = match self.read {
            ReadData::Nothing => false,
            ReadData::All => true,
            ReadData::Sample(share) => {
                self.due -= share;
                let chosen = self.due < 0.0;
                self.due += f64::from(u8::from(chosen));
                chosen
            }
        };
        self.chosen.insert(*pack, chosen);
        if unit(rng) * self.chosen.len() as f64 <= 1.0 {
            self.spare = Some(*pack);
        }
        if chosen { Choice::Chosen } else { Choice::Passed }
    }

    /// Whether a pack's data is read.
    pub fn is_chosen(&self, pack: &ObjectName) -> bool {
        self.chosen.get(pack).copied().unwrap_or(false)
    }

    /// Chooses one pack if the sample is empty. The caller must then walk the snapshots again.
    pub fn choose_spare(&mut self) -> Option<ObjectName> {
        let is_empty = matches!(self.read, ReadData::Sample(_)) && !self.chosen.values().any(|chosen| *chosen);
        let spare = self.spare.filter(|_| is_empty)?;
        self.chosen.insert(spare, true);
        Some(spare)
    }
}

/// A random number in `0.0..1.0`.
fn unit(rng: &dyn Rng) -> f64 {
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
            let mut chooser = Chooser::new(ReadData::Sample(0.05), &rng);
            let chosen = (0..200).filter(|number| chooser.choose(&pack(*number), &rng) == Choice::Chosen).count();
            assert!((9..=11).contains(&chosen), "{chosen}");
            assert_eq!(chooser.choose_spare(), None);
        }
    }

    #[test]
    fn tiny_sample_reads_one_random_pack() {
        let mut taken = [0; 3];
        for start in 0..600 {
            let rng = CountingRng(AtomicU64::new(start * 1000));
            let mut chooser = Chooser::new(ReadData::Sample(0.001), &rng);
            let chosen: Vec<u8> =
                (0..3).filter(|number| chooser.choose(&pack(*number), &rng) == Choice::Chosen).collect();
            let taken_now = chosen.first().copied().or(chooser.choose_spare().map(|name| name.hash.0[0]));
            taken[usize::from(taken_now.unwrap())] += 1;
        }
        assert!(taken.iter().all(|count| *count > 120), "{taken:?}");
    }
}
