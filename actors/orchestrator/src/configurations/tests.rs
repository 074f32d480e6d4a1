use control::RecordSet;
use protocol::{
    crypto::sign::Signer,
    ids::{ClientId, ClusterId, DomainId, RepositoryId},
    record::{Admin, Chunker, Codec, Domain, Keyset, Payload, Record, Revocation, Storage, Trust, Version},
};

use super::*;

const OURS: DomainId = DomainId([1; 16]);
const OTHER: DomainId = DomainId([2; 16]);

fn root() -> Signer {
    Signer::from_seed(&[1; 32])
}

fn admin() -> Signer {
    Signer::from_seed(&[2; 32])
}

fn add(set: &mut RecordSet, number: u64, payload: Payload) {
    let (signer, version) = match payload {
        Payload::Keyset(_) => (root(), Version::first(number)),
        _ => (admin(), Version { keyset: 1, counter: number }),
    };
    let cluster = ClusterId::of_root(&root().public());
    set.insert(Record::sign(&signer, cluster, version, payload));
}

fn domain(id: DomainId) -> Payload {
    Payload::Domain(Domain {
        id,
        name: "home".into(),
        repository: RepositoryId([3; 16]),
        trust: Trust::Trusting,
        chunker: Chunker { min: 1 << 18, average: 1 << 20, max: 4 << 20 },
        codec: Codec::Zstd(1),
        generation: 0,
        escrow: None,
        is_removed: false,
        more: Default::default(),
        index: Default::default(),
    })
}

fn records() -> RecordSet {
    let mut set = RecordSet::new(ClusterId::of_root(&root().public()), root().public());
    let admins = vec![Admin::new("ann", admin().public())];
    add(
        &mut set,
        1,
        Payload::Keyset(Keyset {
            name: "test".into(),
            admins,
            orchestrators: Vec::new(),
            founds: true,
            release_key: None,
            more: Default::default(),
        }),
    );
    let storage = Storage {
        repository: RepositoryId([3; 16]),
        name: "main".into(),
        endpoint: "https://storage.example".into(),
        region: "r".into(),
        bucket: "b".into(),
        prefix: "p".into(),
        virtual_host: false,
        ca_certificates: Vec::new(),
        flags: 0,
        capacity: None,
        public: None,
        more: Default::default(),
        credential: Default::default(),
    };
    add(&mut set, 1, Payload::Storage(storage));
    add(&mut set, 1, domain(OURS));
    set
}

#[test]
fn watcher_wakes_only_for_changes_to_its_domain() {
    let configurations = WatchedConfigurations::default();
    let mut set = records();
    let mut waits = configurations.subscribe_domain(OURS, &set);
    let first = waits.borrow_and_update().clone().unwrap();
    assert_eq!(*first.records, domain_records(&OURS, &set).unwrap());

    add(&mut set, 1, domain(OTHER));
    add(&mut set, 1, Payload::ClientRevocation(Revocation::new(ClientId([9; 16]), "")));
    configurations.update_domains(&set);
    assert!(!waits.has_changed().unwrap());

    add(&mut set, 2, domain(OURS));
    configurations.update_domains(&set);
    assert!(waits.has_changed().unwrap());
    let second = waits.borrow_and_update().clone().unwrap();
    assert_ne!(first.hash, second.hash);
    assert_eq!(second.hash, Watch::edition(&domain_records(&OURS, &set).unwrap()));
}

#[test]
fn new_watcher_sees_a_change_before_update_runs() {
    let configurations = WatchedConfigurations::default();
    let mut set = records();
    let mut early = configurations.subscribe_domain(OURS, &set);
    early.mark_unchanged();
    add(&mut set, 2, domain(OURS));
    let late = configurations.subscribe_domain(OURS, &set);
    let expected = Watch::edition(&domain_records(&OURS, &set).unwrap());
    assert_eq!(late.borrow().as_ref().unwrap().hash, expected);
    assert!(early.has_changed().unwrap());
}

#[test]
fn unknown_domain_can_be_watched_and_unwatched_domain_is_dropped() {
    let configurations = WatchedConfigurations::default();
    let mut set = records();
    let waits = configurations.subscribe_domain(OTHER, &set);
    assert!(waits.borrow().is_none());
    add(&mut set, 1, domain(OTHER));
    configurations.update_domains(&set);
    assert!(waits.borrow().is_some());
    drop(waits);
    configurations.update_domains(&set);
    assert!(configurations.domains.lock().unwrap().is_empty());
}
