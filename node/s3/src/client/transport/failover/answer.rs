//! Decides what an answer says about the address that gave it.

use hyper::{HeaderMap, StatusCode};

use crate::client::transport::response::element;

/// The meaning of an answer for its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressState {
    /// The answer is that of the whole storage, so every address would give it. That includes a request to slow down.
    Sound,
    /// The node may be cut off from the others. The request may have taken effect.
    Failing,
    /// The node may not know the key yet, as a replacement does before it has joined. The request had no effect.
    Blank,
}

impl AddressState {
    /// Judges an answer by its status, its headers and its error document.
    pub fn of(status: StatusCode, headers: &HeaderMap, document: &[u8]) -> Self {
        let document = String::from_utf8_lossy(document);
        let code = element(&document, "Code").unwrap_or_default();
        // Garage has no code of its own for a key that it does not know.
        let names_unknown_key = element(&document, "Message").is_some_and(|message| message.contains("No such key"));
        match (status.as_u16(), code.as_str()) {
            // MinIO's `SlowDownRead` and `SlowDownWrite` are different: they come from a node without a quorum.
            (503, "SlowDown" | "TooManyRequests" | "RequestLimitExceeded") => Self::Sound,
            // The answer to a HEAD request has no document.
            (503, "") if headers.contains_key("retry-after") => Self::Sound,
            (500 | 502..=504, _) => Self::Failing,
            (403, "InvalidAccessKeyId" | "NotSignedUp" | "") => Self::Blank,
            (403, _) if names_unknown_key => Self::Blank,
            _ => Self::Sound,
        }
    }

    /// Whether the request may be sent to another address at once.
    pub fn allows_repeat(self, is_read: bool) -> bool {
        match self {
            Self::Sound => false,
            Self::Failing => is_read,
            Self::Blank => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{AddressState::*, *};

    #[test]
    fn only_answers_that_one_node_may_give_count_against_its_address() {
        for (status, code, message, expected) in [
            (503, "SlowDown", "Please reduce your request rate.", Sound),
            (429, "TooManyRequests", "", Sound),
            (404, "NoSuchKey", "No such key", Sound),
            (403, "AccessDenied", "Access Denied.", Sound),
            (403, "QuotaExceeded", "", Sound),
            (503, "SlowDownRead", "Resource requested is unreadable", Failing),
            (503, "ServiceUnavailable", "Could not reach quorum", Failing),
            (502, "", "", Failing),
            (403, "AccessDenied", "Forbidden: No such key: GK31c2f218a2e44f485b94239e", Blank),
            (403, "InvalidAccessKeyId", "", Blank),
            (403, "", "", Blank),
        ] {
            let document = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
            let state = AddressState::of(StatusCode::from_u16(status).unwrap(), &HeaderMap::new(), document.as_bytes());
            assert_eq!(state, expected, "{status} {code}");
        }
    }
}
