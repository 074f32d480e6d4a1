//! Erases a secret from the history of a machine, its storage and a copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use actors_client::Profile;
use protocol::{
    format::{commit::CommitBody, node, pack},
    ids::{ChunkId, Sha256},
};
use serde_json::Value;

use crate::{
    safety::{copies::Sites, retention::admin},
    support::{
        fleet::{Done, Fleet, nuthatch, put, run},
        host::split_line,
        trees::{assert_same_content_except, files_below, put_noise, restored_path},
        waits::await_published,
    },
};

/// The start of a ciphertext by which it is recognised.
const NEEDLE_LEN: usize = 48;

fn client(fleet: &Fleet, line: &str) -> Done {
    fleet.client("a", &split_line(line))
}

fn listed(fleet: &Fleet) -> Vec<Value> {
    client(fleet, "snapshot list").well()["snapshots"].as_array().unwrap().clone()
}

fn id(snapshot: &Value) -> &str {
    snapshot["id"].as_str().unwrap()
}

fn states(result: &Value) -> Vec<&str> {
    result["snapshots"].as_array().unwrap().iter().map(|row| row["state"].as_str().unwrap()).collect()
}

fn objects(fleet: &Fleet, kind: &str) -> Vec<Vec<u8>> {
    let mut found = files_below(&fleet.path("storage/objects/buckets"));
    found.retain(|path| path.iter().any(|part| part == kind));
    found.iter().map(|path| fs::read(path).unwrap()).collect()
}

/// The ciphertexts in the primary that these snapshots do not need, found with the machine's keys.
fn needed_by_none_of(fleet: &Fleet, snapshots: &[Value]) -> Vec<Vec<u8>> {
    let (profile, enrollment, welcome) =
        Profile::enrolled(&node_host::DataDir::open(&fleet.path("a")).unwrap()).unwrap();
    let keeper = *node::NodeKeys::new(&profile.present().author().own[0].secret).keeper();
    let mut stored: BTreeMap<ChunkId, Vec<u8>> = BTreeMap::new();
    for bytes in objects(fleet, "pack") {
        for row in pack::open(&welcome.index, &bytes).unwrap().0 {
            stored.insert(row.id, bytes[row.offset as usize..][..row.len as usize].to_vec());
        }
    }

    let mut waiting = Vec::new();
    for bytes in objects(fleet, "snapshot") {
        if snapshots.iter().any(|snapshot| id(snapshot) == Sha256::of(&bytes).to_string()) {
            waiting.extend(CommitBody::with_key_certificate(&bytes, &enrollment.client).unwrap().0.nodes);
        }
    }
    let mut needed = BTreeSet::new();
    while let Some(id) = waiting.pop() {
        let needs = node::needs(&keeper, &stored[&id]).unwrap();
        needed.extend(needs.chunks.into_iter().chain([id]));
        waiting.extend(needs.nodes);
    }
    stored.into_iter().filter(|(id, _)| !needed.contains(id)).map(|(_, sealed)| sealed).collect()
}

/// The files below a directory that have one of the ciphertexts.
fn files_with(directory: &Path, ciphertexts: &[Vec<u8>]) -> Vec<PathBuf> {
    let needles: BTreeSet<&[u8]> = ciphertexts.iter().map(|sealed| &sealed[..NEEDLE_LEN]).collect();
    // Looking every position up is slow in a debug build.
    let mut starts = vec![false; 1 << 16];
    let start = |bytes: &[u8]| usize::from(bytes[0]) << 8 | usize::from(bytes[1]);
    for needle in &needles {
        starts[start(needle)] = true;
    }
    let has_one = |path: &PathBuf| {
        let bytes = fs::read(path).unwrap_or_default();
        // Reserved space is all zeros, and would take long to search.
        let is_blank = bytes == vec![0; bytes.len()];
        !is_blank && bytes.windows(NEEDLE_LEN).any(|window| starts[start(window)] && needles.contains(window))
    };
    files_below(directory).into_iter().filter(has_one).collect()
}

#[test]
#[ignore = "variation"]
fn a_reader_of_the_storage_tells_a_rewrite_from_ransomware() {
    let fleet = &Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    let source = fleet.path("source");
    let write_files = |seed: u8| {
        for number in 0..24_u8 {
            put_noise(&source.join(format!("file{number}")), [seed, number], 10_000 + usize::from(seed));
        }
    };
    let warns = || {
        await_published(&fleet.path("home"));
        let storage = fleet.file("storage/objects/buckets/bucket/fleet");
        let done = fleet.client("a", &["snapshot", "list", "--from-storage", &storage]);
        assert_eq!(done.code, 0, "{done:?}");
        format!("{done:?}").contains("stored anew")
    };
    write_files(1);
    admin(fleet, &format!("policy set client:a --job docs schedule=manual sources={}", source.display())).well();
    client(fleet, "backup --job docs").well();
    let secret = source.join("secret");
    put_noise(&secret, "secret", 200_000);
    client(fleet, "backup --job docs").well();

    fs::remove_file(&secret).unwrap();
    client(fleet, &format!("snapshot rewrite --remove {} --yes", secret.display())).well();
    assert!(!warns());

    write_files(2);
    client(fleet, "backup --job docs").well();
    assert!(warns());
}

#[test]
fn secret_is_erased_from_all_snapshots_the_primary_and_a_copy() {
    let sites = Sites::new();
    let fleet = &sites.fleet;
    let source = fleet.path("source");
    let secrets = ["source/keys/large", "source/password"].map(|name| fleet.file(name));
    // The secrets share their packs with files that stay.
    put_noise(&source.join("keys/large"), "secret", 30_000);
    put_noise(&source.join("keys/public"), "public", 300_000);
    put(&source.join("password"), "stored in its directory");
    admin(fleet, &format!("policy set client:a --job docs schedule=manual sources={}", source.display())).well();
    for day in ["one", "two", "three"] {
        put(&source.join("diary"), day);
        client(fleet, "backup --job docs --tag daily").well();
    }
    await_published(&fleet.path("home"));
    sites.copy(&format!("add far --delay 0 --endpoint {}", sites.far_location())).well();
    sites.copy("run far").well();
    let originals = listed(fleet);
    admin(fleet, &format!("snapshot pin --client a {}", id(&originals[0]))).well();
    client(fleet, &format!("share create {} --output {}", id(&originals[1]), fleet.file("share"))).well();

    let rewrite = format!("snapshot rewrite --remove {} --remove {}", secrets[0], secrets[1]);
    client(fleet, &format!("{rewrite} --yes")).fails(
        1,
        "invalid",
        &[&secrets[0], &secrets[1], "still exist", "Delete them"],
    );
    client(fleet, &format!("{rewrite} --remove /no/such --yes")).fails(1, "not_found", &["/no/such"]);
    for secret in secrets.iter() {
        fs::remove_file(secret).unwrap();
    }
    let preview = client(fleet, &rewrite).well();
    assert_eq!(
        (states(&preview), &preview["snapshots"][0]["bytes"]),
        (vec!["pending", "shared", "pending"], &30_023.into())
    );
    assert_eq!(listed(fleet).len(), 3);

    // The second run continues where the first could not.
    let first = client(fleet, &format!("{rewrite} --yes"));
    assert_eq!((first.code, &first.json()["rewritten"]), (3, &2.into()), "{first:?}");
    client(fleet, "share end /").well();
    let other_paths = format!("snapshot rewrite --remove {} --yes", secrets[0]);
    client(fleet, &other_paths).fails(1, "invalid", &["claims to replace", "finish that one first"]);
    let second = client(fleet, &format!("{rewrite} --yes")).well();
    assert_eq!((states(&second), &second["rewritten"]), (vec!["replaced"; 3], &1.into()));
    assert_eq!(listed(fleet).len(), 6, "a machine's key forgets nothing");

    // The admin needs nothing of the machine but its kit.
    client(fleet, &format!("key export --output {}", fleet.file("kit"))).well();
    let with_kit = format!("--check --kit-file {} --orchestrator {}", fleet.file("kit"), fleet.orchestrator.said[0]);
    let forgotten = admin(fleet, &format!("{rewrite} {with_kit} --forget --yes")).well();
    assert_eq!((&forgotten["forgotten"], &forgotten["commands"]), (&3.into(), &Value::Array(Vec::new())));
    assert!(forgotten["remains"].to_string().contains(r#"copy \"far\""#), "{forgotten}");
    assert!(forgotten["remains"].to_string().contains("docs/erasing.md"), "{forgotten}");
    assert_eq!(states(&client(fleet, &format!("{rewrite} --yes")).well()), [""; 0]);

    let replacements = listed(fleet);
    assert_eq!(replacements.len(), 3);
    for (number, (original, replacement)) in originals.iter().zip(&replacements).enumerate() {
        for key in ["taken_ms", "job", "tags", "paths"] {
            assert_eq!(original[key], replacement[key], "{key}");
        }
        assert_eq!(replacement["pinned"], number == 0);
    }

    let unneeded = needed_by_none_of(fleet, &replacements);
    assert!(unneeded.iter().any(|sealed| sealed.len() > 30_000) && unneeded.len() > 3);
    admin(fleet, "snapshot forget --client a --forgotten --now --yes").well();
    admin(fleet, "storage prune main --max-unused 0 --now").well();
    sites.copy("run far --prune").well();
    for name in ["storage", "far"] {
        let directory = fleet.path(name).join("objects");
        assert!(!files_with(&directory, &unneeded).is_empty(), "the trash of {name} has it");
        let config = fleet.path(&format!("{name}.toml"));
        run(nuthatch().args(["node", "empty-trash", "--yes", "--json", "--config"]).arg(config)).well();
        assert_eq!(files_with(&directory, &unneeded), [""; 0].map(PathBuf::from), "{name}");
    }
    fs::remove_dir_all(fleet.path("a/cache")).unwrap();
    assert_eq!(files_with(&fleet.path("a"), &unneeded), [""; 0].map(PathBuf::from));

    for (replacement, (day, from)) in replacements.iter().zip([("one", ""), ("two", " --from-copy far"), ("three", "")])
    {
        let target = fleet.path(day);
        client(fleet, &format!("restore {} {}{from}", id(replacement), target.display())).well();
        let restored = restored_path(&source, &target);
        assert_same_content_except(&source, &restored, &["diary"]);
        assert_eq!(fs::read_to_string(restored.join("diary")).unwrap(), day);
    }

    // The next backup continues the series, and its retention counts the replacements.
    admin(fleet, "policy set client:a --job docs keep_last=1").well();
    client(fleet, "backup --job docs --tag daily").well();
    let retention = admin(fleet, "snapshot retention a").well();
    let reasons = |replacement: &Value| {
        let mut rows = retention["snapshots"].as_array().unwrap().iter();
        rows.find(|row| row["id"] == replacement["id"]).unwrap()["reasons"].to_string()
    };
    assert_eq!(replacements.iter().map(reasons).collect::<Vec<_>>(), [r#"["pinned"]"#, r#"["imported last"]"#, "[]"]);
}

#[test]
#[ignore = "variation"]
fn forgetting_the_originals_brings_no_expired_snapshot_back() {
    let fleet = &Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    let source = fleet.path("source");
    put(&source.join("password"), "secret");
    for day in ["one", "two"] {
        put(&source.join("diary"), day);
        fleet.back_up("a").well();
    }
    admin(fleet, "policy set client:a keep_last=1 retention_holds=false").well();
    admin(fleet, "snapshot forget --client a --expired --yes").well();
    assert_eq!(listed(fleet).len(), 1);

    fs::remove_file(source.join("password")).unwrap();
    let rewrite = format!("snapshot rewrite --remove {}", fleet.file("source/password"));
    let commands = client(fleet, &format!("{rewrite} --yes")).well()["commands"].clone();
    admin(fleet, commands[0].as_str().unwrap().strip_prefix("nuthatch ").unwrap()).well();
    admin(fleet, "snapshot forget --client a --expired --yes").well();
    assert_eq!(states(&client(fleet, &rewrite).well()), [""; 0]);
    assert_eq!(listed(fleet).len(), 1);
}
