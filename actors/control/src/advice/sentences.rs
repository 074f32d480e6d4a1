//! Recognizes and edits our own error sentences. No other module may do that.
//!
//! A `Failure` and the ledger carry only a code and a text, which any release may have written.
//!
//! Invariant: the words that are matched here never change in the messages that have them.

use protocol::failure::{Code, Failure};

use super::word;

/// The reason why a machine's keys are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lockout {
    /// An admin has revoked the client, or only its keys.
    Revoked,
    /// A recovery has replaced them.
    Replaced,
}

/// The lockout that an orchestrator's refusal reports.
pub fn lockout(refusal: &str) -> Option<Lockout> {
    if refusal.contains("this client was revoked: ask an admin why") {
        return Some(Lockout::Revoked);
    }
    refusal.contains("`nuthatch recover --new-kit`").then_some(Lockout::Replaced)
}

/// Whether a link has refused an orchestrator because its root key or its keyset is older than a known one.
pub fn is_outdated_cluster(failure: &Failure) -> bool {
    failure.message.contains("or the cluster was rebuilt from an older backup. Only if")
}

/// Whether the error of a round says that this copy has no space left.
pub fn is_copy_full(copy: &str, error: &str) -> bool {
    error.starts_with(&format!("{copy} is full. "))
}

/// Whether an older orchestrator has answered that it does not know a call.
pub fn is_unknown_call(failure: &Failure) -> bool {
    let Failure { code, message } = failure;
    *code == Code::Invalid && message.starts_with("call ") && message.contains(" is not known here")
}

/// Puts an orchestrator's name into its reason for not taking part. It may not know the name itself.
pub fn with_orchestrator_name(reason: &str, name: &str) -> String {
    reason.replace("--replace NAME", &format!("--replace {}", word(name)))
}

/// Shortens the failure of a connection to `ADDRESS: REASON`, if it names one of these addresses.
pub fn address_and_reason<'a>(failure: &Failure, mut addresses: impl Iterator<Item = &'a str>) -> Option<String> {
    let names_address = addresses.any(|address| failure.message.contains(address));
    names_address.then(|| failure.message.replace("cannot reach ", ""))
}

/// Removes the advice to adopt a storage from its refusal, for a storage that does not belong to the cluster.
pub fn without_advice_to_adopt(refusal: &str) -> String {
    let kept: Vec<&str> = refusal.split(". ").filter(|sentence| !sentence.contains("`nuthatch storage add`")).collect();
    kept.join(". ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Standing, copies::full};

    #[test]
    fn the_refusals_of_this_release_are_recognized() {
        assert_eq!(Standing::Revoked.refusal().and_then(lockout), Some(Lockout::Revoked));
        assert_eq!(Standing::Replaced.refusal().and_then(lockout), Some(Lockout::Replaced));
        assert_eq!(lockout("only an administrator can list machines"), None);
    }

    #[test]
    fn only_the_copy_that_is_named_counts_as_full() {
        assert!(is_copy_full("usb", &full::message("usb")));
        assert!(!is_copy_full("usb", &full::message("usb2")));
        assert!(!is_copy_full("usb", "main: the storage is full. Enlarge the disk"));
    }
}
