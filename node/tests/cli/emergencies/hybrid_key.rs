//! Tests of the hybrid key: whoever has a copy of the storage and has broken X25519 reads no file.

use std::{
    fs,
    path::{Path, PathBuf},
};

use hpke::{Kem as _, Serializable as _, kem::X25519HkdfSha256};
use node_host::passphrase::Passphrase;
use node_session::session::OperatorSession;
use protocol::{
    codec,
    crypto::encryption::{DecryptionKey, EncryptedBox, HYBRID},
    format::{commit::CommitBody, ledger, recovery_key::RecoveryKeyUnlocker},
    ids::ClientId,
    kit_words::KitWords,
    record::{Domain, Payload},
    replicated::cluster_version::HYBRID_BOXES,
    wire,
};
use serde_json::{Value, json};

use crate::{
    emergencies::recovery_key::{LOCATION, set_recovery_key},
    operations::released_formats::{HOST_0_7_0, Sample, lock_host_0_7_0},
    support::{
        agent::eventually,
        fleet::{Fleet, put},
        trees::files_below,
        waits::with_session,
    },
};

/// The private X25519 key of a recovery key, as a quantum computer would find it: without the seed.
fn x25519_half(words: &KitWords) -> DecryptionKey {
    let seed = blake3::derive_key("nuthatch v2 kit opening key", &words.kit().0);
    let half = DecryptionKey::from_scalar(&X25519HkdfSha256::derive_keypair(&seed).0.to_bytes().into());
    assert_eq!(half.public(), words.escrow_key().unwrap().0);
    half
}

fn commits(location: &Path) -> Vec<(PathBuf, CommitBody)> {
    let read = |path: PathBuf| {
        let directory = path.parent().unwrap().parent().unwrap().file_name().unwrap();
        let client: ClientId = directory.to_str().unwrap().parse().unwrap();
        let (commit, _) = CommitBody::verify_self_certified(&fs::read(&path).unwrap(), &client).unwrap();
        (path, commit)
    };
    files_below(&location.join("client")).into_iter().map(read).collect()
}

/// Whether a key opens a box as it is, or relabelled as an X25519 box.
fn opens(key: &DecryptionKey, sealed: &EncryptedBox, context: &str, commit: &CommitBody) -> bool {
    let info = [context.as_bytes(), &commit.key_certificate.hash().0].concat();
    let x25519_part = sealed.encapsulated.last_chunk::<32>().unwrap().to_vec();
    let relabelled = EncryptedBox { algorithm: 1, encapsulated: x25519_part, ..sealed.clone() };
    key.decrypt(sealed, &info).is_ok() || key.decrypt(&relabelled, &info).is_ok()
}

fn opens_stored_key(key: &DecryptionKey, commit: &CommitBody) -> bool {
    opens(key, &commit.stored_key.clone().unwrap(), "nuthatch v2 stored key", commit)
}

/// Every box for this key that is anywhere in these bytes.
fn boxes_for(key: &DecryptionKey, bytes: &[u8]) -> Vec<EncryptedBox> {
    let mut boxes = Vec::new();
    for (at, window) in bytes.windows(33).enumerate() {
        if window[1..] == key.public().0
            && let Ok((sealed, _)) = postcard::take_from_bytes::<EncryptedBox>(&bytes[at..])
            && matches!((sealed.algorithm, sealed.encapsulated.len()), (1, 32) | (2, 1120))
        {
            boxes.push(sealed);
        }
    }
    boxes
}

/// The plaintext of all ledger backups, which are encrypted with X25519 alone.
fn ledger_plaintext(location: &Path, root: &DecryptionKey) -> Vec<u8> {
    let mut plaintext = Vec::new();
    for path in files_below(&location.join("cluster/volume")) {
        // The orchestrator may have deleted an old volume meanwhile.
        let Ok(volume) = fs::read(path) else { continue };
        plaintext.extend(codec::encode(&ledger::decrypt_volume(root, &volume).unwrap()));
    }
    plaintext
}

#[test]
#[ignore = "variation"]
fn x25519_keys_open_nothing_in_a_new_cluster_that_leads_to_a_file() {
    let mut fleet = Fleet::ready();
    let words: KitWords = set_recovery_key(&fleet).parse().unwrap();
    put(&fleet.path("source/letter"), "dear\n");
    fleet.enroll("a", &fleet.token(&[])).well();
    fleet.back_up("a").well();
    fleet.client("a", &["key", "rotate", "--yes"]).well();
    fleet.back_up("a").well();
    fleet.client("a", &["share", "create", &format!("latest:{}", fleet.file("source"))]).well();
    // It returns once a ledger backup has everything so far.
    fleet.operator(&["domain", "rotate", "laptops", "--yes"]).well();
    // The cluster version may still be rising.
    let explain = || hybrid_state(&fleet.operator(&["domain", "explain", "laptops"]).well());
    eventually(explain, |state| *state == json!([true, [], []]));

    let passphrase = Passphrase::new("correct horse battery staple");
    let open_root = async |session: &OperatorSession| session.home.open_root_key(&passphrase).unwrap();
    let root = with_session(&fleet.path("home"), open_root).decryption_key();
    let broken = x25519_half(&words);
    let location = fleet.path(LOCATION);
    eventually(|| boxes_for(&broken, &ledger_plaintext(&location, &root)).len(), |count| *count >= 2);
    fleet.orchestrator.kill();

    let mut exposed = ledger_plaintext(&location, &root);
    let deposits = boxes_for(&broken, &exposed);
    exposed.extend(files_below(&location).iter().flat_map(|path| fs::read(path).unwrap()));
    assert!(boxes_for(&broken, &exposed).iter().all(|sealed| sealed.algorithm == HYBRID));

    let whole = words.kit().decryption_key();
    let commits = commits(&location);
    assert_eq!(commits.len(), 2);
    for (_, commit) in &commits {
        let opens_deposit = |key| deposits.iter().any(|sealed| opens(key, sealed, "nuthatch v2 escrow", commit));
        assert!(opens_stored_key(&whole, commit) && opens_deposit(&whole));
        assert!(!opens_stored_key(&broken, commit) && !opens_deposit(&broken));

        let open = RecoveryKeyUnlocker::of(&words).unlock(commit).unwrap().ring;
        let (_, ring) = open.ring.decrypt(&open.key).unwrap();
        for secret in ring.own.iter().map(|own| own.secret).chain([open.key.0]) {
            assert!(!exposed.windows(32).any(|window| window == secret), "a key to the files is in the clear");
        }
    }
}

/// Whether the domain has a hybrid key, and the machines that `domain explain` lists as unprotected by it.
fn hybrid_state(explained: &Value) -> Value {
    json!([explained["is_hybrid"], explained["without_hybrid_key"], explained["needs_new_keys"]])
}

async fn cluster_version(session: &OperatorSession) -> Option<u8> {
    session.operator.call(wire::GetVersions {}).await.unwrap().active
}

#[test]
#[ignore = "variation"]
fn release_0_7_0_gets_a_hybrid_key_and_its_words_restore_earlier_and_later_snapshots() {
    let _host = lock_host_0_7_0();
    let sample = Sample::named("release-0.7.0");
    let nodes = sample.start_release(HOST_0_7_0);
    let home = PathBuf::from(sample.file("home"));
    let explain = || hybrid_state(&sample.run("domain explain sample --home home").well());
    let back_up = |text: &str| {
        put(Path::new(&sample.file("later")), text);
        let made = sample.run(&format!("snapshot create {} --data-dir client", sample.file("later"))).well();
        made["snapshot"].as_str().unwrap().to_owned()
    };
    let old_domain: Domain = with_session(&home, async |session| session.find_domain("sample").await.unwrap());
    assert_eq!(explain(), json!([false, [], []]));

    sample.run("escrow set sample --kit-file words --yes --passphrase-file passphrase --home home").well();
    assert_eq!(explain(), json!([true, ["sample"], []]));
    eventually(
        || with_session(&home, async |session| cluster_version(session).await),
        |active| *active >= Some(HYBRID_BOXES),
    );
    back_up("under the old keys");
    assert_eq!(explain(), json!([true, [], ["sample"]]), "earlier commits give its ring key away");
    sample.run("key rotate --yes --data-dir client").well();
    let protected = back_up("under new keys");
    assert_eq!(explain(), json!([true, [], []]));

    // An admin without the root key brings back the terms that the root has signed before the upgrade.
    with_session(&home, async |session| session.operator.submit(vec![Payload::Domain(old_domain)]).await.unwrap());
    assert_eq!(explain(), json!([false, [], []]));
    let after_replay = back_up("after the replay");
    sample.run("storage copy run far --home home").well();
    drop(nodes);

    let words: KitWords = fs::read_to_string(sample.file("words")).unwrap().parse().unwrap();
    let commits = commits(Path::new(&sample.file("copy/objects/buckets/bucket/fleet")));
    let is_exposed = |id: &str| {
        let (_, commit) = commits.iter().find(|(path, _)| path.to_str().unwrap().contains(id)).unwrap();
        opens_stored_key(&x25519_half(&words), commit)
    };
    let earlier = sample.snapshots[1]["id"].as_str().unwrap();
    assert_eq!([earlier, protected.as_str(), after_replay.as_str()].map(is_exposed), [true, false, false]);

    sample.run(&format!("restore {earlier} earlier --from-storage copy --kit-file words")).well();
    sample.assert_restored(1, Path::new(&sample.file("earlier")));
    for (id, text) in [(protected, "under new keys"), (after_replay, "after the replay")] {
        sample.run(&format!("restore {id} {id} --from-storage copy --kit-file words")).well();
        assert_eq!(fs::read_to_string(sample.file(&id) + &sample.file("later")).unwrap(), text);
    }
}
