//! Cures whose issues take days, another release or a broken network to provoke.
//!
//! No process runs. A test gives `control` the facts of the issue, and then those that the advised step brings about.

pub mod cluster;
pub mod ledger_state;
#[allow(dead_code, reason = "the unit tests of control use the rest")]
#[path = "../../../../../actors/control/src/testing.rs"]
mod testing;

use control::{Ledger, ledger, policy};
use protocol::replicated::IssueKind;

/// The facts from which `control` judges.
trait Facts {
    /// The advice of an issue of this kind, if there is one.
    fn advice(&self, kind: &IssueKind) -> Option<String>;

    /// Asserts that there is such an issue, that its advice has these words, and that the step ends it.
    #[track_caller]
    fn cure(&mut self, kind: IssueKind, words: &str, step: impl FnOnce(&mut Self)) {
        let advice = self.advice(&kind).unwrap_or_else(|| panic!("there is no issue {kind}"));
        assert!(advice.contains(words), "{words:?} is not advised: {advice}");
        step(self);
        assert_eq!(self.advice(&kind), None, "{kind} stays");
    }
}
