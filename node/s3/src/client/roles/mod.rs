//! Storage credentials that come from a role, and are renewed before they expire.
//!
//! Invariant: only a file on this machine turns a provider on, and says for which bucket. A storage's record can ask for
//! a role, but cannot choose the provider, its address or its command.
//!
//! `settings` is a section of that file, `provider` asks for one credential, and `renewal` keeps a valid one at hand.

mod provider;
mod renewal;
mod settings;
#[cfg(test)]
mod tests;

use std::{
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use ::env::store::StoreError;
use protocol::record::Storage;

pub(crate) use self::renewal::{BucketRole, RoleCredential};
pub use self::settings::BucketRoleSettings;
use super::location::invalid;

/// The roles belong to the process, so that all its stores share one credential and one renewal for each.
static ROLES: OnceLock<ConfiguredRoles> = OnceLock::new();

struct ConfiguredRoles {
    /// The file that they were read from, for messages.
    file: PathBuf,
    roles: Vec<Arc<BucketRole>>,
}

/// Gives this process the roles that were read from `file`. Only the first call counts, and it asks no provider.
pub fn configure_roles(file: &Path, settings: Vec<BucketRoleSettings>) {
    ROLES.get_or_init(|| ConfiguredRoles {
        file: file.to_owned(),
        roles: settings.into_iter().map(BucketRole::new).collect(),
    });
}

/// The first role that may be used for a location. Its renewal runs from now on.
pub(crate) fn role_for(storage: &Storage) -> Result<Arc<BucketRole>, StoreError> {
    let url = storage.url();
    let Some(configured) = ROLES.get() else {
        return invalid(format!("{url} is used with a role, and no key is stored for it: give --role-config FILE"));
    };
    let Some(role) = configured.roles.iter().find(|role| role.settings.covers(storage)) else {
        return invalid(format!("{} has no [[bucket_role]] for {url}", configured.file.display()));
    };
    role.start();
    Ok(role.clone())
}
