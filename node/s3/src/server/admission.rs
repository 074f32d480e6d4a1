//! The admission check, which rejects requests by their headers before any other processing.
//!
//! Invariant: an admitted request uses Signature Version 4 for S3, all its `x-amz-*` headers are signed and known, and
//! an upload states its hash. On servers that ignore unsigned or unknown headers, tickets can be abused.
//!
//! `s3s` parses the signature again, so a request is refused if the two could read it differently.

use std::collections::BTreeSet;

use hyper::{HeaderMap, Method, http::request::Parts};
use protocol::limits::OBJECT_BYTES_MAX;
use s3s::{S3Error, S3Result, s3_error};

/// The headers of S3 that this storage acts upon, or may leave alone without
/// promising anything.
const KNOWN_AMZ_HEADERS: &[&str] =
    &["x-amz-date", "x-amz-content-sha256", "x-amz-acl", "x-amz-checksum-mode", CHECKSUM_HEADER];
/// A storage that was copied here from a bucket with Object Lock still has tickets with this header.
const CHECKSUM_HEADER: &str = "x-amz-checksum-sha256";

/// Checks a request's head.
pub fn check(parts: &Parts) -> S3Result<()> {
    check_parameter_names(parts.uri.query().unwrap_or(""))?;
    let signed = split_signed_headers(signed_header_list(parts)?)?;
    for name in parts.headers.keys().map(hyper::header::HeaderName::as_str) {
        if !name.starts_with("x-amz-") {
            continue;
        }
        if !signed.contains(name) {
            return Err(s3_error!(AccessDenied, "the header {name} is not signed"));
        }
        if !KNOWN_AMZ_HEADERS.contains(&name) {
            return Err(s3_error!(NotImplemented, "this storage does not support the header {name}"));
        }
    }
    if !matches!(single_header(&parts.headers, "x-amz-acl")?, None | Some("private")) {
        return Err(s3_error!(NotImplemented, "this storage supports only private objects"));
    }
    match &parts.method {
        &Method::GET | &Method::HEAD | &Method::DELETE => Ok(()),
        &Method::PUT if names_object(parts.uri.path()) => check_upload(&parts.headers),
        &Method::PUT => Ok(()),
        method => Err(s3_error!(MethodNotAllowed, "{method} is not supported")),
    }
}

/// Refuses the parameter with which `s3s` selects Signature Version 2, whatever other signature the request has. It
/// compares that kind in variable time.
fn check_parameter_names(query: &str) -> S3Result<()> {
    for pair in query.split('&') {
        let name = pair.split_once('=').map_or(pair, |(name, _)| name);
        if name == "Signature" {
            return Err(s3_error!(AccessDenied, "requests must be signed with AWS4-HMAC-SHA256 for the service s3"));
        }
        // No parameter of S3 needs an escape in its name, and `s3s` would decode it.
        if name.contains('%') {
            return Err(s3_error!(InvalidRequest, "the name of a parameter must not be percent-encoded"));
        }
    }
    Ok(())
}

/// Splits a list of signed headers. `s3s` copies a header once for each mention before it checks the signature, so
/// repeated names would let a small request take gigabytes.
fn split_signed_headers(list: &str) -> S3Result<BTreeSet<&str>> {
    let mut names = BTreeSet::new();
    for name in list.split(';') {
        if !names.insert(name) {
            return Err(s3_error!(AccessDenied, "a header must be signed only once"));
        }
    }
    Ok(names)
}

/// The names of a request's signed headers, separated by `;`.
fn signed_header_list(parts: &Parts) -> S3Result<&str> {
    let denied = |reason: &'static str| Err(S3Error::with_message(s3s::S3ErrorCode::AccessDenied, reason));
    let query = parts.uri.query().unwrap_or("");
    let parameter = |name: &str| query.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
    match (single_header(&parts.headers, "authorization")?, parameter("X-Amz-SignedHeaders")) {
        // Without it, a body might be awaited before anything is checked.
        (Some(_), None) if single_header(&parts.headers, "x-amz-content-sha256")?.is_none() => {
            denied("a signed request must state the SHA-256 of its body")
        }
        (Some(authorization), None) if authorization.matches("SignedHeaders=").count() > 1 => {
            denied("a request must have only one list of signed headers")
        }
        (Some(authorization), None) => {
            let signed = authorization.split_once("SignedHeaders=").and_then(|(_, rest)| rest.split(',').next());
            let is_v4_for_s3 =
                authorization.starts_with("AWS4-HMAC-SHA256 ") && authorization.contains("/s3/aws4_request");
            match signed {
                Some(signed) if is_v4_for_s3 => Ok(signed.trim()),
                _ => denied("requests must be signed with AWS4-HMAC-SHA256 for the service s3"),
            }
        }
        (None, Some("host")) if parts.method != Method::PUT => Ok("host"),
        (None, Some(_)) => {
            denied("a pre-signed URL must sign only the host, and uploads must be signed in their headers")
        }
        (Some(_), Some(_)) => denied("a request must have only one signature"),
        (None, None) => denied("the request is not signed"),
    }
}

/// Checks that an upload states the SHA-256 of its body and a length within the limits, has no encoding, and sends
/// `If-None-Match: *`.
fn check_upload(headers: &HeaderMap) -> S3Result<()> {
    let hash = single_header(headers, "x-amz-content-sha256")?;
    if !hash.is_some_and(|hash| hash.len() == 64 && hash.bytes().all(|b| b.is_ascii_hexdigit())) {
        return Err(s3_error!(AccessDenied, "an upload must sign the SHA-256 of its body"));
    }
    let signed = hash.and_then(|hash| data_encoding::HEXLOWER_PERMISSIVE.decode(hash.as_bytes()).ok());
    let checksum = single_header(headers, CHECKSUM_HEADER)?;
    if checksum.is_some_and(|checksum| data_encoding::BASE64.decode(checksum.as_bytes()).ok() != signed) {
        return Err(s3_error!(BadDigest, "the checksum is not the SHA-256 that was signed"));
    }
    if headers.contains_key("transfer-encoding") || headers.contains_key("content-encoding") {
        return Err(s3_error!(NotImplemented, "a body must be sent in one piece, without an encoding"));
    }
    match single_header(headers, "content-length")?.and_then(|len| len.parse::<u64>().ok()) {
        None => Err(s3_error!(MissingContentLength, "an upload must state its length")),
        Some(0) => Err(s3_error!(InvalidRequest, "this storage holds no empty objects")),
        Some(len) if len > OBJECT_BYTES_MAX as u64 => {
            Err(s3_error!(EntityTooLarge, "an object can have at most {OBJECT_BYTES_MAX} bytes"))
        }
        Some(_) if single_header(headers, "if-none-match")? != Some("*") => {
            Err(s3_error!(NotImplemented, "this storage never overwrites: send If-None-Match: *"))
        }
        Some(_) => Ok(()),
    }
}

/// The value of a header that may stand in a request once.
fn single_header<'a>(headers: &'a HeaderMap, name: &'static str) -> S3Result<Option<&'a str>> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (None, _) => Ok(None),
        (Some(value), None) => {
            Ok(Some(value.to_str().map_err(|_| s3_error!(InvalidRequest, "the header {name} is not text"))?))
        }
        (Some(_), Some(_)) => Err(s3_error!(InvalidRequest, "the header {name} appears twice")),
    }
}

/// Whether a path has a key after the bucket.
fn names_object(path: &str) -> bool {
    path.trim_start_matches('/').split_once('/').is_some_and(|(_, key)| !key.is_empty())
}

#[cfg(test)]
mod tests {
    use hyper::Request;

    use super::*;

    const SIGNED: &str = "AWS4-HMAC-SHA256 Credential=k/20260101/r/s3/aws4_request, SignedHeaders=host;if-none-match;x-amz-acl;x-amz-content-sha256;x-amz-date, Signature=0";

    fn upload(change: impl FnOnce(&mut HeaderMap)) -> S3Result<()> {
        let mut parts = Request::put("/bucket/key").body(()).unwrap().into_parts().0;
        let hash = "0".repeat(64);
        for (name, value) in [
            ("authorization", SIGNED),
            ("content-length", "5"),
            ("if-none-match", "*"),
            ("x-amz-acl", "private"),
            ("x-amz-content-sha256", &hash),
            ("x-amz-date", "20260101T000000Z"),
        ] {
            parts.headers.insert(name, value.parse().unwrap());
        }
        change(&mut parts.headers);
        check(&parts)
    }

    fn set(headers: &mut HeaderMap, name: &'static str, value: &str) {
        headers.insert(name, value.parse().unwrap());
    }

    #[test]
    fn a_ticket_passes() {
        upload(|_| {}).unwrap();
    }

    #[test]
    fn unsigned_or_unknown_headers_of_s3_do_not() {
        let error = upload(|headers| set(headers, "x-amz-copy-source", "/bucket/other")).unwrap_err();
        assert_eq!(error.code().as_str(), "AccessDenied");
        let more = SIGNED.replace("x-amz-acl", "x-amz-acl;x-amz-tagging");
        let error = upload(|headers| {
            set(headers, "authorization", &more);
            set(headers, "x-amz-tagging", "a=b");
        })
        .unwrap_err();
        assert_eq!(error.code().as_str(), "NotImplemented");
    }

    #[test]
    fn an_upload_commits_to_its_bytes() {
        for change in [
            |headers: &mut HeaderMap| set(headers, "x-amz-content-sha256", "UNSIGNED-PAYLOAD"),
            |headers: &mut HeaderMap| set(headers, "x-amz-acl", "public-read"),
            |headers: &mut HeaderMap| set(headers, "content-length", "0"),
            |headers: &mut HeaderMap| set(headers, "content-length", "999999999999"),
            |headers: &mut HeaderMap| set(headers, "if-none-match", "\"a\""),
            |headers: &mut HeaderMap| set(headers, "transfer-encoding", "chunked"),
            |headers: &mut HeaderMap| set(headers, "authorization", "AWS k:s"),
            |headers: &mut HeaderMap| drop(headers.remove("authorization")),
            |headers: &mut HeaderMap| drop(headers.remove("content-length")),
            |headers: &mut HeaderMap| assert!(headers.append("x-amz-content-sha256", "0".parse().unwrap())),
        ] {
            upload(change).unwrap_err();
        }
    }

    #[test]
    fn the_list_of_signed_headers_is_unambiguous() {
        let list = SIGNED.split(' ').nth(2).unwrap();
        for authorization in [SIGNED.replace("=host;", "=host;host;"), SIGNED.replace("/r/", &format!("/{list}/"))] {
            let error = upload(|headers| set(headers, "authorization", &authorization)).unwrap_err();
            assert_eq!(error.code().as_str(), "AccessDenied", "{authorization}");
        }
    }

    #[test]
    fn no_other_kind_of_signature_hides_in_the_query() {
        let admits = |more: &str| {
            let url = format!("/bucket/key?X-Amz-SignedHeaders=host&{more}");
            check(&Request::delete(url).body(()).unwrap().into_parts().0).is_ok()
        };
        assert!(admits("X-Amz-Signature=0&prefix=a%2FSignature"));
        for more in ["AWSAccessKeyId=k&Expires=1&Signature=0", "Signature", "%53ignature=0", "X-Amz-Signed%48eaders=a"]
        {
            assert!(!admits(more), "{more}");
        }
    }

    #[test]
    fn a_presigned_url_reads_and_never_writes() {
        let url = "/bucket/key?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-SignedHeaders=host&X-Amz-Signature=0";
        let head = |method: Method| Request::builder().method(method).uri(url).body(()).unwrap().into_parts().0;
        check(&head(Method::GET)).unwrap();
        check(&head(Method::PUT)).unwrap_err();
        let mut parts = head(Method::GET);
        parts.headers.insert("x-amz-date", "20260101T000000Z".parse().unwrap());
        check(&parts).unwrap_err();
        check(&head(Method::POST)).unwrap_err();
    }
}
