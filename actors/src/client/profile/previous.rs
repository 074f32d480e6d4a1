//! A client's file as it was before keys could change. People keep copies of it: this form is frozen.

use std::collections::BTreeMap;

use protocol::{
    decided::Enrollment,
    format::kit::Kit,
    ids::{PublicKey, TokenId},
    record::{Subject, Version},
    token::Welcome,
};
use serde::Deserialize;

use super::{MachineKeys, Profile, keys::Seeds};
use crate::client::Trust;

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
