//! A parser for the pages of an S3 object listing.

use serde::Deserialize;

/// One page of `ListObjectsV2`.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListingPage {
    /// Whether another page follows.
    pub is_truncated: bool,
    /// The token that requests the next page.
    pub next_continuation_token: Option<String>,
    /// The objects on this page.
    #[serde(default)]
    pub contents: Vec<ListedObject>,
}

/// One object.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ListedObject {
    /// Its key in the bucket.
    pub key: String,
    /// Its length in bytes.
    pub size: u64,
    /// Its storage class, if the server has classes.
    pub storage_class: Option<String>,
}

/// Whether objects of this storage class have to be thawed before they can be read.
pub fn is_archive_class(class: &str) -> bool {
    matches!(class, "GLACIER" | "DEEP_ARCHIVE")
}

/// Reads a page. The error says what is wrong with it.
pub fn parse_page(body: &[u8]) -> Result<ListingPage, String> {
    let text = std::str::from_utf8(body).map_err(|error| error.to_string())?;
    quick_xml::de::from_str(text).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_read_as_servers_write_them() {
        let text = r#"<?xml version="1.0" encoding="UTF-8"?>
<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/"><Name>b</Name><Prefix>p/</Prefix>
  <KeyCount>2</KeyCount><IsTruncated>true</IsTruncated><NextContinuationToken>a&amp;b=</NextContinuationToken>
  <Contents><Key>p/a</Key><LastModified>2026-01-01T00:00:00Z</LastModified><ETag>&quot;1&quot;</ETag>
    <Size>12</Size><Owner><ID>x</ID><DisplayName/></Owner></Contents>
  <Contents><Key>p/b&lt;</Key><Size>0</Size></Contents></ListBucketResult>"#;
        let object = |key: &str, size| ListedObject { key: key.into(), size, storage_class: None };
        let expected = ListingPage {
            is_truncated: true,
            next_continuation_token: Some("a&b=".into()),
            contents: vec![object("p/a", 12), object("p/b<", 0)],
        };
        assert_eq!(parse_page(text.as_bytes()).unwrap(), expected);
        let empty = "<ListBucketResult><IsTruncated>false</IsTruncated></ListBucketResult>";
        assert_eq!(parse_page(empty.as_bytes()).unwrap().contents, []);
    }

    #[test]
    fn malformed_pages_are_refused() {
        let deep = format!("<ListBucketResult>{}", "<a>".repeat(100_000));
        for text in [
            "",
            "hello",
            "<Error/>",
            "<ListBucketResult>",
            "<ListBucketResult><IsTruncated>maybe</IsTruncated></ListBucketResult>",
            "<ListBucketResult><IsTruncated>false</IsTruncated><Contents><Key>a</Key></Contents></ListBucketResult>",
            "<ListBucketResult><IsTruncated>false</IsTruncated><Contents><Key>a</Key><Size>-1</Size></Contents></ListBucketResult>",
            deep.as_str(),
        ] {
            parse_page(text.as_bytes()).unwrap_err();
        }
        parse_page(&[0xff, 0xfe]).unwrap_err();
    }
}
