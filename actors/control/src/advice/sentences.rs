//! Recognizes and edits our own error sentences. No other module may do that.
//!
//! A `Failure` and the ledger carry only a code and a text, which any release may have written.
//!
//! Invariant: the words that are matched here never change in the messages that have them.

use protocol::failure::{Code, Failure};

use super::word;

/// Opens the folded part of a text. Health issues have no field for it.
const DETAILS_MARKER: &str = "Details: ";
/// The most words of an error that stand before the fold.
const BRIEF_WORDS_MAX: usize = 22;

/// Joins a text and its folded part.
pub fn with_details(shown: &str, details: &str) -> String {
    match (shown, details) {
        (_, "") => shown.into(),
        ("", _) => format!("{DETAILS_MARKER}{details}"),
        _ => format!("{shown} {DETAILS_MARKER}{details}"),
    }
}

/// Splits a text into its shown part and its folded details, which may be empty. A command is never cut.
pub fn split_details(text: &str) -> (&str, &str) {
    let opens_sentence = |before: &str| before.is_empty() || before.ends_with(". ");
    let is_outside_command = |before: &str| before.matches('`').count().is_multiple_of(2);
    let mut folds = text.match_indices(DETAILS_MARKER).map(|(at, _)| text.split_at(at));
    match folds.find(|(before, _)| opens_sentence(before) && is_outside_command(before)) {
        Some((shown, details)) => (shown.trim_end(), &details[DETAILS_MARKER.len()..]),
        None => (text, ""),
    }
}

/// The first sentence with its full stop, and the rest. A full stop in a command, a quote or parentheses ends nothing.
pub fn first_sentence(text: &str) -> (&str, &str) {
    let mut quote = None;
    let mut depth = 0_usize;
    for (at, letter) in text.char_indices() {
        match (quote, letter) {
            (Some(open), _) if letter == open => quote = None,
            (None, '`' | '"') => quote = Some(letter),
            (None, '(') => depth += 1,
            (None, ')') => depth = depth.saturating_sub(1),
            (None, '.') if depth == 0 && text[at..].starts_with(". ") => return (&text[..=at], &text[at + 2..]),
            _ => {}
        }
    }
    (text, "")
}

/// Splits an error into a short start without commands, and the details. If the first sentence had to be cut, the
/// details are the whole error; otherwise they are the sentences after it.
pub fn split_brief_error(error: &str) -> (&str, &str) {
    let (sentence, rest) = first_sentence(error);
    let too_long = sentence.match_indices(' ').nth(BRIEF_WORDS_MAX - 1).map(|(at, _)| at);
    let Some(limit) = too_long.into_iter().chain(sentence.find('`')).min() else {
        return (sentence.trim_end_matches('.'), rest);
    };
    let start = &sentence[..limit];
    let clause_end = [": ", "; ", ", ", " ("].iter().filter_map(|mark| start.rfind(mark)).max();
    (start[..clause_end.unwrap_or(limit)].trim_end(), error)
}

/// The reason why an orchestrator cannot use a location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutageCause {
    /// It answers, and has no marker.
    MarkerMissing,
    /// It holds another repository.
    OtherRepository,
    /// It refuses the credential.
    CredentialRefused,
    /// It refuses the credential that its role gives.
    RoleRefused,
    /// Its role gives no credential, or is not configured.
    NoRoleCredential,
    /// It has not answered in time.
    TimedOut,
    /// No connection to it could be opened.
    ConnectFailed,
    /// The built-in storage answers, and cannot use its disk.
    DiskFailed,
    /// Anything else.
    Other,
}

/// Classifies an error that has come over the wire or from the ledger. Callers pass the result on.
pub fn classify_outage(error: &str) -> OutageCause {
    let phrases = [
        ("its role gives no credential", OutageCause::NoRoleCredential),
        ("has no [[bucket_role]]", OutageCause::NoRoleCredential),
        ("its marker is missing", OutageCause::MarkerMissing),
        ("not even its marker", OutageCause::MarkerMissing),
        ("its marker names another repository", OutageCause::OtherRepository),
        ("The provider in [[bucket_role]] must give", OutageCause::RoleRefused),
        ("the storage refused ", OutageCause::CredentialRefused),
        ("the storage's disk failed", OutageCause::DiskFailed),
        ("cannot connect to ", OutageCause::ConnectFailed),
        ("timed out", OutageCause::TimedOut),
    ];
    phrases.into_iter().find(|(words, _)| error.contains(words)).map_or(OutageCause::Other, |(_, outage)| outage)
}

/// A way to bring back an orchestrator that does not take part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OrchestratorRemedy {
    /// Confirming that its disk was not rolled back.
    Vouch,
    /// Replacing it.
    Replace,
}

/// The least destructive remedy that an orchestrator names in its reason for not taking part.
pub fn remedy_of_unfit(reason: &str) -> Option<OrchestratorRemedy> {
    if reason.contains("`nuthatch node vouch") {
        return Some(OrchestratorRemedy::Vouch);
    }
    reason.contains("--replace NAME").then_some(OrchestratorRemedy::Replace)
}

/// The reason why a machine's keys are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyLockout {
    /// An admin has revoked the client, or only its keys.
    Revoked,
    /// A recovery has replaced them.
    Replaced,
}

/// The lockout that an orchestrator's refusal reports.
pub fn classify_lockout(refusal: &str) -> Option<KeyLockout> {
    if refusal.contains("this client was revoked: ask an admin why") {
        return Some(KeyLockout::Revoked);
    }
    refusal.contains("`nuthatch recover --new-kit`").then_some(KeyLockout::Replaced)
}

/// The end of a link's error about a node whose files are copies, or whose virtual machine was reverted.
pub const RESTORED_NODE: &str = "its data directory was rolled back to an image, or moved";

/// Whether a link has refused an orchestrator because its root key or its keyset is older than a known one.
pub fn is_outdated_cluster(failure: &Failure) -> bool {
    failure.message.contains("or the cluster was rebuilt from an older backup. Only if")
}

/// Whether an orchestrator has refused a request because the client has reached its rate limit.
pub fn is_rate_limited(failure: &Failure) -> bool {
    failure.code == Code::Retry && failure.message.starts_with("this client has sent too many requests")
}

/// Whether the error of a round says that this copy has no space left.
pub fn is_copy_full(copy: &str, error: &str) -> bool {
    error.starts_with(&format!("{copy} is full. "))
}

/// Whether the failures of a ledger backup all come from secrets that the leader lacks.
pub fn lacks_only_secrets(trouble: &str) -> bool {
    let lacks_secret =
        |error: &str| error.contains("the secret ") && error.contains("has not reached this orchestrator");
    trouble.split("; ").all(lacks_secret)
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

/// Puts `sudo` before each `nuthatch` command that is in backticks or follows "run:".
pub fn with_sudo(advice: &str) -> String {
    advice.replace("`nuthatch ", "`sudo nuthatch ").replace("run: nuthatch ", "run: sudo nuthatch ")
}

/// Removes the advice to adopt a storage from its refusal, for a storage that does not belong to the cluster.
pub fn without_advice_to_adopt(refusal: &str) -> String {
    let kept: Vec<&str> = refusal.split(". ").filter(|sentence| !sentence.contains("`nuthatch storage add`")).collect();
    kept.join(". ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CallerRole, copies::full};

    #[test]
    fn the_refusals_of_this_release_are_recognized() {
        assert_eq!(CallerRole::Revoked.lockout_message().and_then(classify_lockout), Some(KeyLockout::Revoked));
        assert_eq!(CallerRole::Replaced.lockout_message().and_then(classify_lockout), Some(KeyLockout::Replaced));
        assert_eq!(classify_lockout("only an administrator can list machines"), None);
    }

    #[test]
    fn only_the_copy_that_is_named_counts_as_full() {
        assert!(is_copy_full("usb", &full::message("usb")));
        assert!(!is_copy_full("usb", &full::message("usb2")));
        assert!(!is_copy_full("usb", "main: the storage is full. Enlarge the disk"));
    }
}
