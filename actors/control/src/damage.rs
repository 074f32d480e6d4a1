//! The advice with which every message about missing or damaged data begins.
//!
//! Invariant: it names only steps that destroy nothing. A message says "lost", "back up again" or "forget" only after
//! it.

use std::fmt;

use protocol::{
    ids::ClientId,
    record::Storage,
    wire::{StorageCopies, StorageHealth},
};

pub use crate::copies::refill;
use crate::{Ledger, RecordSet, advice::Cure, copies::CopyContents};

const DELETED_OBJECTS_ADVICE: &str = "Deleted objects may still be in the built-in storage's trash (`nuthatch node restore-trash \
    --config FILE --since 14d`) or among a bucket's old versions (`nuthatch storage undelete --since 14d \
    --credentials-file FILE`).";

/// Ends the advice to run a round, which would otherwise be followed again and again.
const ONE_ROUND_ADVICE: &str = "A second round of the same copy brings back nothing more. ";

/// The places that may still have data which a location has lost. It displays as whole sentences.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Rescue {
    /// The primary has lost the data, and its copies are not known here.
    #[default]
    AnyCopy,
    /// The primary has lost the data, and has the copies with these names.
    Copies(Vec<String>),
    /// The copy with this name has lost the data.
    Primary(String),
    /// A location that is read without orchestrators has lost the data.
    OtherLocation,
    /// The index has come from an orchestrator without a quorum, and may be older than a prune.
    CurrentIndex,
}

impl Rescue {
    /// For the damaged snapshots of a client. It leaves out the copies that are known to lack the same data.
    pub fn of_client(records: &RecordSet, ledger: &Ledger, client: &ClientId) -> Self {
        let mut names = Vec::new();
        for copy in records.storages().flat_map(Storage::copies) {
            let repository = copy.storage.repository;
            let contents = CopyContents::of(&ledger.location_state(&repository, copy.slot));
            if contents.may_repair(ledger, &repository, client) {
                names.push(copy.storage.name);
            }
        }
        Self::Copies(names)
    }

    /// The rescue for the suspect objects of these storages. It leaves out the copies that are known to lack them all.
    pub fn of_health(storages: &[StorageHealth]) -> Self {
        let mut names = Vec::new();
        for storage in storages {
            let shortfalls = &storage.shortfalls;
            let may_have = |name: &&String| shortfalls.get(*name).is_none_or(|shortfall| !shortfall.is_exhausted);
            names.extend(storage.copies.iter().map(|(name, _)| name).filter(may_have).cloned());
        }
        Self::Copies(names)
    }

    /// The rescue for the suspect objects of one storage. It leaves out the copies that are known to lack them all.
    pub fn of_status(storage: &StorageCopies) -> Self {
        let mut names = Vec::new();
        for copy in &storage.copies {
            let is_exhausted = copy.state.shortfall.is_some_and(|shortfall| shortfall.is_exhausted);
            if !is_exhausted {
                names.push(copy.name.clone());
            }
        }
        Self::Copies(names)
    }

    /// For data that the primary of this storage has lost, where the state of its copies is unknown, as on a client.
    pub fn of(storage: &Storage) -> Self {
        Self::Copies(storage.copies().into_iter().map(|copy| copy.storage.name).collect())
    }

    /// The sentences for a primary that is offline or empty, which no round can repair. Each ends with a space.
    pub fn without_primary(storage: &Storage) -> String {
        let sentence = |name: &str| format!("The copy {name:?} may still have the data, and restores read from it. ");
        storage.copies().iter().map(|copy| sentence(&copy.storage.name)).collect()
    }
}

impl fmt::Display for Rescue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AnyCopy => write!(
                f,
                "A copy of the storage may still have the data: {list_copies} names the copies, and {run_copy} \
                 repairs the storage from one. {ONE_ROUND_ADVICE}",
                list_copies = Cure::ListCopies,
                run_copy = Cure::RunCopy("NAME")
            )?,
            Self::Copies(names) => {
                for name in names {
                    let run = Cure::RunCopy(name);
                    write!(f, "The copy {name:?} may still have the data: connect it, and run {run} once. ")?;
                }
                if !names.is_empty() {
                    f.write_str(ONE_ROUND_ADVICE)?;
                }
            }
            Self::Primary(copy) => {
                write!(
                    f,
                    "The primary may still have the data: leave out --from-copy to read it there. {} \
                     repairs the copy {copy:?}. If the primary is lost, an older snapshot may be whole in the copy: \
                     give latest~1 or its id. ",
                    Cure::ReadCopy(copy)
                )?;
            }
            Self::CurrentIndex => {
                return f.write_str(
                    "The data may only have moved: the orchestrator that answered has no quorum, and may have missed \
                     a prune. Add --from-storage, or start the other orchestrators.",
                );
            }
            Self::OtherLocation => write!(
                f,
                "Another location of the storage may still have the data: give its address or disk to \
                 --from-storage. If the cluster is running, {} repairs this location. ",
                Cure::ReadCopy("NAME")
            )?,
        }
        f.write_str(DELETED_OBJECTS_ADVICE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_copy_is_named_before_the_trash_and_no_name_reaches_a_shell_unquoted() {
        let text = Rescue::Copies(vec!["usb".into(), "a; b".into()]).to_string();
        let positions = ["copy run usb`", "\"a; b\"", "copy run 'a; b'`", "restore-trash", "undelete"]
            .map(|words| text.find(words).unwrap_or_else(|| panic!("{words} is not in {text}")));
        assert!(positions.is_sorted(), "{text}");
        assert_eq!(Rescue::Copies(Vec::new()).to_string(), DELETED_OBJECTS_ADVICE);
    }

    #[test]
    fn the_advice_to_run_a_round_says_when_to_stop() {
        let named = Rescue::Copies(vec!["usb".into()]).to_string();
        for text in [named, Rescue::AnyCopy.to_string()] {
            assert_eq!(text.matches(ONE_ROUND_ADVICE).count(), 1, "{text}");
        }
    }
}
