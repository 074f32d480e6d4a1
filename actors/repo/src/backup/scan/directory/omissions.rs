//! Collects the names of a directory that the snapshot will lack, so that `restore --delete` spares them.
//!
//! Invariant: a name counts as omitted unless an entry was made for it. No reason for skipping a name can be missed.

use protocol::{codec::blob::Blob, format::manifest::Omissions};

/// The omitted names of the directory being walked.
#[derive(Default)]
pub struct OmittedNames {
    /// The name being visited, until it has an entry.
    visited_name: Option<Blob>,
    digests: Vec<[u8; 8]>,
    is_unknown: bool,
}

impl OmittedNames {
    /// Starts the visit of the next name.
    pub fn begin_visit(&mut self, name: &Blob) {
        self.end_visit();
        self.visited_name = Some(name.clone());
    }

    /// Records that the name being visited has an entry.
    pub fn mark_stored(&mut self) {
        self.visited_name = None;
    }

    /// Records that the walk does not visit every name of the directory.
    pub fn set_unknown(&mut self) {
        self.is_unknown = true;
    }

    /// The record for the directory's entry, or `None` if nothing was omitted.
    pub fn finish(mut self) -> Option<Omissions> {
        self.end_visit();
        if self.is_unknown {
            Some(Omissions::Unknown)
        } else {
            (!self.digests.is_empty()).then_some(Omissions::Names(self.digests))
        }
    }

    /// Records the name that was visited last as omitted, unless it got an entry. Too many make the omissions unknown.
    fn end_visit(&mut self) {
        match self.visited_name.take() {
            Some(name) if self.digests.len() < Omissions::NAMES_MAX => self.digests.push(Omissions::digest(&name.0)),
            Some(_) => self.is_unknown = true,
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_without_an_entry_are_recorded_up_to_a_limit() {
        let visited = |omitted_count: usize| {
            let mut omitted = OmittedNames::default();
            omitted.begin_visit(&Blob(b"stored".to_vec()));
            omitted.mark_stored();
            for number in 0..omitted_count {
                omitted.begin_visit(&Blob(number.to_string().into_bytes()));
            }
            omitted.finish()
        };
        assert_eq!(visited(0), None);
        assert_eq!(visited(2), Some(Omissions::Names(vec![Omissions::digest(b"0"), Omissions::digest(b"1")])));
        assert!(matches!(visited(Omissions::NAMES_MAX), Some(Omissions::Names(_))));
        assert_eq!(visited(Omissions::NAMES_MAX + 1), Some(Omissions::Unknown));
    }
}
