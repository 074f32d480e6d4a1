//! Erases a secret from the history of a machine, its storage and a copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

use actors_client::ClientProfile;
use protocol::{
    format::{commit::CommitBody, node, pack},
    ids::{ChunkId, Sha256},
};
use serde_json::Value;

use crate::{
    safety::{copies::Sites, retention::admin},
    support::{
        fleet::{Done, Fleet, put},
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
        ClientProfile::load_enrolled(&node_host::DataDir::open(&fleet.path("a")).unwrap()).unwrap();
    let keeper = *node::NodeKeys::new(&profile.current_keys().author().own_secrets[0].secret).keeper();
    let mut stored: BTreeMap<ChunkId, Vec<u8>> = BTreeMap::new();
    for bytes in objects(fleet, "pack") {
        for row in pack::decrypt_table(&welcome.index, &bytes).unwrap().0 {
            stored.insert(row.id, bytes[row.offset as usize..][..row.len as usize].to_vec());
        }
    }

    let mut waiting = Vec::new();
    for bytes in objects(fleet, "snapshot") {
        if snapshots.iter().any(|snapshot| id(snapshot) == Sha256::of(&bytes).to_string()) {
            waiting.extend(CommitBody::verify_self_certified(&bytes, &enrollment.client).unwrap().0.nodes);
        }
    }
    let mut needed = BTreeSet::new();
    while let Some(id) = waiting.pop() {
        let needs = node::decrypt_needs(&keeper, &stored[&id]).unwrap();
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
        format!("{done:?}").contains("Files may be missing")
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
    sites.fill_copy();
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
    let erase = forgotten["erase_command"].as_str().unwrap().strip_prefix("nuthatch ").unwrap();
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
    let preview = admin(fleet, &format!("{erase} --now")).well();
    assert!(preview["would"].to_string().contains("cannot be undone"), "{preview}");
    let remains = |options: &str| {
        let done = admin(fleet, &format!("{erase} --yes {options}"));
        assert_eq!((done.code, &done.json()["erased"]), (3, &false.into()), "{done:?}");
        done.json()["remains"].as_array().unwrap().clone()
    };
    let waiting = remains("");
    assert!(waiting.len() == 2 && waiting.iter().all(|place| place["until_ms"].is_u64()), "{waiting:?}");
    assert!(!files_with(&fleet.path("storage/objects/buckets"), &unneeded).is_empty());

    // Only the primary's trash is within reach.
    let in_trash = remains(&format!("--now --config {}", fleet.file("storage.toml")));
    assert!(in_trash.len() == 1 && in_trash[0]["location"] == "far", "{in_trash:?}");
    assert!(!files_with(&fleet.path("far/objects"), &unneeded).is_empty(), "the copy's trash has it");
    let configs = format!("--config {} --config {}", fleet.file("storage.toml"), fleet.file("far.toml"));

    // A file in the place of a batch fails the last step in the copy. If the first failure marked the copy as erased,
    // the second one would be ignored.
    let obstacle = fleet.path("far/objects/trash/999999999");
    put(&obstacle, "");
    for _ in 0..2 {
        let failed = remains(&configs);
        assert!(failed.len() == 1 && failed[0]["location"] == "far", "{failed:?}");
        assert!(failed[0]["reason"].as_str().unwrap().contains("could not be updated"), "{failed:?}");
    }
    fs::remove_file(obstacle).unwrap();

    assert_eq!(admin(fleet, &format!("{erase} --yes {configs}")).well()["erased"], true);
    for name in ["storage", "far"] {
        assert_eq!(files_with(&fleet.path(name).join("objects"), &unneeded), [""; 0].map(PathBuf::from), "{name}");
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
    admin(fleet, "policy set client:a --job docs keep_last=1 --yes").well();
    client(fleet, "backup --job docs --tag daily").well();
    let retention = admin(fleet, "snapshot retention a").well();
    let reasons = |replacement: &Value| {
        let mut rows = retention["snapshots"].as_array().unwrap().iter();
        rows.find(|row| row["id"] == replacement["id"]).unwrap()["reasons"].to_string()
    };
    assert_eq!(replacements.iter().map(reasons).collect::<Vec<_>>(), [r#"["pinned"]"#, "[]", "[]"]);
}

#[test]
#[ignore = "variation"]
fn forgetting_the_originals_brings_no_expired_snapshot_back() {
    let fleet = &Fleet::ready().with_source(&[]);
    fleet.enroll("a", &fleet.token(&[])).well();
    let source = fleet.path("source");
    put(&source.join("password"), "secret");
    for day in ["one", "two"] {
        put(&source.join("diary"), day);
        client(fleet, "backup").well();
    }
    admin(fleet, "policy set client:a keep_last=1 retention_holds=false --yes").well();
    admin(fleet, "snapshot forget --client a --expired --yes").well();
    assert_eq!(listed(fleet).len(), 1);

    fs::remove_file(source.join("password")).unwrap();
    let rewrite = format!("snapshot rewrite --remove {}", fleet.file("source/password"));
    let commands = client(fleet, &format!("{rewrite} --yes")).well()["commands"].clone();
    let waiting = admin(fleet, commands[0].as_str().unwrap().strip_prefix("nuthatch ").unwrap());
    assert_eq!(waiting.code, 3, "{waiting:?}");
    admin(fleet, "snapshot forget --client a --expired --yes").well();
    assert_eq!(states(&client(fleet, &rewrite).well()), [""; 0]);
    assert_eq!(listed(fleet).len(), 1);
}

#[test]
#[ignore = "variation"]
fn ransomware_in_the_backup_after_an_erasure_is_held() {
    let fleet = &Fleet::ready();
    fleet.enroll("a", &fleet.token(&[])).well();
    admin(fleet, "policy set cluster keep_last=1").well();
    // The letters are few beside the other files, so only the count of encrypted files shows the attack.
    let source = fleet.path("source");
    let letter = |number: u8| source.join(format!("letters/{number}"));
    for number in 0..60 {
        put(&letter(number), &format!("{}", Sha256::of(&[number])).repeat(40));
    }
    for number in 0..100_u8 {
        put(&source.join(format!("notes/{number}")), &format!("{}", Sha256::of(&[number, 1])).repeat(40));
    }
    put_noise(&source.join("photo"), "photo", 600_000);
    put(&source.join("password"), "secret");
    for _ in 0..2 {
        fleet.back_up("a").well();
    }
    fs::remove_file(source.join("password")).unwrap();
    let rewrite = format!("snapshot rewrite --remove {} --yes", fleet.file("source/password"));
    let erase = client(fleet, &rewrite).well()["erase_command"].as_str().unwrap().replacen("nuthatch ", "", 1);
    admin(fleet, &format!("{erase} --now --yes --config {}", fleet.file("storage.toml"))).well();
    let replacement = listed(fleet).pop().unwrap();

    for number in 0..60 {
        put_noise(&letter(number), [number], 2600);
    }
    fleet.back_up("a").well();
    admin(fleet, "snapshot forget --client a --expired").well();
    let held: Vec<Value> = listed(fleet).into_iter().filter(|snapshot| snapshot["held"] == true).collect();
    assert!(held.iter().any(|snapshot| id(snapshot) == id(&replacement)), "{held:?}");
}
