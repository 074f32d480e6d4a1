//! The wording of every health issue: a headline, its likeliest cause, one next step, and the rest behind a fold.
//!
//! The detectors in `health` and `cluster_health` find out which case applies, and each case has one function here.
//!
//! Invariant: at most one command stands before the fold.

pub(crate) mod backups;
pub(crate) mod causes;
pub(crate) mod cluster;
pub(crate) mod copies;
pub(crate) mod limits;
pub(crate) mod machines;
pub(crate) mod storages;
pub mod table;
#[cfg(test)]
mod tests;

use protocol::{
    replicated::{HealthIssue, IssueKind, Severity},
    wire::StorageSpace,
};

use self::table::new_issue;
pub use self::{
    machines::locked_out,
    storages::{NamedLocation, copy_refuses_role, renewal_fails},
};
use crate::{
    advice::sentences::{first_sentence, split_brief_error, split_details, with_details},
    damage::Rescue,
};

/// A problem as people read it. Each part has whole sentences, and all but the headline may be empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProblemText {
    /// One sentence that says what is wrong.
    pub headline: String,
    /// The likeliest cause, or the consequence.
    pub cause: String,
    /// The one thing to do.
    pub next_step: String,
    /// Further facts, such as the rest of a long error. They are folded.
    pub explanation: String,
    /// The steps for other causes, and the later steps. They are folded.
    pub alternatives: String,
}

impl ProblemText {
    /// A problem with this headline.
    pub fn new(headline: impl Into<String>) -> Self {
        Self { headline: headline.into(), ..Self::default() }
    }

    /// Reads the text and the advice of a health issue.
    pub fn from_issue_text(text: &str, advice: &str) -> Self {
        let (shown, explanation) = split_details(text);
        let (headline, cause) = first_sentence(shown);
        Self::new(headline).cause(cause).explain(explanation).step(advice)
    }

    /// Adds to the cause.
    pub fn cause(mut self, sentences: impl AsRef<str>) -> Self {
        append(&mut self.cause, sentences.as_ref());
        self
    }

    /// Gives the start of an error as the cause, and folds the rest. Any program may have written the error.
    pub fn error(self, error: &str) -> Self {
        let error = error.trim().trim_end_matches('.');
        let (start, rest) = split_brief_error(error);
        let rest = if rest.is_empty() { String::new() } else { format!("{rest}.") };
        self.cause(format!("Reason: {start}.")).explain(rest)
    }

    /// Adds to the folded facts.
    pub fn explain(mut self, sentences: impl AsRef<str>) -> Self {
        append(&mut self.explanation, sentences.as_ref());
        self
    }

    /// Sets the next step. Advice that errors share with health issues may bring a fold of its own.
    pub fn step(mut self, advice: impl AsRef<str>) -> Self {
        let (step, alternatives) = split_details(advice.as_ref());
        self.next_step = step.to_owned();
        self.otherwise(alternatives)
    }

    /// Adds to the folded steps.
    pub fn otherwise(mut self, sentences: impl AsRef<str>) -> Self {
        append(&mut self.alternatives, sentences.as_ref());
        self
    }

    /// Advises a round of the first copy that may have the lost data, or else `without_copy`.
    fn rescue(self, rescue: &Rescue, without_copy: &str) -> Self {
        let advice = rescue.to_string();
        if !matches!(rescue, Rescue::Copies(names) if !names.is_empty()) {
            return self.step(without_copy).otherwise(advice);
        }
        let (round, rest) = first_sentence(&advice);
        self.step(round).otherwise(rest).otherwise(format!("If no copy has the data: {without_copy}"))
    }

    /// The headline and the cause.
    pub fn summary(&self) -> String {
        joined([&self.headline, &self.cause])
    }

    /// Everything before the fold.
    pub fn without_details(&self) -> String {
        joined([&self.headline, &self.cause, &self.next_step])
    }

    /// Everything behind the fold.
    pub fn details(&self) -> String {
        joined([&self.explanation, &self.alternatives])
    }

    /// The text of a health issue. It is complete, because scripts read it.
    pub fn text(&self) -> String {
        with_details(&self.summary(), &self.explanation)
    }

    /// The advice of a health issue: the next step, with the alternatives behind the fold.
    pub fn advice(&self) -> String {
        with_details(&self.next_step, &self.alternatives)
    }

    /// The health issue, with the usual severity of its kind.
    pub fn into_issue(self, kind: IssueKind) -> HealthIssue {
        new_issue(kind, self.text(), self.advice())
    }

    /// The health issue, with another severity.
    pub fn into_issue_as(self, kind: IssueKind, severity: Severity) -> HealthIssue {
        HealthIssue { severity, ..self.into_issue(kind) }
    }
}

impl From<&HealthIssue> for ProblemText {
    fn from(issue: &HealthIssue) -> Self {
        Self::from_issue_text(&issue.text, &issue.advice)
    }
}

fn append(text: &mut String, sentences: &str) {
    if !text.is_empty() && !sentences.is_empty() {
        text.push(' ');
    }
    text.push_str(sentences);
}

fn joined<const N: usize>(parts: [&String; N]) -> String {
    let mut text = String::new();
    for part in parts {
        append(&mut text, part);
    }
    text
}

/// The forecast as a phrase, such as `full in about 41 days`.
pub fn forecast_phrase(space: &StorageSpace) -> Option<String> {
    Some(match space.days_left()? {
        0 | 1 => "full in about a day".into(),
        days @ 2..730 => format!("full in about {days} days"),
        _ => "full in more than two years".into(),
    })
}
