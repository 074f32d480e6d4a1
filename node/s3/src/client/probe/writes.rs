//! Probes of how a storage handles valid and invalid uploads.

use ::env::{ObjectStore as _, TicketedStore as _, store::StoreError};
use protocol::{ids::Sha256, limits::PUT_TICKET_SECS, time::UnixMillis, wire::PutTicket};

use super::{ProbeResult, StorageProbe};
use crate::client::{built_in::LARGE_UPLOAD_BYTES, location::invalid, transport::response::BODY_LIMIT_ADVICE};

/// The header with which an upload becomes a copy of another object.
pub const COPY_SOURCE_HEADER: &str = "x-amz-copy-source";
const COPY_REMEDY: &str = "A client can copy, and then read, any object that the cluster's key may read, also from other \
    buckets. Use a key for this bucket alone, whose policy has a Deny statement for s3:PutObject with the condition \
    \"Null\": {\"s3:x-amz-copy-source\": \"false\"}. `nuthatch storage policy` prints it. Then run `nuthatch storage add` \
    again with --adopt, or `storage copy add` for a copy.";
/// The number of objects whose listing is checked.
const LISTED_OBJECTS: usize = 4;

/// Checks that a new object can be read at once, and that it is listed at once. Returns one result for each.
pub async fn check_read_after_write(probe: &StorageProbe<'_>) -> Result<[ProbeResult; 2], StoreError> {
    const CHECK: &str = "read_after_write";
    let (path, body) = probe.write_test_object("reading").await?;
    let store = probe.store;
    let is_read_whole = store.head(&path).await? == body.len() as u64 && store.get(&path, body.len()).await? == body;
    let read_finding = if is_read_whole && store.get_range(&path, 3..9).await? == body.slice(3..9) {
        ProbeResult::good(CHECK, "A new object can be read immediately, whole and by byte range.")
    } else {
        ProbeResult::bad(
            CHECK,
            "An object was read back with different contents.",
            "This storage is unreliable: do not use it.",
        )
    };
    let mut paths = vec![path];
    for _ in 1..LISTED_OBJECTS {
        paths.push(probe.write_test_object("listing").await?.0);
    }
    let listed = store.list(&probe.test_prefix).await?;
    let listed = if paths.iter().all(|path| listed.iter().any(|(listed, _)| listed == path)) {
        ProbeResult::good("listing", "A new object is listed immediately.")
    } else {
        ProbeResult::warning(
            "listing",
            "A new object is not listed immediately.",
            "No backup relies on listings, but rebuilding a lost ledger would miss the newest snapshots.",
        )
    };
    Ok([read_finding, listed])
}

/// Uploads an object as large as a pack. Reverse proxies often limit the size of requests.
pub async fn check_large_upload(probe: &StorageProbe<'_>) -> Result<ProbeResult, StoreError> {
    const CHECK: &str = "large_upload";
    let path = probe.new_path();
    let mut body = vec![0; LARGE_UPLOAD_BYTES];
    blake3::Hasher::new().update(path.as_bytes()).finalize_xof().fill(&mut body);
    let size = format!("An object of {} MiB", LARGE_UPLOAD_BYTES >> 20);
    Ok(match probe.store.put_new(&path, body.into()).await {
        Ok(()) if probe.store.head(&path).await? == LARGE_UPLOAD_BYTES as u64 => {
            ProbeResult::good(CHECK, format!("{size}, the size of a pack, is stored."))
        }
        Err(error @ StoreError::Full { .. }) => {
            ProbeResult::warning(CHECK, format!("{size} does not fit: {error}."), "Backups wait until there is space.")
        }
        stored => {
            let why = stored.err().map_or_else(|| "it was cut short".into(), |error| error.to_string());
            // A proxy may close the connection instead of answering 413.
            let advice = if why.contains(BODY_LIMIT_ADVICE) {
                String::new()
            } else {
                format!(". If this persists: {BODY_LIMIT_ADVICE}")
            };
            return invalid(format!(
                "small uploads work, but one of {} MiB fails: {why}{advice}",
                LARGE_UPLOAD_BYTES >> 20
            ));
        }
    })
}

/// Checks that a second ticket for the same path does not overwrite the object.
pub async fn check_conditional_writes(probe: &StorageProbe<'_>) -> Result<ProbeResult, StoreError> {
    const CHECK: &str = "conditional_writes";
    if !probe.store.connection.location.upload_form.has_if_none_match {
        let consequence = "An object's name fixes its contents, so a client can only upload the same bytes again, \
                       and no backup is at risk.";
        return Ok(ProbeResult::note(
            CHECK,
            "If-None-Match is not supported: an object can be written twice.",
            consequence,
        ));
    }
    let (path, first) = probe.write_test_object("first").await?;
    let second = probe.test_body("second");
    let ticket = probe.ticket(&path, &second)?;
    let answer = probe.store.retry(|| probe.store.ticketed.put(&ticket, second.clone())).await;
    let is_first_kept = probe.read_if_exists(&path, first.len()).await?.is_some_and(|stored| stored == first);
    Ok(match (answer, is_first_kept) {
        (Err(StoreError::Exists { .. }), true) => {
            ProbeResult::good(CHECK, "If-None-Match is honoured: existing objects are not overwritten.")
        }
        (Ok(()), true) => ProbeResult::note(
            CHECK,
            "If-None-Match is ignored, but the existing object is kept.",
            "An object's name fixes its contents, so no backup is at risk.",
        ),
        (Ok(()), false) => ProbeResult::note(
            CHECK,
            "If-None-Match is ignored: an object can be written twice.",
            "An object's name fixes its contents, so a client can only upload the same bytes again, and no backup is \
             at risk.",
        ),
        (Err(error), _) => ProbeResult::warning(
            CHECK,
            format!("A repeated upload failed unexpectedly: {error}"),
            "Uploads that are repeated after a broken connection may fail.",
        ),
    })
}

/// Checks that a ticket cannot store a body other than the one whose hash it signs.
pub async fn check_body_hash(probe: &StorageProbe<'_>) -> Result<ProbeResult, StoreError> {
    let path = probe.new_path();
    let signed = probe.test_body("signed");
    let other = probe.test_body("other");
    let ticket = probe.ticket(&path, &signed)?;
    let accepted = probe.store.try_upload(&ticket, other.clone()).await?;
    Ok(match (accepted, probe.read_if_exists(&path, other.len()).await?) {
        (false, None) => ProbeResult::good("body_hash", "An upload that does not match its signed SHA-256 is refused."),
        (true, None) => {
            ProbeResult::good("body_hash", "An upload that does not match its signed SHA-256 is not stored.")
        }
        (_, Some(_)) => ProbeResult::warning(
            "body_hash",
            "An upload that does not match its signed SHA-256 is stored.",
            "A client can store wrong data under one of its own object names, which readers detect. Use a stricter \
             storage for domains whose clients do not trust each other.",
        ),
    })
}

/// Checks that a ticket is refused if one of its signed headers is changed or left out.
pub async fn check_signed_headers(probe: &StorageProbe<'_>) -> Result<ProbeResult, StoreError> {
    const CHECK: &str = "signed_headers";
    let mut changeable_headers = Vec::new();
    let other_hash = Sha256::of(&probe.test_body("another")).to_string();
    for (name, value) in
        [("x-amz-acl", Some("public-read")), ("if-none-match", None), ("x-amz-content-sha256", Some(&*other_hash))]
    {
        let path = probe.new_path();
        let mut body = probe.test_body("changed");
        let mut ticket = probe.ticket(&path, &body)?;
        if ticket.headers.iter().all(|(given, _)| given != name) {
            continue;
        }
        if value == Some(&other_hash) {
            body = probe.test_body("another");
        }
        ticket.headers.retain(|(given, _)| given != name);
        ticket.headers.extend(value.map(|value| (name.to_owned(), value.to_owned())));
        if probe.store.try_upload(&ticket, body.clone()).await?
            || probe.read_if_exists(&path, body.len()).await?.is_some()
        {
            changeable_headers.push(name);
        }
    }
    Ok(if changeable_headers.is_empty() {
        ProbeResult::good(CHECK, "A ticket whose signed headers were changed is refused.")
    } else {
        ProbeResult::bad(
            CHECK,
            format!("Signed headers can be changed or left out: {}.", changeable_headers.join(", ")),
            "The storage does not check signatures: anyone with a ticket can do more than it allows. Do not use it \
             with clients that you do not trust.",
        )
    })
}

/// Checks that the storage does not obey a header that was added to a ticket without being signed.
pub async fn check_unsigned_headers(probe: &StorageProbe<'_>) -> Result<ProbeResult, StoreError> {
    const CHECK: &str = super::UNSIGNED_HEADERS_CHECK;
    let (source, _) = probe.write_test_object("source").await?;
    let source = probe.ticket(&source, b"x")?.path;
    let mut are_all_refused = true;
    for (name, value) in [
        (COPY_SOURCE_HEADER, source.as_str()),
        ("x-amz-grant-read", "uri=\"http://acs.amazonaws.com/groups/global/AllUsers\""),
    ] {
        let path = probe.new_path();
        let body = probe.test_body("unsigned");
        let mut ticket = probe.ticket(&path, &body)?;
        ticket.headers.push((name.to_owned(), value.to_owned()));
        are_all_refused &= !probe.store.try_upload(&ticket, body.clone()).await?;
        let is_obeyed = match probe.read_if_exists(&path, body.len()).await? {
            Some(found) if name == COPY_SOURCE_HEADER => found != body,
            Some(_) => super::bucket::is_publicly_readable(probe, &path).await?,
            None => false,
        };
        if is_obeyed {
            return Ok(ProbeResult::bad(
                CHECK,
                format!("The header {name} is obeyed although it is not signed."),
                match name {
                    COPY_SOURCE_HEADER => COPY_REMEDY,
                    _ => {
                        "A client could publish its encrypted objects. Do not use this storage with clients that you \
                         do not trust."
                    }
                },
            ));
        }
    }
    let found = if are_all_refused { "refused" } else { "left alone" };
    Ok(ProbeResult::good(CHECK, format!("Unsigned headers are {found}.")))
}

/// Checks that a ticket that was issued an hour ago is refused.
pub async fn check_expired_ticket(probe: &StorageProbe<'_>) -> Result<ProbeResult, StoreError> {
    let path = probe.new_path();
    let body = probe.test_body("late");
    let now = probe.clock.now();
    let issued_at = UnixMillis(now.0.saturating_sub(4 * PUT_TICKET_SECS * 1000));
    let signers = probe.store.signers().await?;
    let ticket: PutTicket = signers.tickets.sign_put(&path, body.len() as u64, &Sha256::of(&body), issued_at)?;
    let accepted = probe.store.try_upload(&ticket, body.clone()).await?;
    Ok(if accepted || probe.read_if_exists(&path, body.len()).await?.is_some() {
        ProbeResult::note(
            "expired_tickets",
            "A ticket issued an hour ago is still accepted.",
            "A ticket that leaks can be used for longer, but only to store the bytes that it names.",
        )
    } else {
        ProbeResult::good("expired_tickets", "A ticket issued an hour ago is refused.")
    })
}

/// Tests whether the credential itself can overwrite an object, by an upload without `If-None-Match`.
pub async fn check_overwrite(probe: &StorageProbe<'_>, keeps_versions: bool) -> Result<ProbeResult, StoreError> {
    const CHECK: &str = "overwrite";
    let (path, first) = probe.write_test_object("mine").await?;
    let is_accepted = probe.store.try_overwrite(&path, probe.test_body("thine")).await?;
    let is_first_kept = probe.read_if_exists(&path, first.len()).await?.is_some_and(|stored| stored == first);
    Ok(match (is_first_kept, keeps_versions) {
        (true, _) if is_accepted => ProbeResult::good(CHECK, "Overwriting succeeds, but changes nothing."),
        (true, _) => ProbeResult::good(CHECK, "The credential may not overwrite."),
        (false, true) => ProbeResult::note(
            CHECK,
            "The credential may overwrite, and the storage keeps the previous version.",
            "If the credential is stolen, the old versions preserve all data, provided that it cannot delete them.",
        ),
        (false, false) => ProbeResult::warning(
            CHECK,
            "The credential may overwrite.",
            "One compromised orchestrator could destroy this repository. Turn on bucket versioning and keep old \
             versions for a while, or use a storage whose access policies can deny overwrites.",
        ),
    })
}
