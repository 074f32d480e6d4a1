//! The entries that the user has ticked in a list, as the parameters `pick` of a query.
//!
//! Each is a path below the address's folder, in the inner encoding. A list also sends one empty `pick`, so that a form
//! without a tick is not mistaken for a request for the whole folder. The ticks of a long list do not fit into a URL, so
//! a list posts them, and the parameter `ticked` then stands for them.

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
};

use axum::{
    extract::FromRequestParts,
    http::request::Parts,
    response::{IntoResponse as _, Redirect, Response},
};
use protocol::path::{Component, OsStrExt as _, Path, PathBuf};

use super::{
    RestorePagesState, SharedRestore,
    address::{decode, encode, malformed_address, stored_path},
};
use crate::{error::PageError, page::PageContext};

/// Each pick costs a lookup. No page lists as many entries.
const PICKS_MAX: usize = 1000;
/// The sets of ticks that are kept. A user works with one in each tab.
const SETS_KEPT_MAX: usize = 32;
/// The pages to which a list can send its ticks, after `/restore/`.
const DESTINATIONS: [&str; 3] = ["confirm", "download/zip", "download/tar"];

/// Relative paths, in order, of which none is below another. It is empty if the request is for the whole entry.
#[derive(Debug, Default, Clone)]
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
}

/// The ticks that lists have posted, by their digests, the newest first.
#[derive(Default)]
pub(super) struct RecentTicks(Mutex<VecDeque<(String, TickedPaths)>>);

impl RecentTicks {
    /// Keeps the ticks, and returns the parameter that stands for them, after an ampersand.
    pub(super) fn keep(&self, ticks: TickedPaths) -> String {
        if ticks.0.is_empty() {
            return String::new();
        }
        let names: Vec<&[u8]> = ticks.0.iter().map(|path| path.as_os_str().as_bytes()).collect();
        let key = blake3::hash(&names.join(&0)).to_string();
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        recent.retain(|(other, _)| *other != key);
        recent.truncate(SETS_KEPT_MAX - 1);
        recent.push_front((key.clone(), ticks));
        format!("&ticked={key}")
    }

    fn get(&self, key: &str) -> Result<TickedPaths, PageError> {
        let recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let ticks = recent.iter().find(|(other, _)| other == key).map(|(_, ticks)| ticks.clone());
        ticks.ok_or_else(|| PageError::invalid("these ticks have expired").hint("Go back, and tick the entries again."))
    }
}

/// Takes the form of a list, and leads to the page that its field `then` names.
pub(super) async fn submit(state: SharedRestore, page: PageContext, form: String) -> Result<Response, PageError> {
    let field =
        |wanted: &str| form_urlencoded::parse(form.as_bytes()).find(|(name, _)| name == wanted).unwrap_or_default().1;
    let destination = DESTINATIONS.into_iter().find(|known| *known == field("then")).ok_or_else(malformed_address)?;
    let address =
        super::EntryAddress { snapshot: field("snapshot").into(), path: field("path").into(), ..Default::default() };
    let ticked = state.ticks.keep(TickedPaths::parse(&form)?);
    Ok(Redirect::to(&format!("{}/restore/{destination}?{}{ticked}", page.base, address.query())).into_response())
}

/// The value of the checkbox for a relative path.
pub(super) fn checkbox_value(path: &Path) -> String {
    encode(path.as_os_str().as_bytes())
}

impl FromRequestParts<Arc<RestorePagesState>> for TickedPaths {
    type Rejection = PageError;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<RestorePagesState>) -> Result<Self, PageError> {
        let query = parts.uri.query().unwrap_or_default();
        match form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "ticked") {
            Some((_, key)) => state.ticks.get(&key),
            None => Self::parse(query),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn picks_stay_below_their_folder_and_do_not_overlap() {
        let picks = TickedPaths::parse("path=/x&pick=&pick=a/b&pick=a.txt&pick=a&pick=a/&pick=%25ff%26").unwrap();
        assert_eq!(picks.0, [&b"a"[..], b"a.txt", b"\xff&"].map(stored_path));
        assert!(TickedPaths::parse("path=/x").unwrap().0.is_empty());

        let too_many = "pick=a&".repeat(PICKS_MAX + 1);
        for query in
            ["pick=", "pick=..", "pick=a/../..", "pick=%252e%252e", "pick=/etc", "pick=.", "pick=%00", &too_many]
        {
            assert!(TickedPaths::parse(query).is_err(), "{query}");
        }
    }
}
