//! Finds the snapshots of former identities in a storage, with the read-only keys that a key ring has for them.

use control::commits::chain::Chain;
use env::Env;
use protocol::{
    format::{commit::CommitObject, kit::FormerIdentity},
    names::{ObjectKey, ObjectName},
    record::Domain,
    token::Welcome,
};
use repo::{Keys, Kind, RepoError};

use super::{StorageReader, from_newest};

impl StorageReader {
    /// Puts the snapshots of former identities, which are given the latest first, before those in the chain.
    pub(super) async fn prepend_former(
        &mut self,
        env: &Env,
        identities: &[FormerIdentity],
        domain: &Domain,
        welcome: &Welcome,
    ) -> Result<(), RepoError> {
        for former in identities {
            // Malware can put any entry into the ring of its commit, such as one for the client itself.
            if self.contexts.values().any(|context| context.keys.client() == former.client) {
                continue;
            }
            let listed = self.objects.list(&format!("client/{}/snapshot", former.client)).await?;
            let names = listed.iter().filter_map(|(path, _)| path.parse::<ObjectKey>().ok()).map(|key| key.name);
            // Commits that have keys keep them, whichever entry names them.
            let is_wanted = |name: &ObjectName| name.lease < former.until && !self.contexts.contains_key(name);
            let commits: Vec<ObjectName> = names.filter(is_wanted).collect();

            // A commit names the repository. If none can be read, `read` reports each as damaged.
            let open = |commit: &[u8]| CommitObject::open(commit, &former.commit_keys);
            let repository = match from_newest(&self.objects, former.client, &commits, open).await {
                Ok(commit) => commit.repository,
                Err(error) if matches!(error.kind, Kind::Corrupt | Kind::Denied) => domain.repository,
                Err(error) => return Err(error),
            };
            let keys = match Keys::of_former(Domain { repository, ..domain.clone() }, welcome, former) {
                Ok(keys) => keys,
                Err(error) => {
                    let client = former.client.short();
                    tracing::warn!(%error, "the former identity {client} is left out, because its keys are invalid");
                    continue;
                }
            };
            let found = self.read(env, keys, &commits).await?;
            let chain = Chain::of(found, &self.dates);
            self.chain.snapshots.splice(0..0, chain.snapshots);
            self.chain.undecided.splice(0..0, chain.undecided);
        }
        Ok(())
    }
}
