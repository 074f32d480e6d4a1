//! Creates a domain on a storage.

use protocol::{
    crypto::aead::Cipher,
    record::{Codec, Domain, Trust},
};

use super::{find_among, storages};
use crate::{error::CliError, lookup::domain::domains, session::OperatorSession};

impl OperatorSession {
    /// Makes a domain on a storage.
    #[env::boxed]
    pub async fn create_domain(
        &self,
        name: &str,
        storage: &str,
        trust: Trust,
        cipher: Cipher,
        codec: Codec,
    ) -> Result<Domain, CliError> {
        let _guard = self.home.lock()?;
        let all_storages = storages(self).await?;
        let storage = find_among(&all_storages, storage)?;
        if domains(self).await?.iter().any(|domain| domain.name == name) {
            return Err(CliError::exists(format!("the domain {name:?} already exists: choose another name")));
        }
        let secrets = self.operator.make_secrets(cipher);
        Ok(self.operator.add_domain(name, storage, trust, codec, &secrets).await?)
    }
}
