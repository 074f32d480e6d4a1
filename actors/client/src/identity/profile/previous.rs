//! The format of the `client` file before key rotation existed. Users keep copies of that file, so this format is
//! frozen.

use std::collections::BTreeMap;

use actors_net::TrustAnchors;
use protocol::{
    format::kit::Kit,
    ids::{PublicKey, TokenId},
    record::{Subject, Version},
    replicated::Enrollment,
    token::Welcome,
};
use serde::Deserialize;

use super::{ClientProfile, MachineKeys, keys::ClientSeeds};

/// Seeds, own secret and recovery kit.
type KeysV2 = (ClientSeeds, [u8; 32], Kit);

/// Version 2.
#[derive(Deserialize)]
pub struct ProfileV2 {
    keys: KeysV2,
    token: TokenId,
    root: PublicKey,
    keyset_floor: u64,
    addresses: Vec<String>,
    floors: BTreeMap<Subject, Version>,
    enrollment: Option<Enrollment>,
    welcome: Option<Welcome>,
    next: Option<KeysV2>,
    former: Vec<KeysV2>,
}

impl From<ProfileV2> for ClientProfile {
    fn from(previous: ProfileV2) -> Self {
        let ProfileV2 { keys, token, root, keyset_floor, addresses, floors, enrollment, welcome, next, former } =
            previous;
        let migrate = |(seeds, secret, kit): KeysV2| MachineKeys::from_first_secrets(seeds, secret, kit, root);
        Self {
            version_floors: floors,
            enrollment,
            welcome,
            pending_keys: next.map(migrate),
            former_keys: former.into_iter().map(migrate).collect(),
            ..Self::with_keys(migrate(keys), token, TrustAnchors::new(root, keyset_floor, addresses))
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
        let profile = ClientProfile::from(codec::decode::<ProfileV2>("client", &bytes).unwrap());
        let author = profile.current_keys().author();
        let client = ClientId::of_key(&Signer::from_seed(&seeds[0]).public());
        assert_eq!((profile.client(), profile.trust()), (client, TrustAnchors::new(root, 3, vec!["one:7300".into()])));
        assert_eq!(
            KeyCertificate::verify(&author.key_certificate).unwrap().commit,
            Signer::from_seed(&seeds[1]).public()
        );
        assert!(author.own_secrets[0].secret == secret && author.ring_key == kit.first_ring_key());
        assert!(profile.current_keys().kit_words().is_some_and(|words| words.kit() == kit));
    }
}
