//! The result of one storage probe, with its verdict and its consequence.

use std::fmt;

/// The severity of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeVerdict {
    /// The check passed.
    Good,
    /// Worth knowing, and no danger.
    Note,
    /// A risk that can be mitigated.
    Warning,
    /// The storage should not be used like this.
    Bad,
}

impl fmt::Display for ProbeVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Good => "good",
            Self::Note => "note",
            Self::Warning => "warning",
            Self::Bad => "bad",
        })
    }
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeResult {
    /// The check's stable name, for scripts.
    pub check: &'static str,
    /// The severity.
    pub verdict: ProbeVerdict,
    /// The observed behaviour.
    pub observation: String,
    /// The consequence and the remedy, in a sentence or two. Empty if the check passed.
    pub consequence: String,
}

impl ProbeResult {
    /// A passed check.
    pub fn good(check: &'static str, observation: impl Into<String>) -> Self {
        Self { check, verdict: ProbeVerdict::Good, observation: observation.into(), consequence: String::new() }
    }

    /// An informational finding.
    pub fn note(check: &'static str, observation: impl Into<String>, consequence: &str) -> Self {
        Self { check, verdict: ProbeVerdict::Note, observation: observation.into(), consequence: consequence.into() }
    }

    /// A risk that can be mitigated.
    pub fn warning(check: &'static str, observation: impl Into<String>, consequence: &str) -> Self {
        Self { check, verdict: ProbeVerdict::Warning, observation: observation.into(), consequence: consequence.into() }
    }

    /// A finding that makes the storage unsafe to use.
    pub fn bad(check: &'static str, observation: impl Into<String>, consequence: &str) -> Self {
        Self { check, verdict: ProbeVerdict::Bad, observation: observation.into(), consequence: consequence.into() }
    }
}
