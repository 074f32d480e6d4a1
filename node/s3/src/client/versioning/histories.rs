//! Lists the versions of a repository's objects, and groups them by object.

use std::collections::{BTreeMap, VecDeque};

use ::env::store::StoreError;
use hyper::Method;
use protocol::limits::STORE_LIST_BYTES_MAX;

use super::versions::{self, ObjectVersion, VersionPage};
use crate::client::{
    location::invalid,
    stores::object_store::{EMPTY_PAGES_MAX, PAGE_KEYS, S3ObjectStore, endless_listing_error},
    transport::body::read_body,
};

/// All versions of one object. Servers differ in the order in which they list them.
#[derive(Debug, Default)]
pub struct ObjectHistory {
    /// The object's key in the bucket.
    pub key: String,
    /// The versions that hold data.
    pub versions: Vec<ObjectVersion>,
    /// The delete markers.
    pub delete_markers: Vec<ObjectVersion>,
}

impl ObjectHistory {
    /// Whether the current version holds data.
    pub fn is_live(&self) -> bool {
        self.versions.iter().any(|version| version.is_latest)
    }
}

/// The objects whose versions may continue on the next page.
#[derive(Default)]
struct HistoryGrouping(BTreeMap<String, ObjectHistory>);

impl HistoryGrouping {
    /// Adds a page, and returns the objects that are complete.
    fn add_page(&mut self, page: VersionPage, is_last: bool) -> Vec<ObjectHistory> {
        for version in page.versions {
            self.history(&version.key).versions.push(version);
        }
        for marker in page.delete_markers {
            self.history(&marker.key).delete_markers.push(marker);
        }
        let mut complete = Vec::new();
        // The versions of the greatest key may continue on the next page, so it stays unless this page is the last.
        while self.0.len() > usize::from(!is_last)
            && let Some((_, history)) = self.0.pop_first()
        {
            complete.push(history);
        }
        complete
    }

    fn history(&mut self, key: &str) -> &mut ObjectHistory {
        self.0
            .entry(key.to_owned())
            .or_insert_with(|| ObjectHistory { key: key.to_owned(), ..ObjectHistory::default() })
    }
}

/// A listing in progress.
pub struct HistoryListing<'a> {
    store: &'a S3ObjectStore,
    /// The prefixes that are not finished. One without a final slash names a single object.
    prefixes: VecDeque<String>,
    /// The key and the version id after which the next page starts.
    resume_after: Option<(String, String)>,
    pages_without_progress: u32,
    incomplete: HistoryGrouping,
}

impl<'a> HistoryListing<'a> {
    /// The objects below these directories of the repository.
    pub fn below(store: &'a S3ObjectStore, directories: &[&str]) -> Result<Self, StoreError> {
        let mut prefixes = VecDeque::new();
        for directory in directories {
            prefixes.push_back(format!("{}/", store.connection.location.key_of(directory)?));
        }
        Ok(Self::new(store, prefixes))
    }

    /// The history of one object. It is empty if the bucket has no trace of it.
    pub async fn of_object(store: &'a S3ObjectStore, path: &str) -> Result<ObjectHistory, StoreError> {
        let key = store.connection.location.key_of(path)?;
        let mut listing = Self::new(store, VecDeque::from([key.clone()]));
        while let Some(mut page) = listing.next_page().await? {
            if let Some(history) = page.pop() {
                return Ok(history);
            }
        }
        Ok(ObjectHistory { key, ..ObjectHistory::default() })
    }

    fn new(store: &'a S3ObjectStore, prefixes: VecDeque<String>) -> Self {
        Self { store, prefixes, resume_after: None, pages_without_progress: 0, incomplete: HistoryGrouping::default() }
    }

    /// Requests one page, and returns the objects that it completes. None after the last page.
    pub async fn next_page(&mut self) -> Result<Option<Vec<ObjectHistory>>, StoreError> {
        let Some(prefix) = self.prefixes.front() else { return Ok(None) };
        let what = format!("the listing of the versions below {prefix:?}");
        let mut page = self.fetch_page(&what, prefix).await?;
        let mut next = page.resume_after.take();
        if !prefix.ends_with('/') {
            // Longer keys belong to somebody else, and are listed last.
            page.versions.retain(|version| version.key == *prefix);
            page.delete_markers.retain(|marker| marker.key == *prefix);
            if page.versions.is_empty() && page.delete_markers.is_empty() {
                next = None;
            }
        }

        if let Some(next) = &next {
            let advances = self.resume_after.as_ref().is_none_or(|(key, _)| *key < next.0);
            self.pages_without_progress = if advances { 0 } else { self.pages_without_progress + 1 };
            if self.resume_after.as_ref() == Some(next) || self.pages_without_progress > EMPTY_PAGES_MAX {
                return endless_listing_error(what);
            }
        } else {
            self.prefixes.pop_front();
        }
        self.resume_after = next;
        Ok(Some(self.incomplete.add_page(page, self.resume_after.is_none())))
    }

    async fn fetch_page(&self, what: &str, prefix: &str) -> Result<VersionPage, StoreError> {
        let store = self.store;
        let max_keys = PAGE_KEYS.to_string();
        let mut query = vec![("versions", ""), ("max-keys", &max_keys), ("prefix", prefix)];
        if let Some((key, version)) = &self.resume_after {
            query.push(("key-marker", key));
            if !version.is_empty() {
                query.push(("version-id-marker", version.as_str()));
            }
        }
        let response = store.request(what, Method::GET, "", &query, STORE_LIST_BYTES_MAX as u64).await?;
        let body =
            read_body(&store.connection, what, store.require_success(what, response).await?, STORE_LIST_BYTES_MAX)
                .await?;
        let page = versions::parse(&body)
            .map_err(|reason| StoreError::unclear(what, format!("its page cannot be read: {reason}")))?;
        if let Some(other) =
            page.versions.iter().chain(&page.delete_markers).find(|entry| !entry.key.starts_with(prefix))
        {
            return invalid(format!("asked for versions below {prefix:?}, the storage lists {:?}", other.key));
        }
        Ok(page)
    }
}

/// Groups a listing that has pages of this size. Each entry is a key, a time, and a size that is 0 for a marker. A key's
/// newest entry comes first.
#[cfg(test)]
pub fn grouped(entries: &[(&str, u64, u64)], page_size: usize) -> Vec<ObjectHistory> {
    let mut grouping = HistoryGrouping::default();
    let mut histories = Vec::new();
    let mut previous = "";
    for chunk in entries.chunks(page_size) {
        let mut page = VersionPage::default();
        for &(key, time, size) in chunk {
            let entry = ObjectVersion {
                key: key.to_owned(),
                version_id: time.to_string(),
                is_latest: std::mem::replace(&mut previous, key) != key,
                last_modified: protocol::time::UnixMillis(time),
                size,
                etag: String::new(),
            };
            if size == 0 { &mut page.delete_markers } else { &mut page.versions }.push(entry);
        }
        histories.extend(grouping.add_page(page, false));
    }
    histories.extend(grouping.add_page(VersionPage::default(), true));
    histories
}
