use control::{RecordSet, policy::FieldChange};
use protocol::{
    codec,
    crypto::sign::Signer,
    format::kit::KitKeys,
    ids::{ClientId, ClusterId, DomainId, RepositoryId, TokenId},
    record::{
        Admin, Chunker, Codec, Domain, Keyset, Layer, Payload, Policy, PolicyIndex, Record, RecordHead, Selector,
        Storage, Trust, Version,
    },
    replicated::ClientKeys,
};

use super::*;

pub(crate) const OURS: DomainId = DomainId([1; 16]);

pub(crate) fn root() -> Signer {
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

pub(crate) fn records() -> RecordSet {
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

fn domain_records() -> Vec<SignedRecord> {
    let set = records();
    let subjects = [Subject::Keyset, Subject::Domain(OURS), Subject::Storage(RepositoryId([3; 16]))];
    subjects.iter().map(|subject| set.winner(subject).unwrap().signed().clone()).collect()
}

#[test]
fn client_rejects_policies_signed_by_an_orchestrator() {
    let trust = actors_net::TrustAnchors::new(root().public(), 1, Vec::new());
    let cluster = ClusterId::of_root(&root().public());
    let key = admin().public();
    let node = Signer::from_seed(&[3; 32]);
    let keys = ClientKeys { tls: key, commit: key, sealing: admin().decryption_key().public() };
    let enrollment = Enrollment {
        client: ClientId([1; 16]),
        kit: KitKeys { signing: key, opening: keys.sealing },
        keys,
        certificate_number: 1,
        name: "a".into(),
        token: TokenId([1; 32]),
        domain: OURS,
        tags: Vec::new(),
        at: UnixMillis(1),
        former: None,
        more: Default::default(),
    };
    let mut layer = Layer::default();
    FieldChange::apply_all(&[FieldChange::parse("before+=wipe").unwrap()], &mut layer, None, None);
    let policy = Policy { salt: [0; 16], layer, more: Default::default() };
    let index = PolicyIndex { number: 1, policies: [(Selector::Cluster, policy.hash())].into(), ..Default::default() };
    // `followed` returns the number of hooks that the client would run, or `None` if it cannot back up.
    let sign = |by: &Signer, payload| Record::sign(by, cluster, Version::first(1), payload).signed().clone();
    let followed = |index_by: &Signer, policy: SignedRecord| {
        let mut sent = domain_records();
        sent.extend([sign(index_by, Payload::Policies(index.clone())), policy]);
        let read =
            ClientConfiguration::of_client(sent, &Default::default(), &trust, &enrollment, UnixMillis(2)).ok()?;
        read.policy_failure.is_none().then(|| read.policy.layers.resolve().values().before.len())
    };
    let actions = |index_by: &Signer, by: &Signer| followed(index_by, sign(by, Payload::Policy(policy.clone())));
    assert_eq!(
        [actions(&admin(), &admin()), actions(&node, &admin()), actions(&node, &node)],
        [Some(1), Some(0), Some(0)]
    );
    assert_eq!(actions(&admin(), &node), None);
    // Another policy in the admin's name, under the hash that the index has.
    let mut forged = sign(&admin(), Payload::Policy(Policy { salt: [1; 16], ..policy.clone() }));
    let head: RecordHead = codec::decode("head", &forged.head.body).unwrap();
    forged.head.body = codec::encode(&RecordHead { subject: Subject::Policy(policy.hash()), ..head });
    assert_eq!(followed(&admin(), forged), None);
}
