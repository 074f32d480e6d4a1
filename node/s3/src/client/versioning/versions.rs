//! A parser for the pages of `ListObjectVersions`.

use protocol::time::UnixMillis;
use serde::{Deserialize, Deserializer, de::Error as _};

/// One page of a listing.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct VersionPage {
    /// The versions that hold data.
    pub versions: Vec<ObjectVersion>,
    /// The delete markers.
    pub delete_markers: Vec<ObjectVersion>,
    /// The key and the version id after which the next page starts, if there is one.
    pub resume_after: Option<(String, String)>,
}

/// A version of an object, or a delete marker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ObjectVersion {
    /// The object's key in the bucket.
    pub key: String,
    /// The id of this version.
    pub version_id: String,
    /// Whether it is the object's current version.
    pub is_latest: bool,
    /// The time at which it was made, by the storage's clock.
    #[serde(deserialize_with = "deserialize_timestamp")]
    pub last_modified: UnixMillis,
    /// Its length in bytes; 0 for a marker.
    #[serde(default)]
    pub size: u64,
    /// The server's digest of its bytes; empty for a marker.
    #[serde(default, rename = "ETag")]
    pub etag: String,
}

/// Versions and markers are interleaved, so the document is read as a sequence of elements.
#[derive(Deserialize)]
struct VersionsDocument {
    #[serde(rename = "$value", default)]
    elements: Vec<VersionsElement>,
}

#[derive(Deserialize)]
enum VersionsElement {
    IsTruncated(bool),
    NextKeyMarker(String),
    NextVersionIdMarker(String),
    Version(ObjectVersion),
    DeleteMarker(ObjectVersion),
    #[serde(other)]
    Other,
}

fn deserialize_timestamp<'de, D: Deserializer<'de>>(deserializer: D) -> Result<UnixMillis, D::Error> {
    let time: jiff::Timestamp = String::deserialize(deserializer)?.parse().map_err(D::Error::custom)?;
    Ok(UnixMillis(u64::try_from(time.as_millisecond()).unwrap_or(0)))
}

/// Parses a page. The error says what is wrong with it.
pub fn parse(body: &[u8]) -> Result<VersionPage, String> {
    let text = std::str::from_utf8(body).map_err(|error| error.to_string())?;
    let document: VersionsDocument = quick_xml::de::from_str(text).map_err(|error| error.to_string())?;
    let mut page = VersionPage::default();
    let mut is_truncated = None;
    let mut next_key = String::new();
    let mut next_version = String::new();
    for element in document.elements {
        match element {
            VersionsElement::IsTruncated(value) => is_truncated = Some(value),
            VersionsElement::NextKeyMarker(key) => next_key = key,
            VersionsElement::NextVersionIdMarker(id) => next_version = id,
            VersionsElement::Version(version) => page.versions.push(version),
            VersionsElement::DeleteMarker(marker) => page.delete_markers.push(marker),
            VersionsElement::Other => {}
        }
    }
    match is_truncated {
        None => Err("it does not say whether it is the last one".into()),
        Some(true) if next_key.is_empty() => Err("it does not say where the next one starts".into()),
        Some(has_more) => Ok(VersionPage { resume_after: has_more.then_some((next_key, next_version)), ..page }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interleaved_versions_and_markers_are_parsed() {
        let entry = |kind: &str, id: &str, size: &str| {
            format!(
                "<{kind}><Key>a</Key><VersionId>{id}</VersionId><IsLatest>false</IsLatest>\
                 <LastModified>1970-01-01T00:00:01.500Z</LastModified>{size}<Owner><ID>x</ID></Owner></{kind}>\n"
            )
        };
        let text = format!(
            "<?xml version=\"1.0\"?><ListVersionsResult xmlns=\"x\"><Name>b</Name><KeyMarker/>\
             <IsTruncated>true</IsTruncated><NextKeyMarker>a</NextKeyMarker>{}{}{}\
             <NextVersionIdMarker>3</NextVersionIdMarker></ListVersionsResult>",
            entry("DeleteMarker", "1", ""),
            entry("Version", "2", "<Size>7</Size>"),
            entry("DeleteMarker", "3", ""),
        );
        let version = |id: &str, size| ObjectVersion {
            key: "a".into(),
            version_id: id.into(),
            is_latest: false,
            last_modified: UnixMillis(1500),
            size,
            etag: String::new(),
        };
        let expected = VersionPage {
            versions: vec![version("2", 7)],
            delete_markers: vec![version("1", 0), version("3", 0)],
            resume_after: Some(("a".into(), "3".into())),
        };
        assert_eq!(parse(text.as_bytes()).unwrap(), expected);
    }

    #[test]
    fn incomplete_pages_are_errors() {
        for text in [
            "",
            "<Error><Code>InternalError</Code></Error>",
            "<R><IsTruncated>true</IsTruncated></R>",
            "<R><IsTruncated>false</IsTruncated><DeleteMarker><Key>a</Key></DeleteMarker></R>",
            "<R><IsTruncated>false</IsTruncated>",
        ] {
            assert!(parse(text.as_bytes()).is_err(), "{text}");
        }
    }
}
