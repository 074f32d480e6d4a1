use actors_client::ClientProfile;
use actors_net::TrustAnchors;
use protocol::{
    failure::Code,
    ids::{DomainId, PublicKey, TokenId},
    record::{Subject, Version},
};
use testkit::{CountingRng, MemoryDisk};

fn trust(keyset_floor: u64, address: &str) -> TrustAnchors {
    TrustAnchors::new(PublicKey([1; 32]), keyset_floor, vec![address.into()])
}

fn profile() -> ClientProfile {
    ClientProfile::create(&CountingRng::default(), TokenId([2; 32]), &trust(3, "one"))
}

#[test]
fn saved_profile_round_trips() {
    let disk = MemoryDisk::default();
    assert!(ClientProfile::load(&disk).unwrap().is_none());
    let made = profile();
    made.save(&disk).unwrap();
    let read = ClientProfile::load(&disk).unwrap().unwrap();
    assert_eq!((read.public_keys(), read.client(), read.token()), (made.public_keys(), made.client(), made.token()));
    assert_eq!(read.trust().addresses, ["one"]);
    let unfinished = ClientProfile::load_enrolled(&disk).err().unwrap();
    assert!(unfinished.message.contains("nuthatch enroll"), "{unfinished}");
}

#[test]
fn older_record_versions_are_rejected() {
    let mut profile = profile();
    let one = Subject::Domain(DomainId([1; 16]));
    let two = Subject::Domain(DomainId([2; 16]));
    let at = |keyset, counter| Version { keyset, counter };
    assert!(profile.raise_floors(&[(one, at(1, 5)), (two, at(1, 1))]).unwrap());
    assert!(!profile.raise_floors(&[(one, at(1, 5)), (two, at(1, 1))]).unwrap());
    let refused = profile.raise_floors(&[(two, at(1, 9)), (one, at(1, 4))]).unwrap_err();
    assert_eq!(refused.code, Code::Denied);
    // A refused update raises no floor.
    profile.check_floors(&[(two, at(1, 1)), (one, at(1, 5))]).unwrap();
    assert!(profile.check_floors(&[(one, at(1, 4))]).is_err());
    // Any version under a newer keyset outranks all versions under an older one.
    assert!(profile.raise_floors(&[(one, at(2, 0))]).unwrap());
    profile.raise_floors(&[(one, at(1, u64::MAX))]).unwrap_err();
}

#[test]
fn the_keyset_floor_never_falls() {
    let mut profile = profile();
    assert!(profile.update_trust(trust(7, "two")));
    assert!(!profile.update_trust(trust(7, "two")));
    profile.update_trust(trust(2, "two"));
    assert_eq!((profile.trust().keyset_floor, profile.trust().addresses), (7, vec!["two".to_owned()]));
}
