//! The entries that the user has ticked in a list, as the parameters `pick` of a query.
//!
//! Each is a path below the address's folder, in the inner encoding. A list also sends one empty `pick`, so that a form
//! without a tick is not mistaken for a request for the whole folder.

use axum::{extract::FromRequestParts, http::request::Parts};
use protocol::path::{Component, OsStrExt as _, Path, PathBuf};

use super::address::{decode, encode, malformed_address, stored_path};
use crate::error::PageError;

/// Each pick costs a lookup. No page lists as many entries.
const PICKS_MAX: usize = 1000;

/// Relative paths, in order, of which none is below another. It is empty if the request is for the whole entry.
#[derive(Debug, Default)]
pub(super) struct TickedPaths(pub(super) Vec<PathBuf>);

impl TickedPaths {
    fn parse(query: &str) -> Result<Self, PageError> {
        let values: Vec<_> = form_urlencoded::parse(query.as_bytes()).filter(|(name, _)| name == "pick").collect();
        let mut paths: Vec<PathBuf> = Vec::new();
        for (_, value) in values.iter().filter(|(_, value)| !value.is_empty()) {
            let bytes = decode(value);
            let path = stored_path(&bytes);
            if bytes.contains(&0) || !path.components().all(|part| matches!(part, Component::Normal(_))) {
                return Err(malformed_address());
            }
            paths.push(path.components().collect());
        }
        if paths.is_empty() && !values.is_empty() {
            return Err(PageError::invalid("nothing is ticked").hint("Go back, and tick at least one file or folder."));
        }
        if paths.len() > PICKS_MAX {
            return Err(PageError::invalid("too many entries are ticked").hint("Choose their folder instead."));
        }

        paths.sort();
        paths.dedup_by(|later, earlier| later.starts_with(&*earlier));
        Ok(Self(paths))
    }

    /// The parameters for a link, each after an ampersand.
    pub(super) fn query(&self) -> String {
        let mut query = String::new();
        for path in &self.0 {
            query.push_str("&pick=");
            query.extend(form_urlencoded::byte_serialize(checkbox_value(path).as_bytes()));
        }
        query
    }
}

/// The value of the checkbox for a relative path.
pub(super) fn checkbox_value(path: &Path) -> String {
    encode(path.as_os_str().as_bytes())
}

impl<S: Send + Sync> FromRequestParts<S> for TickedPaths {
    type Rejection = PageError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, PageError> {
        Self::parse(parts.uri.query().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picks_stay_below_their_folder_and_do_not_overlap() {
        let picks = TickedPaths::parse("path=/x&pick=&pick=a/b&pick=a.txt&pick=a&pick=a/&pick=%25ff%26").unwrap();
        assert_eq!(picks.0, [&b"a"[..], b"a.txt", b"\xff&"].map(stored_path));
        assert_eq!(TickedPaths::parse(&picks.query()).unwrap().0, picks.0);
        assert!(TickedPaths::parse("path=/x").unwrap().0.is_empty());

        let too_many = "pick=a&".repeat(PICKS_MAX + 1);
        for query in
            ["pick=", "pick=..", "pick=a/../..", "pick=%252e%252e", "pick=/etc", "pick=.", "pick=%00", &too_many]
        {
            assert!(TickedPaths::parse(query).is_err(), "{query}");
        }
    }
}
