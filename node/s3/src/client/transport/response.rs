//! Classification of a storage's HTTP responses as errors, with advice for each.

use ::env::store::{HOW_TO_FREE_SPACE, StoreError};

/// Characters kept of what a storage says about a failure.
const TEXT_CHARS_MAX: usize = 300;

const PROBE_AGAIN_ADVICE: &str = "If the bucket's settings have changed, run `nuthatch storage add` again with --adopt: it \
    finds out which upload headers work";
pub const BODY_LIMIT_ADVICE: &str = "The server, or a reverse proxy before it, limits the size of uploads. Allow 64 MiB; in \
    nginx, set `client_max_body_size 0`";
const USAGE_LIMIT_ADVICE: &str = "The provider limits downloads or requests. Raise that limit, or wait until it is reset. \
    Deleting backups does not help";
const UNKNOWN_KEY_ADVICE: &str = "The storage does not know this access key. To replace the cluster's credential, run \
    `nuthatch storage add` with --adopt, or `storage copy add` for a copy";
const WRONG_SECRET_ADVICE: &str = "The secret key does not match the access key, or the region is wrong. To correct them \
    for the cluster, run `nuthatch storage add` with --adopt, or `storage copy add` for a copy";
const EXPIRED_TOKEN_ADVICE: &str = "The session token has expired. Run `nuthatch storage add` with --adopt and a new \
    temporary credential, or with permanent keys";
const DENIED_ADVICE: &str = "The key may not do this, or the ticket has expired: it must be allowed to put, get and list \
    there (and to delete, for pruning), and clocks must be right";
/// `classify_outage` recognises this advice by its first words.
const ROLE_ADVICE: &str = "The provider in [[bucket_role]] must give a credential that is allowed to put, get and list \
    there (and to delete, for pruning), and clocks must be right";

/// Classifies an error response. `code` and `message` come from S3's error document, if there is one.
pub fn classify_failure(what: &str, status: u16, code: Option<&str>, message: Option<&str>) -> StoreError {
    let what = what.to_string();
    let answer = answer_with_advice(status, code, message);
    match (status, code.unwrap_or_default()) {
        // The limit ends by itself, and the answer says nothing about the object or the credential.
        _ if names_usage_limit(code, message) => StoreError::unclear(what, answer),
        (_, "InvalidObjectState") => StoreError::Archived { what, is_intended: false },
        // A missing bucket is a wrong configuration, and must not be taken for a missing object.
        (_, "NoSuchBucket") => StoreError::Refused { what, answer },
        (404, _) => StoreError::NotFound { what },
        (412, _) => StoreError::Exists { what },
        // The storage waited in vain, was too busy, or met a race.
        (408 | 409 | 425 | 429, _) | (400, "RequestTimeout" | "SlowDown") => StoreError::unclear(what, answer),
        // A redirect names another region or server, 501 what the storage cannot do:
        // asking again changes nothing.
        (300..=399 | 400..=499 | 501, _) => StoreError::Refused { what, answer },
        _ => StoreError::unclear(what, answer),
    }
}

/// Classifies the answer to an upload, which is the only request that can show a storage to be full.
pub fn upload_failure(what: &str, status: u16, body: &[u8]) -> StoreError {
    let body = String::from_utf8_lossy(body);
    let code = xml_element(&body, "Code");
    let message = xml_element(&body, "Message");
    let code = code.as_deref();
    let message = message.as_deref();
    if !is_full(status, code, message) {
        return classify_failure(what, status, code, message);
    }
    StoreError::Full {
        what: what.into(),
        answer: format!("{}. {HOW_TO_FREE_SPACE}", quote_answer(status, code, message)),
    }
}

/// Whether the answer to an upload says that there is no space. Servers agree on no code for that.
fn is_full(status: u16, code: Option<&str>, message: Option<&str>) -> bool {
    let traffic = ["bandwidth", "transaction", "traffic", "requests", "request quota", "ratequota", "rate limit"];
    let is_about_traffic = matches!(status, 429 | 503) || mentions(code, message, &traffic);
    status == 507
        || !is_about_traffic && (names_usage_limit(code, message) || mentions(code, message, &["insufficientstorage"]))
}

/// Whether an error names a quota or a usage cap of the provider.
fn names_usage_limit(code: Option<&str>, message: Option<&str>) -> bool {
    mentions(code, message, &["quota", "cap exceeded"])
}

/// Whether the code or the message contains one of these lower-case phrases. Paths and ARNs are skipped, because a
/// bucket can have any name.
fn mentions(code: Option<&str>, message: Option<&str>, phrases: &[&str]) -> bool {
    let words = code.into_iter().chain(message.unwrap_or_default().split(' '));
    let words: Vec<&str> = words.filter(|word| !word.contains('/') && !word.contains("arn:")).collect();
    let text = words.join(" ").to_lowercase();
    phrases.iter().any(|phrase| text.contains(phrase))
}

/// Whether the storage has refused a request because it does not know the access key.
pub fn is_unknown_key(error: &StoreError) -> bool {
    // `quote_answer` puts the storage's error code first.
    matches!(error, StoreError::Refused { answer, .. } if answer.starts_with("InvalidAccessKeyId"))
}

/// Whether a request that got this status may succeed if it is repeated.
pub fn is_transient(status: u16) -> bool {
    matches!(classify_failure("", status, None, None), StoreError::Unclear { .. }) && status >= 400
}

/// Classifies a response by the error document in its body.
pub fn failure_in(what: &str, status: u16, body: &[u8]) -> StoreError {
    let body = String::from_utf8_lossy(body);
    let code = xml_element(&body, "Code");
    let message = xml_element(&body, "Message");
    classify_failure(what, status, code.as_deref(), message.as_deref())
}

/// Converts an error of the `s3` crate.
pub fn failure_of_s3_error(what: &str, error: &s3::Error) -> StoreError {
    match error {
        s3::Error::Api { status, code, message, .. } | s3::Error::RateLimited { status, code, message, .. } => {
            classify_failure(what, status.as_u16(), code.as_deref(), message.as_deref())
        }
        s3::Error::InvalidConfig { message } | s3::Error::Signing { message } => {
            StoreError::Invalid { reason: format!("{what} cannot be requested: {message}") }
        }
        other => unclear_error(what, other),
    }
}

/// The error for a connection that could not be opened.
pub fn connect_error(what: &str, reason: &str) -> StoreError {
    StoreError::Unclear { what: what.into(), reason: sanitize(&without_paths(reason)), is_unconnected: true }
}

/// The error for a missing or truncated response.
pub fn unclear_error(what: &str, error: &dyn std::error::Error) -> StoreError {
    let mut reason = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !reason.contains(&cause_text) {
            reason = format!("{reason}: {cause_text}");
        }
        source = cause.source();
    }
    StoreError::unclear(what, sanitize(&without_paths(&reason)))
}

/// Cuts URLs after the host: the error already has the path, and a read ticket's query is a signature.
fn without_paths(text: &str) -> String {
    let words = text.split(' ').map(|word| match word.split_once("://") {
        Some((scheme @ ("http" | "https"), rest)) => {
            let host = rest.split(['/', '?']).next().unwrap_or(rest);
            let colon = if word.ends_with(':') && !host.ends_with(':') { ":" } else { "" };
            format!("{scheme}://{host}{colon}")
        }
        _ => word.to_owned(),
    });
    words.collect::<Vec<_>>().join(" ")
}

/// The storage's own words, with the status.
fn quote_answer(status: u16, code: Option<&str>, message: Option<&str>) -> String {
    let parts: Vec<&str> = [code, message].into_iter().flatten().filter(|part| !part.trim().is_empty()).collect();
    if parts.is_empty() {
        format!("HTTP status {status}")
    } else {
        sanitize(&format!("{} (HTTP status {status})", parts.join(": ")))
    }
}

/// The storage's words, followed by advice.
fn answer_with_advice(status: u16, code: Option<&str>, message: Option<&str>) -> String {
    let quoted = quote_answer(status, code, message);
    let wants_checksum = status == 400 && message.is_some_and(|message| message.contains("Content-MD5"));
    let advice = match advice(status, code.unwrap_or_default()) {
        _ if status != 507 && names_usage_limit(code, message) => Some(USAGE_LIMIT_ADVICE),
        _ if wants_checksum => Some(PROBE_AGAIN_ADVICE),
        advice => advice,
    };
    match advice {
        Some(advice) => format!("{quoted}. {advice}"),
        None => quoted,
    }
}

/// Replaces the advice about a stored key in an answer to a role, whose credential only its provider can change.
pub fn with_role_advice(answer: String) -> String {
    let about_keys = [UNKNOWN_KEY_ADVICE, WRONG_SECRET_ADVICE, EXPIRED_TOKEN_ADVICE, DENIED_ADVICE];
    match about_keys.into_iter().find_map(|advice| answer.strip_suffix(advice)) {
        Some(quoted) => format!("{quoted}{ROLE_ADVICE}"),
        None => answer,
    }
}

/// The remedy for an error response, if one is known.
fn advice(status: u16, code: &str) -> Option<&'static str> {
    Some(match (status, code) {
        (_, "InvalidAccessKeyId" | "NotSignedUp") => UNKNOWN_KEY_ADVICE,
        (_, "SignatureDoesNotMatch") => WRONG_SECRET_ADVICE,
        (_, "ExpiredToken" | "TokenRefreshRequired" | "InvalidToken") => EXPIRED_TOKEN_ADVICE,
        (_, "NoSuchBucket" | "InvalidBucketName") => {
            "Create that bucket, or correct its name. Use --virtual-host if the server expects the bucket in the host \
             name"
        }
        (_, "RequestTimeTooSkewed") => {
            "The storage's clock is more than 15 minutes apart from that of this machine, or of the orchestrator that \
             issued the ticket. Correct the clocks"
        }
        (301 | 307, _) | (400, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
            "The bucket is in another region, or at another address: give the right --region and --endpoint"
        }
        (_, "AccessDenied" | "AllAccessDisabled") | (401 | 403, "") => DENIED_ADVICE,
        (_, "InvalidRegionName") => "Leave out --region, or give one of the provider's regions",
        (_, "AccessControlListNotSupported") => PROBE_AGAIN_ADVICE,
        (413, _) | (_, "EntityTooLarge") => BODY_LIMIT_ADVICE,
        (507, _) => "The server needs a little free space on its disk even for this request",
        (407, _) => "The HTTP proxy requires a login: set HTTPS_PROXY to http://USER:PASSWORD@HOST:PORT",
        (405 | 501, _) => "The server does not support this request. Check that the address is an S3 endpoint",
        (400, "") => "Check that the address is an S3 endpoint, and whether it uses https",
        _ => return None,
    })
}

/// Truncates a server's message and replaces its control characters.
pub fn sanitize(words: &str) -> String {
    words.chars().map(|c| if c.is_control() { ' ' } else { c }).take(TEXT_CHARS_MAX).collect()
}

/// The text of the first element of this name. Error documents are flat, so this
/// needs no parser that could be led astray.
pub fn xml_element(document: &str, name: &str) -> Option<String> {
    let (_, rest) = document.split_once(&format!("<{name}>"))?;
    let mut text = rest.split_once("</")?.0.to_string();
    // The ampersand comes last, or "&amp;lt;" would become "<".
    for (escaped, plain) in [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&amp;", "&")] {
        text = text.replace(escaped, plain);
    }
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(code: &str) -> String {
        format!("<?xml version=\"1.0\"?><Error><Code>{code}</Code><Message>it&apos;s so\u{1b}[31m</Message></Error>")
    }

    fn denial(message: &str) -> String {
        format!("<Error><Code>AccessDenied</Code><Message>{message}</Message></Error>")
    }

    #[test]
    fn only_an_upload_that_lacks_space_means_full() {
        let cap = denial("Cannot download file, download bandwidth or transaction (Class B) cap exceeded.");
        for (error, advice) in [
            (failure_in("a", 403, cap.as_bytes()), USAGE_LIMIT_ADVICE),
            (failure_in("a", 403, body("QuotaExceeded").as_bytes()), USAGE_LIMIT_ADVICE),
            (failure_in("a", 507, b""), "a little free space"),
            (upload_failure("a", 403, denial("Transaction cap exceeded").as_bytes()), USAGE_LIMIT_ADVICE),
            (upload_failure("a", 403, denial("no access to arn:aws:s3:::quotas").as_bytes()), "The key may not"),
        ] {
            assert!(!matches!(error, StoreError::Full { .. }) && error.to_string().contains(advice), "{error}");
        }
    }

    #[test]
    fn each_status_says_what_to_do() {
        let of = |status, code: &str| upload_failure("a", status, body(code).as_bytes());
        assert!(matches!(of(404, "NoSuchKey"), StoreError::NotFound { .. }));
        assert!(matches!(of(404, "NoSuchBucket"), StoreError::Refused { .. }));
        assert!(matches!(of(412, "PreconditionFailed"), StoreError::Exists { .. }));
        for status in [400, 401, 403] {
            assert!(matches!(of(status, "SignatureDoesNotMatch"), StoreError::Refused { .. }));
        }
        assert!(matches!(of(403, "QuotaExceeded"), StoreError::Full { .. }));
        assert!(matches!(of(507, ""), StoreError::Full { .. }));
        assert!(matches!(of(400, "XMinioAdminBucketQuotaExceeded"), StoreError::Full { .. }));
        assert!(matches!(of(429, "RateQuotaExceeded"), StoreError::Unclear { .. }));
        assert!(matches!(of(403, "InvalidObjectState"), StoreError::Archived { .. }));
        for message in ["Forbidden: Bucket size quota is reached", "Cannot upload files, storage cap exceeded"] {
            let error = upload_failure("a", 403, denial(message).as_bytes());
            assert!(matches!(error, StoreError::Full { .. }) && !error.to_string().contains("clocks"), "{error}");
        }
        for (status, code) in
            [(500, "InternalError"), (503, "SlowDown"), (409, "ConditionalRequestConflict"), (400, "RequestTimeout")]
        {
            assert!(matches!(of(status, code), StoreError::Unclear { .. }), "{status} {code}");
        }
    }

    #[test]
    fn addresses_are_shown_without_paths_and_signatures() {
        let of = without_paths;
        assert_eq!(of("for GET https://s3.example/b/k?X-Amz-Signature=1: no"), "for GET https://s3.example: no");
        assert_eq!(of("for PUT http://[::1]:80/b no"), "for PUT http://[::1]:80 no");
        assert_eq!(of("http://host: no: a/b?c"), "http://host: no: a/b?c");
    }

    #[test]
    fn errors_include_advice() {
        for (status, code, words) in [
            (403, "InvalidAccessKeyId", "access key"),
            (403, "SignatureDoesNotMatch", "secret key"),
            (400, "ExpiredToken", "session token"),
            (404, "NoSuchBucket", "Create that bucket"),
            (403, "RequestTimeTooSkewed", "clocks"),
            (301, "PermanentRedirect", "--region"),
            (400, "AuthorizationHeaderMalformed", "--region"),
            (403, "AccessDenied", "put, get and list"),
            (403, "", "put, get and list"),
            (400, "", "https"),
            (413, "", "client_max_body_size"),
            (501, "NotImplemented", "an S3"),
            (403, "QuotaExceeded", "quota"),
            (507, "", "quota"),
            (507, "", "nuthatch storage free"),
        ] {
            let error =
                upload_failure("a", status, if code.is_empty() { Vec::new() } else { body(code).into() }.as_slice());
            assert!(error.to_string().contains(words), "{status} {code}: {error}");
        }
        // Nothing is advised where only waiting helps.
        for (status, code) in [(500, "InternalError"), (503, "SlowDown")] {
            assert!(
                failure_in("a", status, body(code).as_bytes())
                    .to_string()
                    .ends_with(&format!("(HTTP status {status})"))
            );
        }
    }

    #[test]
    fn the_storages_words_arrive_without_control_characters() {
        let error = failure_in("a", 403, body("AccessDenied").as_bytes()).to_string();
        assert!(error.starts_with("the storage refused a: AccessDenied: it's so [31m (HTTP status 403). The key may"));
        assert_eq!(
            classify_failure("a", 502, None, None).to_string(),
            "the storage request for a failed: HTTP status 502"
        );
    }
}
