//! Identifies file systems by numbers that are stable across reboots.
//!
//! A system may give a file system another number each time that it starts: if that stood in trees, each
//! start would change all of them. So a file system is known again by where it is.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use protocol::{codec::blob::Blob, limits};

use crate::paths;

/// The file systems of a backup.
#[derive(Default)]
pub struct Volumes {
    /// By the numbers that the system gives them now.
    numbers: BTreeMap<u64, u32>,
    /// Where each is. Empty: the number is free.
    places: Vec<Blob>,
    /// Those that were met in this backup.
    met: BTreeSet<u32>,
}

impl Volumes {
    /// None met yet; they were here in the snapshot before.
    pub fn new(places: Vec<Blob>) -> Self {
        Self { places, ..Self::default() }
    }

    /// The number of the one that the system calls `device`, which is met in or at this directory. None: there
    /// are too many.
    pub fn number(&mut self, device: u64, directory: &Path) -> Option<u32> {
        if let Some(number) = self.numbers.get(&device) {
            return Some(*number);
        }
        let place = paths::blob(directory.as_os_str());
        let is_known = |(number, was): &(u32, &Blob)| !self.met.contains(number) && **was == place;
        let numbered = || (0..).zip(&self.places);
        let free = numbered().find(|(_, was)| was.0.is_empty());
        let (number, _) = numbered().find(is_known).or(free).unwrap_or((self.places.len() as u32, &place));
        let at = number as usize;
        let bytes = self.places.iter().map(|place| place.0.len()).sum::<usize>() + place.0.len();
        if at >= limits::VOLUMES_MAX || bytes > limits::VOLUMES_BYTES_MAX {
            return None;
        }
        match self.places.get_mut(at) {
            Some(was) => *was = place,
            None => self.places.push(place),
        }
        self.met.insert(number);
        self.numbers.insert(device, number);
        Some(number)
    }

    /// Whether this backup has not met the device yet.
    pub fn is_new(&self, device: u64) -> bool {
        !self.numbers.contains_key(&device)
    }

    /// Whether one was at this directory in the snapshot before, and has not been met.
    pub fn is_gone(&self, directory: &Path) -> bool {
        let place = directory.as_os_str().as_encoded_bytes();
        (0..).zip(&self.places).any(|(number, was)| was.0 == place && !self.met.contains(&number))
    }

    /// Where they are. What a whole backup has not met is gone.
    pub fn places(&self, is_whole: bool) -> Vec<Blob> {
        let is_there = |number: &u32| !is_whole || self.met.contains(number);
        let places = (0..).zip(&self.places);
        places.map(|(number, place)| if is_there(&number) { place.clone() } else { Blob::default() }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn numbers<const N: usize>(volumes: &mut Volumes, met: [(u64, &str); N]) -> [Option<u32>; N] {
        met.map(|(device, directory)| volumes.number(device, directory.as_ref()))
    }

    #[test]
    fn a_file_system_keeps_its_number_after_a_start() {
        let mut volumes = Volumes::default();
        assert_eq!(numbers(&mut volumes, [(7, "/"), (8, "/home"), (7, "/etc")]), [Some(0), Some(1), Some(0)]);
        let mut volumes = Volumes::new(volumes.places(true));
        assert_eq!(numbers(&mut volumes, [(44, "/home"), (43, "/")]), [Some(1), Some(0)]);
    }

    #[test]
    fn two_at_one_place_are_two() {
        let mut volumes = Volumes::new(vec![Blob(b"/".to_vec())]);
        assert_eq!(numbers(&mut volumes, [(7, "/"), (8, "/"), (9, "/")]), [Some(0), Some(1), Some(2)]);
    }

    #[test]
    fn what_is_gone_leaves_its_number_to_another() {
        let mut volumes = Volumes::new(["/", "/media/stick", "/home"].map(|at| Blob(at.into())).to_vec());
        assert_eq!(numbers(&mut volumes, [(7, "/"), (8, "/new"), (9, "/home")]), [Some(0), Some(3), Some(2)]);
        assert_eq!(volumes.places(false)[1], Blob(b"/media/stick".to_vec()), "a part has not seen all");
        let mut volumes = Volumes::new(volumes.places(true));
        assert_eq!(numbers(&mut volumes, [(1, "/srv")]), [Some(1)]);
    }

    #[test]
    fn there_is_a_bound() {
        let mut volumes = Volumes::default();
        let all = (0..limits::VOLUMES_MAX as u64 + 1).map(|device| volumes.number(device, "/".as_ref()));
        assert_eq!(all.filter(Option::is_none).count(), 1);
        // Whoever may make file systems may give them long paths.
        let (mut volumes, deep) = (Volumes::default(), "/".repeat(4096));
        let all = (0..limits::VOLUMES_MAX as u64).map(|device| volumes.number(device, deep.as_ref()));
        assert_eq!(all.flatten().count(), limits::VOLUMES_BYTES_MAX / 4096);
    }
}
