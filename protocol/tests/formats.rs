//! Formats: golden bytes, round trips, and arbitrary bytes.
//!
//! From the first release on the golden files never change: a test that fails
//! here means that what is stored already cannot be read any more. To add one,
//! run with `NUTHATCH_WRITE_GOLDEN=1`; existing files are not overwritten.
#![allow(clippy::unwrap_used, reason = "a test says by panicking what went wrong")]

use std::{env, fs, path::PathBuf};

use proptest::prelude::*;
use protocol::{
    codec::{self, DecodeError, blob::Blob},
    crypto::{
        aead::Cipher,
        encryption::{self, DecryptionKey, EncryptedBox, HybridKey},
        sign::{Signed, Signer},
        siv,
    },
    format::{
        self, address,
        chunk::{self, ChunkKey, ChunkRef, MessageKey, PayloadCodec, Under},
        commit::{CommitBody, CommitObject},
        content::{self, Content, Piece, PieceList},
        escrow::{Escrow, EscrowRecipient},
        filter::BloomFilter,
        index::{self, IndexScope},
        keys::{self, Generation, IndexKey, IndexKeys, KeeperKey},
        kit::{KeyCertificate, Kit, OwnSecret, Ring, WrappedRing},
        ledger,
        list::{Item as _, ListBuilder, ListCursor},
        manifest::{self, BackupStats, Manifest, Owner, PathProblem},
        marker,
        node::{self, Node, NodeKeys},
        pack::{self, DecodedPackEnd, PackTail, PackWriter},
        platform::{LinkKind, NotStoredCounts, WindowsMetadata},
        tree::{self, AlternateStream, Branch, Entry, EntryAttributes, EntryContent, Names, NodeBuilder, Xattr},
    },
    ids::{
        ChunkId, ClientId, ClusterId, DomainId, EncryptionKey, Hash, LeaseId, NodeId, PublicKey, RepositoryId,
        SeriesId, Sha256, SnapshotId,
    },
    names::ObjectName,
    record::{Chunker, Codec, Domain, Keyset, NodeAddress, Orchestrator, Payload, Record, SecretId, Trust, Version},
    system::System,
    time::{FileTime, UnixMillis},
};

const SECRET: [u8; 32] = [7; 32];
const OBJECT_ID: [u8; 32] = [8; 32];
const LEASE: LeaseId = LeaseId { incarnation: 1, index: 42 };

fn golden_path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(format!("{name}.v2"))
}

/// Compares with the bytes that version 2 wrote, and returns those.
fn golden(name: &str, bytes: &[u8]) -> Vec<u8> {
    let path = golden_path(name);
    if env::var_os("NUTHATCH_WRITE_GOLDEN").is_some() && !path.exists() {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::File::create_new(&path).and_then(|mut file| std::io::Write::write_all(&mut file, bytes)).unwrap();
    }
    let stored = read(&path).unwrap();
    assert!(stored == bytes, "{name} is written differently than version 2 wrote it");
    stored
}

fn read(path: &std::path::Path) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::io::Read::read_to_end(&mut fs::OpenOptions::new().read(true).open(path)?, &mut bytes)?;
    Ok(bytes)
}

fn name(byte: u8) -> ObjectName {
    ObjectName { lease: LEASE, hash: Sha256([byte; 32]) }
}

fn reference(number: u32) -> ChunkRef {
    let id = ChunkId(*blake3::hash(&number.to_le_bytes()).as_bytes());
    ChunkRef { id, key: MessageKey([9; 32]), len: 1000 + number, under: Under::Generation(3) }
}

fn xattrs() -> Vec<Xattr> {
    let xattr = |name: &[u8], value: &[u8]| Xattr { name: Blob(name.to_vec()), value: Blob(value.to_vec()) };
    vec![xattr(b"security.capability", &[1, 0, 0, 2]), xattr(b"user.comment", b"kept")]
}

fn attributes() -> EntryAttributes {
    EntryAttributes {
        mode: 0o4755,
        uid: 1000,
        gid: 100,
        mtime: FileTime { secs: -5, nanos: 999_999_999 },
        ctime: FileTime { secs: 1_800_000_000, nanos: 1 },
        birth: Some(FileTime { secs: 1_700_000_000, nanos: 5 }),
        inode: u64::MAX,
        volume: 66,
        links: 2,
    }
}

fn entries() -> Vec<Entry> {
    let entry = |name: &[u8], what| Entry { xattrs: xattrs(), ..Entry::new(Blob(name.to_vec()), attributes(), what) };
    let file = |content: Content| EntryContent::File { len: content::total_len(&content), content };
    let own = Piece::Chunk(ChunkRef { under: Under::Own(1), ..reference(2) });
    let list = PieceList { len: 1 << 40, node: reference(3) };
    let stream = AlternateStream { tag: 4, name: Blob(b"rsrc".to_vec()), content: vec![Piece::Chunk(reference(4))] };
    vec![
        entry(b"a", file(vec![Piece::Chunk(reference(1)), own, Piece::Hole(70_000), Piece::List(list)])),
        Entry { unsettled: true, flags: 0x80, ..entry(b"caf\xe9", file(Vec::new())) },
        entry(b"dir", EntryContent::Directory { content: branches() }),
        Entry { streams: vec![stream], ..entry(b"fork", file(Vec::new())) },
        entry(b"link", EntryContent::Symlink { target: Blob(b"../x\xff".to_vec()) }),
        entry(b"p", EntryContent::Fifo),
        entry(b"s", EntryContent::Socket),
        entry(b"short", file(vec![Piece::Bytes(Blob(b"some words".to_vec()))])),
        entry(b"tty", EntryContent::CharDevice { rdev: 5 }),
        entry(b"vda", EntryContent::BlockDevice { rdev: 254 << 8 }),
    ]
}

fn branches() -> Vec<Branch> {
    vec![
        Branch { first: Blob(b"a".to_vec()), node: reference(5) },
        Branch { first: Blob(b"m".to_vec()), node: reference(6) },
    ]
}

fn manifest() -> Manifest {
    Manifest {
        disk_doubts: Vec::new(),
        host: "nest".into(),
        paths: vec![Blob(b"/home/u\xff".to_vec())],
        started: UnixMillis(1_800_000_000_000),
        finished: UnixMillis(1_800_000_000_999),
        description: "before the holiday".into(),
        tags: vec!["daily".into()],
        excludes: vec!["*.tmp".into(), "--one-file-system".into()],
        program: "nuthatch 0.1.0".into(),
        volumes: vec![Blob(b"/".to_vec()), Blob::default(), Blob(b"/home".to_vec())],
        users: vec![Owner { id: 1000, name: Blob(b"u".to_vec()) }],
        groups: vec![Owner { id: 100, name: Blob(b"users".to_vec()) }],
        problems: vec![PathProblem { path: "/home/u/locked".into(), reason: "permission denied".into() }],
        readings: None,
        origin: None,
        cloud_kept: None,
        lease_granted_at: None,
        excluded_files: Default::default(),
        original: None,
        more: Default::default(),
        root: Entry::new(Blob::default(), attributes(), EntryContent::Directory { content: branches() }),
        stats: BackupStats {
            files: 1,
            files_unchanged: 2,
            directories: 3,
            others: 4,
            bytes_source: 5,
            bytes_read: 6,
            chunks_new: 7,
            bytes_new: 8,
            bytes_stored: 9,
            packs: 10,
            problems: 11,
            excluded: 12,
            vanished: 13,
        },
    }
}

fn sealed_manifest() -> Vec<u8> {
    manifest::encrypt(&SECRET, &LEASE, (PayloadCodec::Raw, &manifest().encode().0))
}

fn commit() -> CommitBody {
    CommitBody {
        repository: RepositoryId([1; 16]),
        domain: DomainId([2; 16]),
        client: ClientId([3; 16]),
        lease: LEASE,
        sequence: 7,
        previous: Some(SnapshotId([4; 32])),
        series: SeriesId([5; 16]),
        complete: true,
        at: UnixMillis(1_700_000_000_000),
        nodes: manifest().encode().1,
        held: vec![reference(9).id],
        segments: vec![name(6)],
        bytes_stored: 12_345,
        key_certificate: KIT.issue_first_certificate(
            PublicKey([10; 32]),
            ClientId([3; 16]),
            Signer::from_seed(&[4; 32]).public(),
        ),
        ring: Blob(sealed_ring()),
        own: 1,
        manifest: Blob(sealed_manifest()),
        original_time: None,
        coverage: Default::default(),
        file_counts: None,
        counts_across_rotations: false,
        excluded: None,
        requests_pin: false,
        stored_key: None,
        torn_paths: Default::default(),
        is_by_hand: false,
        more: Default::default(),
    }
}

const KIT: Kit = Kit([12; 32]);

fn ring() -> Ring {
    let domain = Domain {
        id: DomainId([2; 16]),
        name: "home".into(),
        repository: RepositoryId([1; 16]),
        trust: Trust::Trusting,
        chunker: Chunker { min: 256 << 10, average: 1 << 20, max: 4 << 20 },
        codec: Codec::Zstd(3),
        generation: 1,
        index: Default::default(),
        escrow: None,
        is_removed: false,
        more: Default::default(),
    };
    let generations = vec![Generation { number: 1, cipher: Cipher::Aes256Gcm, secret: [13; 32] }];
    let own = vec![OwnSecret { number: 1, secret: SECRET }];
    Ring { domain, generations, index: index_keys(), own, more: Default::default() }
}

#[test]
fn a_ring_keeps_the_former_identities_that_fit() {
    let identity = |number: u8, secrets: u32| protocol::format::kit::FormerIdentity {
        client: ClientId([number; 16]),
        until: LeaseId { incarnation: 1, index: 7 },
        commit_keys: vec![PublicKey([number; 32]); secrets as usize],
        own: (1..=secrets).map(|number| OwnSecret { number, secret: SECRET }).collect(),
    };
    let mut first = ring();
    first.add_former_identities(Vec::new());
    assert!(first == ring(), "the ring of a machine that never separated keeps its bytes");

    first.add_former_identities(vec![identity(1, 1)]);
    let mut later = ring();
    later.add_former_identities(vec![identity(1, 2), identity(2, 64), identity(3, 64), identity(4, 1)]);
    first.add_missing_keys(&later);
    assert!(first.former_identities() == [identity(1, 1), identity(2, 64), identity(4, 1)]);
    first.more.check_critical("key ring", &[]).expect("released programs skip the extension");
}

fn sealed_ring() -> Vec<u8> {
    let key_certificate =
        KIT.issue_first_certificate(PublicKey([10; 32]), ClientId([3; 16]), Signer::from_seed(&[4; 32]).public());
    let key_certificate = KeyCertificate::verify(&key_certificate).unwrap();
    key_certificate.wrap_ring(&KIT.first_ring_key(), &ring())
}

fn index_keys() -> IndexKeys {
    IndexKeys::new([6; 32])
}

fn a_pack() -> pack::Pack {
    let mut writer = PackWriter::new(0);
    for number in 0..5u8 {
        let sealed = vec![number; 10 + usize::from(number)];
        writer.push(chunk::id_of(&sealed), &sealed);
    }
    writer.finish(&index_keys())
}

fn node(entries: &[Entry]) -> Node {
    let mut builder = NodeBuilder::default();
    entries.iter().for_each(|entry| assert_eq!(builder.push(entry.clone()), None));
    builder.finish().unwrap().1
}

/// Reads a node of entries.
fn read_entries(node: &Node, first: &[u8]) -> Result<Vec<Entry>, DecodeError> {
    let branch = Branch { first: Blob(first.to_vec()), node: reference(1) };
    match tree::decode(node, &branch)? {
        Names::Entries(entries) => Ok(entries),
        Names::Branches(_) => unreachable!(),
    }
}

/// A node as it lies in a pack, and its reference.
fn sealed(node: &Node) -> (Vec<u8>, ChunkRef) {
    let keys = NodeKeys::new(&SECRET);
    let key = keys.message_key(node);
    let sealed = keys.encrypt(&key, &node.needs, (PayloadCodec::Raw, &node.body));
    let reference = ChunkRef { id: chunk::id_of(&sealed), key, len: node.body.len() as u32, under: Under::Own(1) };
    (sealed, reference)
}

#[test]
fn golden_marker() {
    let stored = golden("marker", &marker::encode(&RepositoryId([1; 16])));
    assert_eq!(marker::decode(&stored), Ok(RepositoryId([1; 16])));
}

fn chunk_key(cipher: Cipher) -> ChunkKey {
    keys::chunk_key(&Generation { number: 0, cipher, secret: SECRET })
}

/// An independent implementation of an uncompressed chunk, from FORMAT.md.
fn chunk_by_hand(plain: &[u8]) -> Vec<u8> {
    use chacha20poly1305::{AeadInOut as _, ChaCha20Poly1305, KeyInit as _};
    let chunk_key = blake3::derive_key("nuthatch v2 chunk key", &[&SECRET[..], &[1]].concat());
    let key = blake3::keyed_hash(&chunk_key, blake3::hash(plain).as_bytes());
    let mut keys = [0; 64];
    blake3::Hasher::new_derive_key("nuthatch v2 chunk").update(key.as_bytes()).finalize_xof().fill(&mut keys);
    let mut payload = [&[0], plain].concat();
    let nonce = blake3::keyed_hash(keys[32..].try_into().unwrap(), &payload);
    let nonce: [u8; 12] = nonce.as_bytes()[..12].try_into().unwrap();
    ChaCha20Poly1305::new_from_slice(&keys[..32]).unwrap().encrypt_in_place(&nonce.into(), b"", &mut payload).unwrap();
    [&nonce[..], &payload].concat()
}

#[test]
fn golden_chunk() {
    for (cipher, name) in [(Cipher::ChaCha20Poly1305, "chunk-1"), (Cipher::Aes256Gcm, "chunk-2")] {
        let chunk_key = chunk_key(cipher);
        let mut sealed = Vec::new();
        chunk::begin(&mut sealed, PayloadCodec::Raw, 5);
        sealed.extend_from_slice(b"hello");
        let key = chunk_key.message_key(b"hello");
        let id = chunk::seal(cipher, &key, &mut sealed, 0);
        assert_eq!(sealed.len(), 5 + chunk::OVERHEAD);
        if cipher == Cipher::ChaCha20Poly1305 {
            assert_eq!(sealed, chunk_by_hand(b"hello"));
        }
        let stored = golden(name, &sealed);
        let reference = ChunkRef { id, key, len: 5, under: Under::Generation(0) };
        let mut buffer = Vec::new();
        let (codec, data) = chunk::open(cipher, &stored, &reference, &mut buffer).unwrap();
        assert_eq!((codec, &buffer[data]), (PayloadCodec::Raw, &b"hello"[..]));
        assert_eq!(chunk::verify_plaintext(&chunk_key, b"hello", &reference), Ok(()));
        chunk::verify_plaintext(&chunk_key, b"hellO", &reference).unwrap_err();
    }
}

/// An independent implementation of `siv`, from FORMAT.md.
fn siv_by_hand(key: &[u8; 32], associated: &[u8], plain: &[u8]) -> Vec<u8> {
    let mut keys = [0; 64];
    blake3::Hasher::new_derive_key("nuthatch v2 siv").update(key).finalize_xof().fill(&mut keys);
    let bound = [&(associated.len() as u64).to_le_bytes(), associated, plain].concat();
    let tag = blake3::keyed_hash(keys[..32].try_into().unwrap(), &bound);
    let mut stream = vec![0; plain.len()];
    let stream_key = keys[32..].try_into().unwrap();
    blake3::Hasher::new_keyed(stream_key).update(tag.as_bytes()).finalize_xof().fill(&mut stream);
    [&tag.as_bytes()[..], &stream.iter().zip(plain).map(|(a, b)| a ^ b).collect::<Vec<_>>()].concat()
}

#[test]
fn golden_siv() {
    let long: Vec<u8> = (0..40_000).map(|at: u32| (at % 251) as u8).collect();
    for plain in [&b""[..], b"hello", &long] {
        let sealed = siv::seal(&SECRET, b"with", plain);
        assert!(sealed == siv_by_hand(&SECRET, b"with", plain));
        assert!(siv::open("it", &SECRET, b"with", &sealed).unwrap() == plain);
        for at in [0, 31, sealed.len() - 1] {
            let mut flipped = sealed.clone();
            flipped[at] ^= 1;
            siv::open("it", &SECRET, b"with", &flipped).unwrap_err();
        }
        siv::open("it", &SECRET, b"", &sealed).unwrap_err();
        siv::open("it", &OBJECT_ID, b"with", &sealed).unwrap_err();
    }
    siv::open("it", &SECRET, b"", &[0; 31]).unwrap_err();
    golden("siv", &siv::seal(&SECRET, b"with", b"hello"));
}

#[test]
fn golden_gear_table() {
    let bytes: Vec<u8> = keys::gear_table(&[5; 32]).iter().flat_map(|word| word.to_le_bytes()).collect();
    golden("gear", &bytes);
}

#[test]
fn golden_pack() {
    let pack = a_pack();
    let stored = golden("pack", &pack.bytes);
    assert_eq!(pack::decrypt_table(&index_keys(), &stored).unwrap(), (pack.rows.clone(), pack.tail));
    let len = stored.len() as u64;
    let last = |count: usize| &stored[stored.len() - count..];
    let tail = last(pack.tail.len as usize);
    assert_eq!(pack::decrypt_tail(&index_keys(), tail, len, &pack.tail).unwrap(), pack.rows);
    for wrong in [PackTail { len: pack.tail.len + 1, ..pack.tail }, PackTail { hash: Hash([0; 32]), ..pack.tail }] {
        assert!(matches!(pack::decrypt_tail(&index_keys(), tail, len, &wrong), Err(DecodeError::Forged { .. })));
    }
    assert!(
        pack::decrypt_tail(&index_keys(), tail, len + 1, &pack.tail).is_err(),
        "another length than the index says"
    );
    let end = |count| pack::decrypt_end(&index_keys(), last(count), len).unwrap();
    assert_eq!(end(tail.len() - 1), DecodedPackEnd::NeedsBytes(pack.tail.len));
    assert_eq!(
        [end(tail.len()), end(stored.len())],
        [(); 2].map(|()| DecodedPackEnd::Table(pack.rows.clone(), pack.tail))
    );
    let later = IndexKeys::from_keys(vec![IndexKey { number: 2, secret: [6; 32] }]).unwrap();
    assert_eq!(pack::decrypt_table(&later, &stored), Err(DecodeError::MissingKey { what: "pack", number: 1 }));
}

/// An independent implementation of an uncompressed node, from FORMAT.md.
fn sealed_by_hand(node: &Node) -> Vec<u8> {
    let [nodes, chunks] = [&node.needs.nodes, &node.needs.chunks];
    let counts = [nodes.len() as u32, chunks.len() as u32].map(u32::to_le_bytes);
    let needs = [counts.concat(), nodes.iter().chain(chunks).flat_map(|id| id.0).collect()].concat();
    let hashes = [*blake3::hash(&needs).as_bytes(), *blake3::hash(&node.body).as_bytes()].concat();
    let key = blake3::keyed_hash(&blake3::derive_key("nuthatch v2 tree key", &SECRET), &hashes);
    let mut keys = [[0; 32]; 2];
    let mut stream = blake3::Hasher::new_derive_key("nuthatch v2 node").update(key.as_bytes()).finalize_xof();
    keys.iter_mut().for_each(|key| stream.fill(key));
    let start = siv_by_hand(&blake3::derive_key("nuthatch v2 keeper key", &SECRET), b"", &keys[0]);
    [start, siv_by_hand(&keys[0], b"", &needs), siv_by_hand(&keys[1], b"", &[&[0], &node.body[..]].concat())].concat()
}

#[test]
fn golden_nodes() {
    let pieces =
        [Piece::Chunk(reference(1)), Piece::Hole(1 << 40), Piece::Chunk(reference(2)), Piece::Chunk(reference(1))];
    let all = [node(&entries()), Branch::encode_node(&branches()), Piece::encode_node(&pieces)];
    for (node, name) in all.iter().zip(["node-0", "node-1", "node-2"]) {
        let (bytes, reference) = sealed(node);
        assert_eq!(bytes, sealed_by_hand(node));
        let stored = golden(name, &bytes);
        let keys = NodeKeys::new(&SECRET);
        let (needs, codec, body) = keys.decrypt(&stored, &reference).unwrap();
        assert_eq!((codec, &Node { needs, body }), (PayloadCodec::Raw, node));
        assert_eq!(keys.verify_plaintext(node, &reference), Ok(()));
        // The keeper key alone decrypts the node's needs.
        assert_eq!(node::decrypt_needs(keys.keeper(), &stored).as_ref(), Ok(&node.needs));
        node::decrypt_needs(&KeeperKey(SECRET), &stored).unwrap_err();
    }
    let held = Node::held(all[2].needs.clone());
    let stored = golden("node-3", &sealed(&held).0);
    assert_eq!(node::decrypt_needs(NodeKeys::new(&SECRET).keeper(), &stored).as_ref(), Ok(&held.needs));
    assert_eq!(read_entries(&all[0], b"a").unwrap(), entries());
    let list = PieceList { len: content::total_len(&pieces), node: reference(9) };
    assert_eq!(content::decode(&all[2], &list).unwrap(), pieces);
    assert_eq!(all[2].needs.chunks, [reference(1).id, reference(2).id]);
    content::decode(&all[2], &PieceList { len: list.len + 1, ..list }).unwrap_err();
    content::decode(&all[1], &list).unwrap_err();
    let branch = |first: &[u8]| Branch { first: Blob(first.to_vec()), node: reference(9) };
    assert_eq!(tree::decode(&all[1], &branch(b"a")).unwrap(), Names::Branches(branches()));
    tree::decode(&all[1], &branch(b"b")).unwrap_err();
    tree::decode(&all[2], &branch(b"a")).unwrap_err();
}

/// Otherwise a restore could follow references that orchestrators cannot see.
#[test]
fn a_node_refers_to_all_that_it_needs_and_to_nothing_else() {
    let pieces = [1, 2].map(|number| Piece::Chunk(reference(number)));
    let whole = Piece::encode_node(&pieces);
    let list = PieceList { len: content::total_len(&pieces), node: reference(9) };
    let with = |change: &dyn Fn(&mut Node)| {
        let mut node = whole.clone();
        change(&mut node);
        content::decode(&node, &list)
    };
    assert!(with(&|_| ()).is_ok());
    with(&|node| node.needs.chunks.truncate(1)).unwrap_err();
    with(&|node| node.needs.chunks.push(reference(3).id)).unwrap_err();
    with(&|node| node.needs.nodes.push(reference(3).id)).unwrap_err();
    with(&|node| std::mem::swap(&mut node.needs.nodes, &mut node.needs.chunks)).unwrap_err();
}

#[test]
fn golden_manifest() {
    let nodes = manifest().encode().1;
    assert_eq!(nodes, [reference(5).id, reference(6).id]);
    let stored = golden("manifest", &sealed_manifest());
    let (codec, bytes) = manifest::decrypt(&SECRET, &LEASE, &stored).unwrap();
    assert_eq!((codec, Manifest::decode(&bytes, &nodes)), (PayloadCodec::Raw, Ok(manifest())));
    Manifest::decode(&bytes, &[]).unwrap_err();
    manifest::decrypt(&SECRET, &LeaseId { index: 43, ..LEASE }, &stored).unwrap_err();
}

#[test]
fn entry_with_inconsistent_pieces_is_refused() {
    let file = |len, content| [Entry::new(Blob(b"f".to_vec()), attributes(), EntryContent::File { len, content })];
    let bytes = |len| vec![Piece::Bytes(Blob(vec![7; len]))];
    assert!(read_entries(&node(&file(5, bytes(5))), b"f").is_ok());
    for (len, content) in [(5, bytes(6)), (513, bytes(513)), (0, bytes(0)), (0, vec![Piece::Hole(0)])] {
        read_entries(&node(&file(len, content)), b"f").unwrap_err();
    }
}

#[test]
fn golden_commit() {
    let signer = Signer::from_seed(&[4; 32]);
    let stored = golden("commit", &CommitObject::sign(&commit(), &signer));
    assert_eq!(CommitObject::verify(&stored, &[signer.public()]), Ok(commit()));
    let other = Signer::from_seed(&[5; 32]).public();
    assert!(matches!(CommitObject::verify(&stored, &[other]), Err(DecodeError::Forged { .. })));
}

/// The kit alone is enough to authenticate a commit and decrypt its key ring.
#[test]
fn a_kit_opens_the_key_ring_of_a_commit() {
    let signer = Signer::from_seed(&[4; 32]);
    let client = ClientId([3; 16]);
    let stored = CommitObject::sign(&commit(), &signer);
    let (body, key_certificate) = CommitBody::verify_self_certified(&stored, &client).unwrap();
    assert!(key_certificate.unwrap_ring(&KIT.ring_key(&key_certificate).unwrap(), &body.ring.0) == Ok(ring()));
    assert!(Kit([0; 32]).ring_key(&key_certificate).is_none());
    CommitBody::verify_self_certified(&stored, &ClientId([4; 16])).unwrap_err();
    // An attacker with storage access can copy the key certificate, but lacks the commit key that it names.
    let stranger = Signer::from_seed(&[5; 32]);
    CommitBody::verify_self_certified(&CommitObject::sign(&commit(), &stranger), &client).unwrap_err();
    let own = Kit([6; 32]).issue_first_certificate(PublicKey([10; 32]), client, stranger.public());
    let forged = CommitObject::sign(&CommitBody { key_certificate: own, ..commit() }, &stranger);
    assert!(KIT.ring_key(&CommitBody::verify_self_certified(&forged, &client).unwrap().1).is_none());
    // A ring is bound to one key certificate.
    let later = KeyCertificate { number: 2, ..key_certificate };
    assert!(later.unwrap_ring(&KIT.first_ring_key(), &body.ring.0).is_err());
}

#[test]
fn a_new_kit_shows_that_the_one_before_has_handed_over() {
    let first = KeyCertificate::verify(&commit().key_certificate).unwrap();
    let new = Kit([9; 32]);
    let signed = KIT.issue_next_certificate(&first, PublicKey([5; 32]), &new);
    let stored = codec::decode("key certificate", &golden("next-kit", &codec::encode(&signed))).unwrap();
    let second = KeyCertificate::verify(&stored).unwrap();
    assert!(second.kit == new.public_keys() && second.follows(&KIT.public_keys()));
    assert!(!KeyCertificate { number: 3, ..second }.follows(&KIT.public_keys()));
    assert!(
        !KeyCertificate::verify(&new.issue_next_certificate(&first, PublicKey([5; 32]), &new))
            .unwrap()
            .follows(&KIT.public_keys())
    );
}

/// A replaced machine cannot decrypt its successor's key rings.
#[test]
fn each_key_certificate_has_its_own_ring_key() {
    let first = KeyCertificate::verify(&commit().key_certificate).unwrap();
    let signed = KIT.issue_next_certificate(&first, PublicKey([5; 32]), &KIT);
    let second = KeyCertificate::verify(&signed).unwrap();
    assert_eq!((second.number, second.commit_keys()), (2, vec![first.commit, PublicKey([5; 32])]));
    let key = KIT.ring_key(&second).unwrap();
    let sealed = WrappedRing::new(signed, &second, &key, &ring());
    let stored: WrappedRing = codec::decode("ring", &golden("later-ring", &codec::encode(&sealed))).unwrap();
    assert!(stored.decrypt(&key) == Ok((second, ring())));
    stored.decrypt(&KIT.first_ring_key()).unwrap_err();
}

fn ledger_head() -> ledger::LedgerBackupHead {
    let root = Signer::from_seed(&[1; 32]);
    let node = Signer::from_seed(&[2; 32]);
    let cluster = ClusterId::of_root(&root.public());
    let orchestrator = Orchestrator {
        key: node.public(),
        sealing: EncryptionKey([3; 32]),
        name: "one".into(),
        address: "one:7300".into(),
        voter: 4,
        public: None,
        more: Default::default(),
    };
    let keyset = Keyset {
        name: "fleet".into(),
        admins: Vec::new(),
        orchestrators: vec![orchestrator],
        founds: true,
        release_key: None,
        more: Default::default(),
    };
    let version = Version { keyset: 4, counter: 0 };
    ledger::LedgerBackupHead {
        cluster,
        incarnation: 2,
        applied: 300,
        level: 1,
        keyset: Record::sign(&root, cluster, version, Payload::Keyset(keyset)).signed().clone(),
        at: UnixMillis(1_700_000_000_000),
        clients: 1,
        snapshots: 5,
        volumes: vec![name(11), name(12)],
        more: Default::default(),
    }
}

fn ledger_volume() -> Vec<u8> {
    let root = ledger::encryption_key(&Signer::from_seed(&[1; 32]).public()).unwrap();
    let id = SecretId::DomainIndex(DomainId([2; 16]));
    let part = |key, part| ledger::VolumeItem::Part { key: Blob(vec![key]), part };
    let kept = [ledger::VolumeItem::Secret { id, secret: vec![7; 32] }, part(0, Some(Blob(vec![1, 2]))), part(1, None)];
    ledger::encrypt_volume(&root, &kept, &mut |bytes| bytes.fill(9)).unwrap()
}

#[test]
fn golden_address() {
    let seen = NodeAddress {
        node: NodeId([5; 16]),
        named: None,
        seen: Some("192.0.2.9:7300".into()),
        earlier: None,
        more: Default::default(),
    };
    let version = Version { keyset: 2, counter: 3 };
    let record = Record::sign(&Signer::from_seed(&[2; 32]), ClusterId([6; 32]), version, Payload::Address(seen));
    let stored = golden("address", &address::encode(record.signed()));
    assert_eq!(address::decode(&stored).as_ref(), Ok(record.signed()));
    assert!(stored.len() < address::LEN_MAX / 8);
}

#[test]
fn golden_ledger_backup() {
    let root = Signer::from_seed(&[1; 32]);
    let author = Signer::from_seed(&[2; 32]);
    let stored = golden("ledger-head", &ledger_head().sign(&author));
    let (signed_by, head) = ledger::LedgerBackupHead::verify(&stored, &ledger_head().cluster).unwrap();
    assert_eq!((signed_by, &head), (author.public(), &ledger_head()));
    ledger::LedgerBackupHead::verify(&stored, &ClusterId([0; 32])).unwrap_err();
    ledger::LedgerBackupHead::verify(&ledger_head().sign(&Signer::from_seed(&[5; 32])), &ledger_head().cluster)
        .unwrap_err();
    let stored = golden("ledger-volume", &ledger_volume());
    let kept = ledger::decrypt_volume(&root.decryption_key(), &stored).unwrap();
    let [ledger::VolumeItem::Secret { secret, .. }, ledger::VolumeItem::Part { part, .. }, gone] = &kept[..] else {
        panic!("{kept:?}");
    };
    assert_eq!((&secret[..], part), (&[7; 32][..], &Some(Blob(vec![1, 2]))));
    assert!(matches!(gone, ledger::VolumeItem::Part { part: None, .. }));
    ledger::decrypt_volume(&author.decryption_key(), &stored).unwrap_err();
}

/// The decoding error for each kind of object with this format version.
fn said_of_version(version: u8) -> [DecodeError; 4] {
    let signer = Signer::from_seed(&[4; 32]);
    let mut commit = CommitObject::sign(&commit(), &signer);
    let scope = IndexScope { repository: RepositoryId([1; 16]), domain: DomainId([2; 16]), edition: 0 };
    let mut segment = index::encode_segment(scope, &[], &[], &index_keys(), &Signer::from_seed(&[4; 32]));
    let mut marker = marker::encode(&RepositoryId([1; 16]));
    let mut pack = a_pack().bytes;
    for bytes in [&mut commit, &mut segment, &mut marker, &mut pack] {
        bytes[8] = version;
    }
    [
        CommitObject::verify(&commit, &[signer.public()]).unwrap_err(),
        index::head_end(&segment).unwrap_err(),
        marker::decode(&marker).unwrap_err(),
        pack::decrypt_table(&index_keys(), &pack).unwrap_err(),
    ]
}

#[test]
fn an_unknown_version_is_named() {
    for error in said_of_version(3) {
        assert!(matches!(error, DecodeError::UnknownVersion { found: 3, known: 2, .. }), "{error:?}");
    }
    for error in said_of_version(1) {
        assert!(matches!(error, DecodeError::Draft { .. }), "{error:?}");
    }
}

#[test]
fn another_draft_is_refused_by_its_marker() {
    let version_1 = read(&golden_path("marker").with_extension("v1")).unwrap();
    assert_eq!(marker::decode(&version_1), Err(DecodeError::Draft { what: "repository marker" }));
    let mut marker = marker::encode(&RepositoryId([1; 16]));
    let draft = marker.len() - 2;
    marker[draft] += 1;
    assert_eq!(marker::decode(&marker), Err(DecodeError::Draft { what: "repository marker" }));
}

#[test]
fn every_flipped_bit_is_noticed() {
    let signer = Signer::from_seed(&[4; 32]);
    let manifest = sealed_manifest();
    let commit = CommitObject::sign(&commit(), &signer);
    let pack = a_pack().bytes;
    let node = node(&entries());
    let keys = NodeKeys::new(&SECRET);
    let (node, reference) = sealed(&node);
    let chunks = 16..pack.len() - a_pack().tail.len as usize;
    let flipped = |bytes: &[u8], at: usize| {
        let mut bytes = bytes.to_vec();
        bytes[at] ^= 4;
        bytes
    };
    (0..commit.len())
        .for_each(|at| assert!(CommitObject::verify(&flipped(&commit, at), &[signer.public()]).is_err(), "{at}"));
    (0..manifest.len())
        .for_each(|at| assert!(manifest::decrypt(&SECRET, &LEASE, &flipped(&manifest, at)).is_err(), "{at}"));
    // Decryption fails even if the reference has the id of the altered bytes.
    (0..node.len()).for_each(|at| {
        let node = flipped(&node, at);
        let reference = ChunkRef { id: chunk::id_of(&node), ..reference };
        assert!(keys.decrypt(&node, &reference).is_err(), "{at}");
    });
    // The chunks of a pack are checked by their own ids.
    let contents = (0..pack.len()).filter(|at| !chunks.contains(at));
    contents.for_each(|at| assert!(pack::decrypt_table(&index_keys(), &flipped(&pack, at)).is_err(), "{at}"));
}

#[test]
fn bad_names_are_refused() {
    for name in [&b""[..], b".", b"..", b"a/b", b"/", b"a\0", &[b'x'; 5000]] {
        let entry = Entry::new(Blob(name.to_vec()), attributes(), EntryContent::Fifo);
        assert!(matches!(read_entries(&node(&[entry]), name), Err(DecodeError::Malformed { .. })), "{name:?}");
    }
    let mut swapped = entries();
    swapped.swap(0, 1);
    assert!(read_entries(&node(&swapped), &swapped[0].name.0).is_err());
}

#[test]
fn newer_entry_is_refused_only_for_critical_extensions() {
    let extended = |tag: u32| {
        let more = codec::decode("extensions", &codec::encode(&vec![(tag, Blob(vec![7]))])).unwrap();
        Entry { more, ..Entry::new(Blob(b"f".to_vec()), attributes(), EntryContent::Fifo) }
    };
    let forked = |tag| {
        let stream = AlternateStream { tag, name: Blob(b"fork".to_vec()), content: vec![Piece::Bytes(Blob(vec![7]))] };
        Entry { streams: vec![stream], ..extended(2) }
    };
    for (entry, tag) in [(extended(2), None), (extended(3), Some(3)), (forked(4), None), (forked(5), Some(5))] {
        // The entry always decodes, so that it can be listed.
        assert_eq!(read_entries(&node(std::slice::from_ref(&entry)), b"f").unwrap(), std::slice::from_ref(&entry));
        let refused = tag.map(|tag| DecodeError::UnknownExtension { what: "entry", tag });
        assert_eq!((entry.check_critical().err(), entry.is_fully_understood()), (refused, false));
    }
}

#[test]
fn windows_and_macos_extensions_keep_their_bytes() {
    let flagged = |system| Entry::default().with_flags(system, u32::MAX);
    let linked = |link| Entry::default().with_windows(|metadata| metadata.link = Some(link));
    let entries: [(Entry, &[u8]); 7] = [
        (flagged(System::Windows).with_windows(|metadata| metadata.has_streams = true), &[1, 4, 4, 0x87, 0x40, 0, 1]),
        (linked(LinkKind::File), &[1, 4, 4, 0, 1, 0, 0]),
        (linked(LinkKind::Directory), &[1, 4, 4, 0, 1, 1, 0]),
        (linked(LinkKind::Junction), &[1, 4, 4, 0, 1, 2, 0]),
        (flagged(System::MacOs), &[1, 6, 3, 0x81, 0x80, 2]),
        (flagged(System::Linux), &[0]),
        (flagged(System::Windows).with_windows(|metadata| *metadata = WindowsMetadata::default()), &[0]),
    ];
    for (entry, golden) in entries {
        assert_eq!(codec::encode(&entry.more), golden);
        assert!(entry.is_fully_understood() && entry.check_critical().is_ok());
    }
    let systems = [System::Linux, System::Windows, System::MacOs];
    assert_eq!(systems.map(|system| flagged(System::MacOs).flags_on(system)), [0, 0, 0x8001]);
    let origins: [&[u8]; 3] = [&[0], &[1, 20, 4, 1, 0xac, 2, 5], &[1, 20, 4, 2, 0xac, 2, 5]];
    for (system, golden) in systems.into_iter().zip(origins) {
        let mut manifest = Manifest { more: Default::default(), ..manifest() };
        manifest.set_origin(system, NotStoredCounts { cloud_only: 300, with_streams: 5, cloud_kept: 0 });
        assert_eq!((&*codec::encode(&manifest.extensions()), manifest.system()), (golden, system));
    }
}

#[test]
fn usn_and_cloud_only_extensions_keep_their_bytes() {
    let mut entry = Entry::default().with_usn(300);
    assert_eq!((&*codec::encode(&entry.more), entry.usn()), (&[1, 30, 2, 0xac, 2][..], 300));
    assert!(entry.is_fully_understood());
    entry = entry.with_usn(0);
    entry.set_cloud_only_count(7);
    assert_eq!((&*codec::encode(&entry.more), entry.cloud_only_count()), (&[1, 32, 1, 7][..], 7));

    let not_stored = NotStoredCounts { cloud_only: 1, with_streams: 2, cloud_kept: 3 };
    let mut manifest = Manifest { more: Default::default(), ..manifest() };
    manifest.set_origin(System::Windows, not_stored);
    assert!(manifest.cloud_kept.is_none());
    manifest.set_cloud_kept(not_stored);
    assert_eq!(codec::encode(&manifest.extensions()), [2, 20, 3, 1, 1, 2, 30, 1, 3]);
    assert_eq!((manifest.not_stored(), manifest.cloud_kept.is_some()), (not_stored, true));
}

#[test]
fn keys_differ() {
    let index = IndexKey { number: 1, secret: SECRET };
    let all = [
        chunk_key(Cipher::ChaCha20Poly1305).secret,
        chunk_key(Cipher::Aes256Gcm).secret,
        keys::own_chunk_key(&SECRET).secret,
        keys::manifest_key(&SECRET),
        keys::tree_key(&SECRET),
        keys::keeper_key(&SECRET),
        keys::pack_table_key(&index),
        keys::index_object_key(&index),
        keys::cache_key(&SECRET),
    ];
    for (number, key) in all.iter().enumerate() {
        assert!(!all[..number].contains(key));
    }
}

fn cut(entries: impl Iterator<Item = String>) -> Vec<Node> {
    let mut builder = NodeBuilder::default();
    let mut nodes = Vec::new();
    for name in entries {
        let what = EntryContent::File { len: 1001, content: vec![Piece::Chunk(reference(1))] };
        nodes.extend(builder.push(Entry::new(Blob(name.into_bytes()), attributes(), what)));
    }
    nodes.extend(builder.finish());
    nodes.into_iter().map(|(_, node)| node).collect()
}

#[test]
fn an_edit_in_a_huge_directory_changes_few_nodes() {
    let names = || (0..20_000).map(|number| format!("file-{number:06}"));
    let before = cut(names());
    let average = before.iter().map(|node| node.body.len()).sum::<usize>() / before.len();
    assert!((64 << 10..256 << 10).contains(&average), "{average}");
    let after = cut(names().filter(|name| name != "file-010000"));
    assert!(after.iter().filter(|node| !before.contains(node)).count() <= 2);
}

type Nodes = std::collections::BTreeMap<ChunkId, Node>;

/// Builds a file's piece list, and collects its plaintext nodes in `nodes`.
fn build(chunks: impl Iterator<Item = ChunkRef>, nodes: &mut Nodes) -> Content {
    let mut seal = |node: Node| {
        let reference = sealed(&node).1;
        nodes.insert(reference.id, node);
        Ok::<_, ()>(reference)
    };
    let mut builder = ListBuilder::default();
    chunks.for_each(|reference| builder.push(Piece::Chunk(reference), &mut seal).unwrap());
    builder.finish(&mut seal).unwrap()
}

#[test]
fn an_edit_in_a_long_file_changes_few_nodes() {
    let keyed = |number: u32| ChunkRef { key: MessageKey(reference(number).id.0), ..reference(number) };
    let mut before = Nodes::new();
    let mut after = Nodes::new();
    build((0..60_000).map(keyed), &mut before);
    build((0..60_000).filter(|number| *number != 30_000).map(keyed), &mut after);
    assert!(before.len() > 20);
    assert!(after.keys().filter(|id| !before.contains_key(id)).count() <= 3);
}

#[test]
fn content_of_any_length_comes_back() {
    for count in [0, 1, 64, 65, 300, 5000, 100_000] {
        let mut nodes = Nodes::new();
        let content = build((0..count).map(reference), &mut nodes);
        assert!(content.len() <= 64);
        assert_eq!(nodes.is_empty(), count <= 64);
        let mut cursor = ListCursor::new(content);
        let mut back = Vec::new();
        while let Some(piece) = cursor.next() {
            match piece {
                Piece::List(list) => cursor.enter(content::decode(&nodes[&list.node.id], &list).unwrap()),
                Piece::Chunk(reference) => back.push(reference),
                piece => panic!("{piece:?}"),
            }
        }
        assert!(back == (0..count).map(reference).collect::<Vec<_>>(), "{count}");
    }
}

#[test]
fn filter_has_no_false_negatives_and_few_false_positives() {
    let mut filter = BloomFilter::with_capacity(10_000);
    (0..10_000).for_each(|number| filter.insert(&reference(number).id));
    assert!((0..10_000).all(|number| filter.may_contain(&reference(number).id)));
    let wrong = (10_000..30_000).filter(|number| filter.may_contain(&reference(*number).id)).count();
    assert!(wrong < 20_000 * 15 / 1000, "{wrong} of 20,000");
}

/// Damages a valid object in a few places, or makes one up behind a valid header.
fn mangled(valid: Vec<u8>) -> impl Strategy<Value = Vec<u8>> {
    let len = valid.len();
    let edits = proptest::collection::vec((0..len, any::<u8>()), 0..4);
    let edited = (edits, 0..=len).prop_map({
        let valid = valid.clone();
        move |(edits, cut)| {
            let mut bytes = valid.clone();
            edits.into_iter().for_each(|(at, byte)| bytes[at] = byte);
            bytes.truncate(cut);
            bytes
        }
    });
    let made_up = proptest::collection::vec(any::<u8>(), 0..400).prop_map(move |body| {
        let mut bytes = valid[..format::HEADER_LEN].to_vec();
        bytes.extend(body);
        format::finish(&mut bytes);
        bytes
    });
    prop_oneof![edited, made_up, proptest::collection::vec(any::<u8>(), 0..200)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn nodes_decode_or_are_refused(body in mangled(node(&entries()).body)) {
        if let Ok(entries) = read_entries(&Node { body, ..node(&entries()) }, b"a") {
            prop_assert!(entries.iter().all(|entry| tree::check_name(&entry.name.0).is_ok()));
        }
    }

    #[test]
    fn lists_decode_or_are_refused(
        pieces in mangled(Piece::encode_node(&[Piece::Chunk(reference(1)), Piece::Hole(5)]).body),
        names in mangled(Branch::encode_node(&branches()).body),
    ) {
        let list = Piece::encode_node(&[Piece::Chunk(reference(1)), Piece::Hole(5)]);
        let _ = content::decode(&Node { body: pieces, ..list }, &PieceList { len: 1006, node: reference(9) });
        let _ = tree::decode(&Node { body: names, ..Branch::encode_node(&branches()) }, &branches()[0]);
    }

    #[test]
    fn sealed_nodes_open_or_are_refused(bytes in mangled(sealed(&node(&entries())).0)) {
        let keys = NodeKeys::new(&SECRET);
        let reference = sealed(&node(&entries())).1;
        let _ = node::decrypt_needs(keys.keeper(), &bytes);
        let _ = keys.decrypt(&bytes, &ChunkRef { id: chunk::id_of(&bytes), ..reference });
    }

    #[test]
    fn sealed_objects_decode_or_are_refused(
        pack in mangled(a_pack().bytes),
        manifest in mangled(manifest().encode().0),
        commit in mangled(CommitObject::sign(&commit(), &Signer::from_seed(&[4; 32]))),
        marker in mangled(marker::encode(&RepositoryId([1; 16]))),
    ) {
        let _ = pack::decrypt_table(&index_keys(), &pack);
        let _ = Manifest::decode(&manifest, &[reference(5).id, reference(6).id]);
        let _ = CommitObject::verify(&commit, &[Signer::from_seed(&[4; 32]).public()]);
        let _ = marker::decode(&marker);
    }

    #[test]
    fn chunk_encryption_round_trips(plain in proptest::collection::vec(any::<u8>(), 0..2000), flip in any::<proptest::sample::Index>()) {
        for cipher in [Cipher::ChaCha20Poly1305, Cipher::Aes256Gcm] {
            let mut sealed = b"before".to_vec();
            let mut buffer = b"earlier".to_vec();
            chunk::begin(&mut sealed, PayloadCodec::Zstd, plain.len());
            sealed.extend_from_slice(&plain);
            let key = chunk_key(cipher).message_key(&plain);
            let id = chunk::seal(cipher, &key, &mut sealed, 6);
            let mut sealed = sealed.split_off(6);
            let reference = ChunkRef { id, key, len: plain.len() as u32, under: Under::Generation(0) };
            let (codec, data) = chunk::open(cipher, &sealed, &reference, &mut buffer).unwrap();
            prop_assert_eq!((codec, &buffer[..7], &buffer[data]), (PayloadCodec::Zstd, &b"earlier"[..], &plain[..]));
            let other = ChunkRef { key: MessageKey([6; 32]), ..reference };
            prop_assert!(chunk::open(cipher, &sealed, &other, &mut buffer).is_err());
            let at = flip.index(sealed.len());
            sealed[at] ^= 1;
            prop_assert!(chunk::open(cipher, &sealed, &reference, &mut buffer).is_err());
            let forged = ChunkRef { id: chunk::id_of(&sealed), ..reference };
            prop_assert!(chunk::open(cipher, &sealed, &forged, &mut buffer).is_err());
        }
    }

    #[test]
    fn entries_come_back(hole in 1u64..1 << 62, inode in any::<u64>(), secs in any::<i64>(), name in "[a-z]{1,40}", unsettled in any::<bool>(), flags in any::<u32>()) {
        let attributes = EntryAttributes { inode, mtime: FileTime { secs, nanos: 1 }, ..attributes() };
        let content = vec![Piece::Hole(hole), Piece::Chunk(reference(1))];
        let what = EntryContent::File { len: hole + 1001, content };
        let entry = Entry { unsettled, flags, xattrs: xattrs(), ..Entry::new(Blob(name.clone().into_bytes()), attributes, what) };
        prop_assert_eq!(read_entries(&node(std::slice::from_ref(&entry)), name.as_bytes()).unwrap(), vec![entry]);
    }
}

#[test]
fn import_mark_is_signed_and_never_dates_a_snapshot_into_the_future() {
    let signer = Signer::from_seed(&[4; 32]);
    let read = |original: Option<u64>| {
        let sealed = CommitObject::sign(&CommitBody { original_time: original.map(UnixMillis), ..commit() }, &signer);
        CommitObject::verify(&sealed, &[signer.public()]).unwrap()
    };
    assert_eq!(
        protocol::codec::encode(&read(Some(7)).extensions()),
        [1, 2, 1, 7],
        "extension 2, which old readers skip"
    );
    assert_eq!((read(None).original_time, read(Some(7)).original_time), (None, Some(UnixMillis(7))));
    let taken = [None, Some(7), Some(u64::MAX)].map(|original| read(original).taken_at());
    assert_eq!(taken, [commit().at, UnixMillis(7), commit().at]);
}

/// The private half of the recovery key whose seed is sixteen sevens.
fn recovery_key() -> DecryptionKey {
    Kit::new([7; 16]).decryption_key()
}

fn hybrid_box(hybrid: &HybridKey) -> EncryptedBox {
    let to = recovery_key().public();
    encryption::encrypt_to_hybrid(&to, hybrid, b"golden info", b"golden plaintext", &mut |bytes| bytes.fill(9)).unwrap()
}

/// `protocol/reader/test_reader.py` opens the same bytes with another implementation.
#[test]
fn golden_hybrid_box() {
    let stored = golden("hybrid-box", &codec::encode(&hybrid_box(&recovery_key().hybrid_public().unwrap())));
    let sealed: EncryptedBox = codec::decode("box", &stored).unwrap();
    assert_eq!((sealed.algorithm, sealed.encapsulated.len()), (2, 1120));
    assert_eq!(**recovery_key().decrypt(&sealed, b"golden info").unwrap(), *b"golden plaintext");
    recovery_key().decrypt(&sealed, b"other info").unwrap_err();

    // The first byte belongs to ML-KEM, and the last to X25519.
    for at in [0, 1119] {
        let mut damaged = sealed.clone();
        damaged.encapsulated[at] ^= 1;
        recovery_key().decrypt(&damaged, b"golden info").unwrap_err();
    }
    let cut_short = EncryptedBox { encapsulated: sealed.encapsulated[1..].to_vec(), ..sealed };
    recovery_key().decrypt(&cut_short, b"golden info").unwrap_err();
}

#[test]
fn a_substituted_hybrid_key_opens_nothing() {
    let substitute = DecryptionKey::from_seed(&[8; 32]);
    let sealed = hybrid_box(&substitute.hybrid_public().unwrap());
    substitute.decrypt(&sealed, b"golden info").unwrap_err();
    recovery_key().decrypt(&sealed, b"golden info").unwrap_err();
}

/// The first test vector of draft-connolly-cfrg-xwing-kem. Its long values are compared by their SHA-256.
#[test]
fn hybrid_boxes_use_the_x_wing_of_the_specification() {
    use hpke::{Deserializable as _, Kem, Serializable as _, kem::XWing};

    let hex = |text: &str| data_encoding::HEXLOWER.decode(text.as_bytes()).unwrap();
    let private = <XWing as Kem>::PrivateKey::from_bytes(&hex(
        "7f9c2ba4e88f827d616045507605853ed73b8093f6efbc88eb1a6eacfa66ef26",
    ))
    .unwrap();
    let public = HybridKey(Blob(XWing::sk_to_pk(&private).to_bytes().to_vec()));
    assert_eq!(public.0.0.len(), HybridKey::LEN);
    assert_eq!(Sha256::of(&public.0.0).to_string(), "2e816deebcd76c5c80d0cd2d174478871658e8e2ff42bc9d4a6e486372e856bb");

    let randomness = hex("3cb1eea988004b93103cfb0aeefd2a686e01fa4a58e8a3639ca8a1e3f9ae57e2\
        35b8cc873c23dc62b8d260169afa2f75ab916a58d974918835d25e6a435085b2");
    let fill = &mut |bytes: &mut [u8]| bytes.copy_from_slice(&randomness[..bytes.len()]);
    let sealed = encryption::encrypt_to_hybrid(&recovery_key().public(), &public, b"", b"", fill).unwrap();
    assert_eq!(
        Sha256::of(&sealed.encapsulated).to_string(),
        "17cd532d657e44c897ca6583e548a5424fc70bf54f99515a4d2bcf99e3469f33"
    );

    let encapsulated = <XWing as Kem>::EncappedKey::from_bytes(&sealed.encapsulated).unwrap();
    let shared_secret = XWing::decap(&private, None, &encapsulated).unwrap();
    assert_eq!(shared_secret.0[..], hex("d2df0522128f09dd8e2c92b1e905c793d8f57a54c3da25861f10bf4ca613e384")[..]);
}

#[test]
fn golden_hybrid_escrow() {
    let recipient = EscrowRecipient::of(&recovery_key());
    let text = String::from_utf8(golden("hybrid-escrow-key", recipient.to_string().as_bytes())).unwrap();
    assert_eq!(text.parse(), Ok(recipient.clone()));
    assert_eq!(recipient.key.to_string().parse(), Ok(EscrowRecipient::from(recipient.key)));

    let root = Signer::from_seed(&[1; 32]);
    let domain = DomainId([2; 16]);
    let plain = Escrow {
        cluster: ClusterId([6; 32]),
        domain,
        key: recipient.key,
        binding: None,
        hybrid: None,
        set_at: Default::default(),
        more: Default::default(),
    };
    let terms = Escrow {
        set_at: UnixMillis(5),
        ..Escrow { hybrid: Some(recipient.hybrid.as_ref().unwrap().clone()), ..plain.clone() }
    };
    let signed = codec::decode("escrow", &golden("hybrid-escrow", &codec::encode(&terms.sign(&root)))).unwrap();
    let verified = Escrow::verify(&signed, &root.public(), &domain).unwrap();
    assert_eq!((verified.recipient(), verified.set_at), (recipient, UnixMillis(5)));

    // Only the root can sign the same terms without the hybrid key.
    let stripped = Signed { body: plain.sign(&root).body, ..signed };
    Escrow::verify(&stripped, &root.public(), &domain).unwrap_err();
    Escrow::verify(&plain.sign(&Signer::from_seed(&[2; 32])), &root.public(), &domain).unwrap_err();
}
