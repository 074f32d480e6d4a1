//! The format of the `client` file before key rotation existed. Users keep copies of that file, so this format is
//! frozen.

use std::collections::BTreeMap;

use actors_net::Trust;
use protocol::{
    format::kit::Kit,
    ids::{PublicKey, TokenId},
    record::{Subject, Version},
    replicated::Enrollment,
    token::Welcome,
};
use serde::Deserialize;

use super::{MachineKeys, Profile, keys::Seeds};

/// Seeds, own secret and recovery kit.
type Keys = (Seeds, [u8; 32], Kit);

/// Version 2.
#[derive(Deserialize)]
pub struct Previous {
    keys: Keys,
    token: TokenId,
    root: PublicKey,
    keyset_floor: u64,
    addresses: Vec<String>,
    floors: BTreeMap<Subject, Version>,
    enrollment: Option<Enrollment>,
    welcome: Option<Welcome>,
    next: Option<Keys>,
    former: Vec<Keys>,
}

impl From<Previous> for Profile {
    fn from(previous: Previous) -> Self {
        let Previous { keys, token, root, keyset_floor, addresses, floors, enrollment, welcome, next, former } =
            previous;
        let migrate = |(seeds, secret, kit): Keys| MachineKeys::first(seeds, secret, kit, root);
        Self {
            floors,
            enrollment,
            welcome,
            next: next.map(migrate),
            former: former.into_iter().map(migrate).collect(),
            ..Self::of(migrate(keys), token, Trust::new(root, keyset_floor, addresses))
        }
    }
}

#[cfg(test)]
mod tests {
    use protocol::{codec, crypto::sign::Signer, format::kit::KeyCertificate, ids::ClientId};

    use super::*;

    #[test]
    fn version_2_profile_migrates_with_its_keys() {
        let seeds = [[1_u8; 32], [2; 32], [3; 32]];
        let secret = [4_u8; 32];
        let kit = Kit::new([5; 16]);
        let root = PublicKey([7; 32]);
        // No floors, enrollment, welcome, next or former keys.
        let bytes = codec::encode(&(seeds, secret, &kit, [6_u8; 32], root, 3_u64, vec!["one:7300"], [0_u8; 5]));
        let profile = Profile::from(codec::decode::<Previous>("client", &bytes).unwrap());
        let author = profile.present().author();
        let client = ClientId::of_key(&Signer::from_seed(&seeds[0]).public());
        assert_eq!((profile.client(), profile.trust()), (client, Trust::new(root, 3, vec!["one:7300".into()])));
        assert_eq!(
            KeyCertificate::open(&author.key_certificate).unwrap().commit,
            Signer::from_seed(&seeds[1]).public()
        );
        assert!(author.own[0].secret == secret && author.ring_key == kit.first_ring_key());
        assert!(profile.present().kit().is_some_and(|words| words.kit() == kit));
    }
}
