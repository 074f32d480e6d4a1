//! Finds the snapshots of former identities in a storage, with the read-only keys that a key ring has for them.

use protocol::{
    format::{commit::CommitObject, kit::FormerIdentity},
    record::Domain,
    token::Welcome,
};
use repo::{RepoError, RepoErrorKind, RepoKeys};

use super::{
    search::{CommitSearch, open_newest_commit},
    selection::CommitChoice,
};

impl CommitSearch<'_> {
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
            let mut commits = self.selection.list_commits(former.client).await?;
            // Commits that have keys keep them, whichever entry names them.
            commits.retain(|name| name.lease < former.until && !self.found.contexts.contains_key(name));

            // A commit names the repository. If none can be read, `read_commits` reports each as damaged.
            let open = |commit: &[u8]| CommitObject::verify(commit, &former.commit_keys);
            let newest = match open_newest_commit(self.objects, former.client, &commits, open).await {
                Ok(commit) => Some(commit),
                Err(error) if matches!(error.kind, RepoErrorKind::Corrupt | RepoErrorKind::Denied) => None,
                Err(error) => return Err(error),
            };
            let repository = newest.as_ref().map_or(domain.repository, |commit| commit.repository);
            let keys = match RepoKeys::of_former(Domain { repository, ..domain.clone() }, welcome, former) {
                Ok(keys) => keys,
                Err(error) => {
                    let client = former.client.short();
                    tracing::warn!(%error, "the former identity {client} is left out, because its keys are invalid");
                    continue;
                }
            };
            let choice = match newest {
                Some(newest) => self.selection.choose(former.client, domain.id, commits, newest.lease).await?,
                None => CommitChoice::all(commits),
            };
            self.found.skipped.extend(&choice.skipped);
            let records = self.read_commits(keys, &choice.to_read).await?;
            let chain = self.order_commits(records, &choice.skipped);
            self.found.chain.snapshots.splice(0..0, chain.snapshots);
            self.found.chain.unaccepted.splice(0..0, chain.unaccepted);
        }
        Ok(())
    }
}
