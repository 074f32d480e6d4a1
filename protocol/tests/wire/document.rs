//! Checks that WIRE.md matches the code: every serialized type word for word, every call with its number, and every
//! constant with its value.

use protocol::{crypto::sign, limits, wire};

const DOCUMENT: &str = include_str!("../../WIRE.md");

/// The source files that define wire types.
const SOURCES: &[(&str, &str)] = &[
    ("wire/mod.rs", include_str!("../../src/wire/mod.rs")),
    ("wire/joining.rs", include_str!("../../src/wire/joining.rs")),
    ("wire/client.rs", include_str!("../../src/wire/client.rs")),
    ("wire/admin.rs", include_str!("../../src/wire/admin.rs")),
    ("wire/peer.rs", include_str!("../../src/wire/peer.rs")),
    ("record/mod.rs", include_str!("../../src/record/mod.rs")),
    ("record/payload.rs", include_str!("../../src/record/payload.rs")),
    ("record/keyset.rs", include_str!("../../src/record/keyset.rs")),
    ("record/client_name.rs", include_str!("../../src/record/client_name.rs")),
    ("record/client_settings.rs", include_str!("../../src/record/client_settings.rs")),
    ("record/domain.rs", include_str!("../../src/record/domain.rs")),
    ("record/escrow_export.rs", include_str!("../../src/record/escrow_export.rs")),
    ("record/storage.rs", include_str!("../../src/record/storage.rs")),
    ("record/secret.rs", include_str!("../../src/record/secret.rs")),
    ("record/token.rs", include_str!("../../src/record/token.rs")),
    ("record/reconcile.rs", include_str!("../../src/record/reconcile.rs")),
    ("replicated/command.rs", include_str!("../../src/replicated/command.rs")),
    ("replicated/attest.rs", include_str!("../../src/replicated/attest.rs")),
    ("replicated/client.rs", include_str!("../../src/replicated/client.rs")),
    ("replicated/lease.rs", include_str!("../../src/replicated/lease.rs")),
    ("replicated/snapshot.rs", include_str!("../../src/replicated/snapshot.rs")),
    ("replicated/index.rs", include_str!("../../src/replicated/index.rs")),
    ("replicated/audit.rs", include_str!("../../src/replicated/audit.rs")),
    ("replicated/ledger.rs", include_str!("../../src/replicated/ledger.rs")),
    ("replicated/cluster_version.rs", include_str!("../../src/replicated/cluster_version.rs")),
    ("local/rights.rs", include_str!("../../src/local/rights.rs")),
    ("local/status.rs", include_str!("../../src/local/status.rs")),
    ("failure.rs", include_str!("../../src/failure.rs")),
    ("crypto/sign.rs", include_str!("../../src/crypto/sign.rs")),
    ("crypto/encryption.rs", include_str!("../../src/crypto/encryption.rs")),
    ("token.rs", include_str!("../../src/token.rs")),
    ("ids.rs", include_str!("../../src/ids.rs")),
    ("names.rs", include_str!("../../src/names.rs")),
    ("wire/keys.rs", include_str!("../../src/wire/keys.rs")),
    ("record/root.rs", include_str!("../../src/record/root.rs")),
    ("record/domain_secrets.rs", include_str!("../../src/record/domain_secrets.rs")),
    ("replicated/custody.rs", include_str!("../../src/replicated/custody.rs")),
    ("replicated/share.rs", include_str!("../../src/replicated/share.rs")),
    ("record/policy.rs", include_str!("../../src/record/policy.rs")),
    ("record/person.rs", include_str!("../../src/record/person.rs")),
    ("record/order.rs", include_str!("../../src/record/order.rs")),
    ("record/target.rs", include_str!("../../src/record/target.rs")),
    ("replicated/report.rs", include_str!("../../src/replicated/report.rs")),
    ("replicated/checks.rs", include_str!("../../src/replicated/checks.rs")),
    ("replicated/alert.rs", include_str!("../../src/replicated/alert.rs")),
    ("wire/health.rs", include_str!("../../src/wire/health.rs")),
    ("wire/fleet.rs", include_str!("../../src/wire/fleet.rs")),
    ("wire/runs.rs", include_str!("../../src/wire/runs.rs")),
    ("replicated/runs.rs", include_str!("../../src/replicated/runs.rs")),
    ("wire/report.rs", include_str!("../../src/wire/report.rs")),
    ("format/escrow.rs", include_str!("../../src/format/escrow.rs")),
    ("replicated/retention.rs", include_str!("../../src/replicated/retention.rs")),
    ("replicated/prune.rs", include_str!("../../src/replicated/prune.rs")),
    ("replicated/floor.rs", include_str!("../../src/replicated/floor.rs")),
    ("wire/retention.rs", include_str!("../../src/wire/retention.rs")),
    ("record/location.rs", include_str!("../../src/record/location.rs")),
    ("replicated/copy.rs", include_str!("../../src/replicated/copy.rs")),
    ("replicated/copy_damage.rs", include_str!("../../src/replicated/copy_damage.rs")),
    ("wire/locks.rs", include_str!("../../src/wire/locks.rs")),
    ("wire/copies.rs", include_str!("../../src/wire/copies.rs")),
    ("release.rs", include_str!("../../src/release.rs")),
    ("reader.rs", include_str!("../../src/reader.rs")),
    ("share.rs", include_str!("../../src/share.rs")),
    ("control/ledger/parts/key.rs", include_str!("../../../actors/control/src/ledger/parts/key.rs")),
];

/// Normalizes white space.
fn words(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The declarations of a source that derive `Serialize` or `Extensible`, without documentation, visibility and
/// attributes other than tags.
fn declarations(source: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut serialized = false;
    let mut open: Option<Vec<String>> = None;
    for line in source.lines() {
        let line = line.split("//").next().unwrap_or_default().trim_end();
        let bare = line.trim_start().replace("pub(crate) ", "").replace("pub ", "").replace("super::", "");
        if let Some(declaration) = &mut open {
            if let Some(tag) = bare.strip_prefix("#[tag(") {
                declaration.push(format!("#[tag({})]", tag.split([',', ')']).next().unwrap_or_default()));
            } else if !bare.starts_with("#[") && !bare.is_empty() {
                declaration.push(bare);
            }
            if line == "}" {
                found.extend(open.take().map(|declaration| words(&declaration.join(" "))));
            }
        } else if line.starts_with("#[derive(") {
            serialized = line.contains("Serialize") || line.contains("Extensible");
        } else if (line.starts_with("pub struct ") || line.starts_with("pub enum ")) && std::mem::take(&mut serialized)
        {
            if line.ends_with('{') {
                open = Some(vec![bare]);
            } else {
                found.push(words(&bare))
            }
        }
    }
    found
}

/// `(request, reply, type of the reply)` of every call, in order.
fn calls() -> Vec<(String, String, String)> {
    let (_, table) = SOURCES[0].1.split_once("\ncalls! {").expect("wire/mod.rs declares its calls");
    let (table, _) = table.split_once("\n}").expect("the declaration ends");
    table
        .lines()
        .filter_map(|line| {
            let (request, reply) = line.trim().strip_suffix("),")?.split_once(" => ")?;
            let (reply, reply_type) = reply.split_once('(')?;
            Some((request.to_owned(), reply.to_owned(), reply_type.to_owned()))
        })
        .collect()
}

#[test]
fn every_type_stands_in_the_document() {
    let document = words(DOCUMENT);
    let mut missing = String::new();
    for (file, source) in SOURCES {
        let declarations = declarations(source);
        assert!(!declarations.is_empty(), "{file} has no serialized types, or this test cannot read it");
        for declaration in declarations {
            if !document.contains(&declaration) {
                missing += &format!("{file}: {declaration}\n");
            }
        }
    }
    assert!(missing.is_empty(), "WIRE.md does not say (or says otherwise), write it there:\n{missing}");
}

#[test]
fn every_call_stands_in_the_document() {
    let calls = calls();
    assert_eq!(calls.len(), super::samples::calls().len(), "a call has no sample");
    let names: Vec<&str> = calls.iter().map(|(request, ..)| request.as_str()).collect();
    let samples: Vec<&str> = super::samples::calls().iter().map(|(request, _)| request.name()).collect();
    assert_eq!(names, samples);
    for (number, (request, reply, reply_type)) in calls.iter().enumerate() {
        let row = format!("| {number} | `{request}` | `{reply}({reply_type})` |");
        assert!(DOCUMENT.contains(&row), "WIRE.md lacks the row of a call: {row}");
    }
}

#[test]
fn every_identifier_stands_in_the_document() {
    let ids = include_str!("../../src/ids.rs");
    let mut count = 0;
    for line in ids.lines() {
        let Some((name, rest)) =
            line.trim().split_once(", ").filter(|_| line.ends_with(" id\"") || line.contains(", 32, \""))
        else {
            continue;
        };
        let Some((len, _)) = rest.split_once(", ") else { continue };
        count += 1;
        let row = format!("| `{name}` | {len} |");
        assert!(DOCUMENT.contains(&row), "WIRE.md lacks the row of an identifier: {row}");
    }
    assert_eq!(count, 16, "this test reads `id!` line by line");
}

#[test]
fn every_constant_stands_in_the_document() {
    let texts = [
        String::from_utf8_lossy(wire::ALPN[0]).into_owned(),
        wire::SERVER_NAME.to_owned(),
        String::from_utf8_lossy(wire::REDEMPTION_EXPORTER).into_owned(),
        String::from_utf8_lossy(wire::ADOPTION_EXPORTER).into_owned(),
        sign::RECORD.0.to_owned(),
        sign::REDEMPTION.0.to_owned(),
        sign::COMMIT.0.to_owned(),
        sign::INDEX.0.to_owned(),
        sign::CLUSTER_VERSIONS.0.to_owned(),
        sign::TIME.0.to_owned(),
        sign::SEPARATION.0.to_owned(),
        sign::NEXT_ROOT.0.to_owned(),
        sign::ESCROW.0.to_owned(),
        sign::KIT_PROOF.0.to_owned(),
        sign::SUCCESSION.0.to_owned(),
        sign::DEPOSITION.0.to_owned(),
        sign::OFFER.0.to_owned(),
        sign::RELEASE.0.to_owned(),
        sign::DISPOSITIONS.0.to_owned(),
        sign::PRUNE.0.to_owned(),
        sign::ADMISSION.0.to_owned(),
        String::from_utf8_lossy(wire::KIT_EXPORTER).into_owned(),
    ];
    for text in texts {
        assert!(DOCUMENT.contains(&format!("`{text}`")), "WIRE.md does not name {text}");
    }
    let numbers = [
        ("FRAME_BYTES_MAX", limits::FRAME_BYTES_MAX),
        ("GOSSIP_BYTES_MAX", limits::GOSSIP_BYTES_MAX),
        ("STREAMS_PER_PEER_MAX", limits::STREAMS_PER_PEER_MAX as usize),
        ("RECORD_BYTES_MAX", limits::RECORD_BYTES_MAX),
        ("RECORDS_PER_FRAME_MAX", limits::RECORDS_PER_FRAME_MAX),
        ("RECORDS_BYTES_MAX", limits::RECORDS_BYTES_MAX),
        ("RANGE_HASHES_MAX", limits::RANGE_HASHES_MAX),
        ("PROBES_MAX", limits::PROBES_MAX),
        ("PAGE_BYTES_MAX", limits::PAGE_BYTES_MAX),
        ("REQUEST_BYTES_MAX", limits::REQUEST_BYTES_MAX),
        ("ENTRY_BYTES_MAX", limits::ENTRY_BYTES_MAX),
        ("COMMANDS_PER_ENTRY_MAX", limits::COMMANDS_PER_ENTRY_MAX),
        ("TICKETS_PER_CALL_MAX", limits::TICKETS_PER_CALL_MAX),
        ("OBJECT_BYTES_MAX", limits::OBJECT_BYTES_MAX),
        ("LEASE_SECS_MAX", limits::LEASE_SECS_MAX as usize),
        ("COMMIT_BYTES_MAX", limits::COMMIT_BYTES_MAX),
        ("SNAPSHOTS_A_DAY_MAX", limits::SNAPSHOTS_A_DAY_MAX),
        ("SEGMENTS_PER_COMMIT_MAX", limits::SEGMENTS_PER_COMMIT_MAX),
        ("VIEW_SEGMENTS_MAX", limits::VIEW_SEGMENTS_MAX),
        ("SHARED_SEGMENTS_MAX", limits::SHARED_SEGMENTS_MAX),
        ("SUSPECT_OBJECTS_MAX", limits::SUSPECT_OBJECTS_MAX),
        ("SUSPECT_SEGMENTS_MAX", limits::SUSPECT_SEGMENTS_MAX),
        ("SUSPECTS_PRIVATE_MAX", limits::SUSPECTS_PRIVATE_MAX),
        ("INCOMPLETE_SNAPSHOTS_MAX", limits::INCOMPLETE_SNAPSHOTS_MAX),
        ("REPORT_OBJECTS_MAX", limits::REPORT_OBJECTS_MAX),
        ("LABEL_BYTES_MAX", limits::LABEL_BYTES_MAX),
        ("TOKEN_USES_MAX", limits::TOKEN_USES_MAX as usize),
        ("TOKEN_ADDRESSES_MAX", limits::TOKEN_ADDRESSES_MAX),
        ("ROSTER_MAX", limits::ROSTER_MAX),
        ("CLOCKS_APART_MS_MAX", limits::CLOCKS_APART_MS_MAX as usize),
        ("TIME_AHEAD_MS_MAX", limits::TIME_AHEAD_MS_MAX as usize),
        ("CLOCK_MS_MIN", limits::CLOCK_MS_MIN as usize),
        ("READING_MS", limits::READING_MS as usize),
        ("ROOTS_MAX", limits::ROOTS_MAX),
        ("GENERATIONS_MAX", limits::GENERATIONS_MAX),
        ("KEY_CERTIFICATES_MAX", limits::KEY_CERTIFICATES_MAX as usize),
        ("DEPOSITION_BYTES_MAX", limits::DEPOSITION_BYTES_MAX),
        ("ESCROWS_MAX", limits::ESCROWS_MAX),
        ("AMENDMENTS_MAX", limits::AMENDMENTS_MAX),
        ("REPORT_BYTES_MAX", limits::REPORT_BYTES_MAX),
        ("RELEASE_BYTES_MAX", limits::RELEASE_BYTES_MAX),
        ("ANSWERS_MAX", limits::ANSWERS_MAX),
        ("FAILED_RUNS_MAX", limits::FAILED_RUNS_MAX),
        ("GOOD_RUNS_MAX", limits::GOOD_RUNS_MAX),
        ("CHECK_LOCATION_BYTES_MAX", limits::CHECK_LOCATION_BYTES_MAX),
        ("ORDERS_MAX", limits::ORDERS_MAX),
        ("ORDER_SECS_MAX", limits::ORDER_SECS_MAX as usize),
        ("ALERTS_MAX", limits::ALERTS_MAX),
        ("ALERT_CHANGES_MAX", limits::ALERT_CHANGES_MAX),
        ("MARKS_AT_ONCE", limits::MARKS_AT_ONCE),
        ("GRACE_SECS", limits::GRACE_SECS as usize),
        ("PRUNE_BATCH_MAX", limits::PRUNE_BATCH_MAX),
        ("PRUNE_BATCH_LARGE_MAX", limits::PRUNE_BATCH_LARGE_MAX),
        ("DROP_AGE_SECS", limits::DROP_AGE_SECS as usize),
        ("DROP_PURGED_SECS", limits::DROP_PURGED_SECS as usize),
        ("SUMMARY_BYTES_MAX", limits::SUMMARY_BYTES_MAX),
        ("READERS_MAX", limits::READERS_MAX),
        ("ADMISSION_SECS", limits::ADMISSION_SECS as usize),
        ("ADMISSION_RENEWAL_SECS", limits::ADMISSION_RENEWAL_SECS as usize),
        ("SHARES_MAX", limits::SHARES_MAX),
        ("SHARE_BYTES_MAX", limits::SHARE_BYTES_MAX),
    ];
    for (name, value) in numbers {
        let row = format!("| `{name}` | {value} |");
        assert!(DOCUMENT.contains(&row), "WIRE.md lacks the row of a limit: {row}");
    }
}

/// Guards against a parser that finds nothing and so passes every document.
#[test]
fn a_changed_declaration_would_be_noticed() {
    let source = "/// Doc.\n#[derive(Debug, Serialize)]\npub struct A {\n    /// Doc.\n    pub b: u8, // why\n}\n\
                  pub struct NotSent {}\n#[derive(Serialize)]\npub struct C(pub u64);\n";
    assert_eq!(declarations(source), ["struct A { b: u8, }", "struct C(u64);"]);
    let changed = SOURCES[0].1.replace("pub timeout_ms: u32", "pub timeout_ms: u64");
    let document = words(DOCUMENT);
    assert!(declarations(&changed).iter().any(|declaration| !document.contains(declaration)));
}
