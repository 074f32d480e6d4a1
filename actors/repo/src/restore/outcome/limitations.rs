//! Counts the entries that the target cannot store as they are, so that each kind is reported only once.

use std::collections::BTreeMap;

use env::files::Limitation;
use protocol::path::{Path, PathBuf};

use crate::problems::FileProblems;

/// The paths that are kept for each kind, which is as many as fit into a sentence.
const EXAMPLES_MAX: usize = 3;

/// The limitations that a restore has met.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TargetLimitations {
    /// The entries that each one affects.
    pub affected: BTreeMap<Limitation, AffectedEntries>,
    /// The entries for which one is an error. The finished run also has them at the end of its own problems.
    pub problems: FileProblems,
}

/// The entries that one limitation affects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AffectedEntries {
    /// Their number.
    pub count: u64,
    /// The first of them.
    pub examples: Vec<PathBuf>,
}

impl TargetLimitations {
    /// Counts an entry. `reason` is its message in the list of problems, if the limitation is an error.
    pub(in crate::restore) fn add(&mut self, limitation: Limitation, path: &Path, reason: &str) {
        self.count(limitation, path);
        if limitation.is_error() {
            self.problems.add(path, reason);
        }
    }

    pub(super) fn count(&mut self, limitation: Limitation, path: &Path) {
        let affected = self.affected.entry(limitation).or_default();
        affected.count += 1;
        if affected.examples.len() < EXAMPLES_MAX {
            affected.examples.push(path.into());
        }
    }

    pub(in crate::restore) fn merge(&mut self, other: Self) {
        for (limitation, added) in other.affected {
            let affected = self.affected.entry(limitation).or_default();
            affected.count += added.count;
            affected.examples.extend(added.examples);
            affected.examples.truncate(EXAMPLES_MAX);
        }
        self.problems.merge(other.problems);
    }
}
