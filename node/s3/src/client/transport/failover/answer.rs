//! Decides what an answer says about the address that gave it.

use hyper::{HeaderMap, StatusCode};

use crate::client::transport::response::xml_element;

/// The meaning of an answer for its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AddressState {
    /// The answer is that of the whole storage, so every address would give it. That includes a request to slow down.
    Healthy,
    /// The node may be cut off from the others. The request may have taken effect.
    Failing,
    /// The node may not know the key yet, as a replacement does before it has joined. The request had no effect.
    UnknownKey,
}

impl AddressState {
    /// Judges an answer by its status, its headers and its error document.
    pub fn of(status: StatusCode, headers: &HeaderMap, document: &[u8]) -> Self {
        let document = String::from_utf8_lossy(document);
        let code = xml_element(&document, "Code").unwrap_or_default();
        // Garage has no code of its own for a key that it does not know.
        let names_unknown_key =
            xml_element(&document, "Message").is_some_and(|message| message.contains("No such key"));
        match (status.as_u16(), code.as_str()) {
            // MinIO's `SlowDownRead` and `SlowDownWrite` are different: they come from a node without a quorum.
            (503, "SlowDown" | "TooManyRequests" | "RequestLimitExceeded") => Self::Healthy,
            // The answer to a HEAD request has no document.
            (503, "") if headers.contains_key("retry-after") => Self::Healthy,
            (500 | 502..=504, _) => Self::Failing,
            (403, "InvalidAccessKeyId" | "NotSignedUp" | "") => Self::UnknownKey,
            (403, _) if names_unknown_key => Self::UnknownKey,
            _ => Self::Healthy,
        }
    }

    /// Whether the request may be sent to another address at once.
    pub fn allows_repeat(self, is_read: bool) -> bool {
        match self {
            Self::Healthy => false,
            Self::Failing => is_read,
            Self::UnknownKey => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{AddressState::*, *};

    #[test]
    fn only_answers_that_one_node_may_give_count_against_its_address() {
        for (status, code, message, expected) in [
            (503, "SlowDown", "Please reduce your request rate.", Healthy),
            (429, "TooManyRequests", "", Healthy),
            (404, "NoSuchKey", "No such key", Healthy),
            (403, "AccessDenied", "Access Denied.", Healthy),
            (403, "QuotaExceeded", "", Healthy),
            (503, "SlowDownRead", "Resource requested is unreadable", Failing),
            (503, "ServiceUnavailable", "Could not reach quorum", Failing),
            (502, "", "", Failing),
            (403, "AccessDenied", "Forbidden: No such key: GK31c2f218a2e44f485b94239e", UnknownKey),
            (403, "InvalidAccessKeyId", "", UnknownKey),
            (403, "", "", UnknownKey),
        ] {
            let document = format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>");
            let state = AddressState::of(StatusCode::from_u16(status).unwrap(), &HeaderMap::new(), document.as_bytes());
            assert_eq!(state, expected, "{status} {code}");
        }
    }
}
