//! The person for whom the current task acts. One connection of a web service serves many people at once, so the name
//! belongs to the request's task, and not to the `Operator`.

use protocol::{codec::extensions::Extensions, record::PersonClaim};

use super::Operator;

tokio::task_local! {
    static ACTING_PERSON: Option<String>;
}

/// Runs `work`, and names `person` in each record and statement that it signs. A task that it spawns has no name.
pub fn act_for<F: Future>(person: Option<String>, work: F) -> impl Future<Output = F::Output> {
    ACTING_PERSON.scope(person, work)
}

/// The person whom the enclosing [`act_for`] has named.
pub fn acting_person() -> Option<String> {
    ACTING_PERSON.try_with(Clone::clone).ok().flatten()
}

impl Operator {
    /// The extensions with which a new record or statement starts.
    pub(super) fn person_claim(&self) -> Extensions {
        let claim = acting_person().map(|name| PersonClaim { key: self.signer.public(), name });
        claim.map(|claim| claim.to_extensions()).unwrap_or_default()
    }
}
