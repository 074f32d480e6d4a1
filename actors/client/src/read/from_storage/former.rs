//! Finds the snapshots of former identities in a storage, with the read-only keys that a key ring has for them.

use protocol::{
    format::{commit::CommitObject, kit::FormerIdentity},
    record::Domain,
    token::Welcome,
};
use repo::{Keys, Kind, RepoError};

use super::{
    search::{Search, from_newest},
    selection::Choice,
};

impl Search<'_> {
    /// Puts the snapshots of former identities, which are given the latest first, before those in the chain.
    pub(super) async fn prepend_former(
        &mut self,
        identities: &[FormerIdentity],
        domain: &Domain,
        welcome: &Welcome,
    ) -> Result<(), RepoError> {
        for former in identities {
            // Malware can put any entry into the ring of its commit, such as one for the client itself.
            if self.found.contexts.values().any(|context| context.keys.client() == former.client) {
                continue;
            }
            let mut commits = self.selection.commits(former.client).await?;
            // Commits that have keys keep them, whichever entry names them.
            commits.retain(|name| name.lease < former.until && !self.found.contexts.contains_key(name));

            // A commit names the repository. If none can be read, `read_commits` reports each as damaged.
            let open = |commit: &[u8]| CommitObject::open(commit, &former.commit_keys);
            let newest = match from_newest(self.objects, former.client, &commits, open).await {
                Ok(commit) => Some(commit),
                Err(error) if matches!(error.kind, Kind::Corrupt | Kind::Denied) => None,
                Err(error) => return Err(error),
            };
            let repository = newest.as_ref().map_or(domain.repository, |commit| commit.repository);
            let keys = match Keys::of_former(Domain { repository, ..domain.clone() }, welcome, former) {
                Ok(keys) => keys,
                Err(error) => {
                    let client = former.client.short();
                    tracing::warn!(%error, "the former identity {client} is left out, because its keys are invalid");
                    continue;
                }
            };
            let choice = match newest {
                Some(newest) => self.selection.choose(former.client, domain.id, commits, newest.lease).await?,
                None => Choice::all(commits),
            };
            self.found.skipped.extend(&choice.skipped);
            let records = self.read(keys, &choice.read).await?;
            let chain = self.chain(records, &choice.skipped);
            self.found.chain.snapshots.splice(0..0, chain.snapshots);
            self.found.chain.undecided.splice(0..0, chain.undecided);
        }
        Ok(())
    }
}
