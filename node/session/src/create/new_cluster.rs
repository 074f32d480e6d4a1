//! Creation of a cluster, shared by `cluster init`, `setup` and `demo`.

use std::path::Path;

use actors_net::TrustAnchors;
use actors_operator::AdoptionCandidate;
use node_host::passphrase::Passphrase;
use protocol::{
    failure::Failure,
    ids::PublicKey,
    record::{Keyset, Payload},
};

use crate::{error::CliError, home::OperatorHome, session::operator_env};

/// The settings of a new cluster.
pub struct NewCluster<'a> {
    /// The cluster's name.
    pub name: &'a str,
    /// The nodes that become its orchestrators.
    pub candidates: &'a [AdoptionCandidate],
    /// The name of the first admin.
    pub admin_name: &'a str,
    /// The passphrase that encrypts the root key.
    pub passphrase: &'a Passphrase,
}

impl NewCluster<'_> {
    /// Creates the keys in `home` and adopts the nodes. After an interruption, it resumes with the same keys.
    #[env::boxed]
    pub async fn create(&self, home: &Path) -> Result<(PublicKey, Keyset), CliError> {
        let real = operator_env(home).await?;
        let created = self.create_in(&real, home).await;
        real.close().await;
        created
    }

    async fn create_in(&self, real: &crate::real_env::RealEnv, path: &Path) -> Result<(PublicKey, Keyset), CliError> {
        let env = real.env();
        let home = OperatorHome::of(env);
        let _guard = home.lock()?;
        home.check_vacant()?;
        home.make_private(path)?;
        let root = home.open_or_create_root_key(self.passphrase, &*env.rng)?;
        let admin = home.create_admin_key(self.admin_name, &*env.rng)?;
        let record = actors_operator::init(env, self.name, self.candidates, &root, *admin, self.admin_name).await?;
        let Payload::Keyset(keyset) = record.payload().clone() else {
            return Err(Failure::internal("the cluster's first record is not a keyset").into());
        };
        let addresses = keyset.orchestrators.iter().map(control::network::addresses::with_public).collect();
        let trust = TrustAnchors::new(root.public(), record.version().keyset, addresses);
        home.save_cluster(self.name, &trust)?;
        Ok((root.public(), keyset))
    }
}
