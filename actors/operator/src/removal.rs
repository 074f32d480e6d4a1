//! Removes storages and domains that nothing needs any more. No object is deleted.

use protocol::{
    failure::Failure,
    ids::DomainId,
    record::{Domain, Payload, Selector, Storage, StorageFlag, Value},
    wire::{self, ClientStatus},
};

use super::Operator;

impl Operator {
    /// Fails if a domain, a policy or a snapshot that is not forgotten still needs this storage.
    #[env::boxed]
    pub async fn check_storage_unused(&self, storage: &Storage) -> Result<(), Failure> {
        let in_use = |why: String| Err(Failure::invalid(format!("the storage {:?} is in use: {why}", storage.name)));
        if let Some(copy) = storage.copies().first() {
            return in_use(format!(
                "it has the copy {:?}. Run `nuthatch storage copy remove` first",
                copy.storage.name
            ));
        }
        for client in self.clients().await?.iter().filter(|client| client.snapshots > 0) {
            let snapshots = self.snapshots(client.enrollment.client).await?;
            let count = snapshots.iter().filter(|snapshot| snapshot.repository == storage.repository).count();
            if count > 0 {
                return in_use(snapshots_remain_message(client, count));
            }
        }
        for record in self.records(Vec::new()).await? {
            if let Payload::Domain(domain) = record.payload()
                && domain.repository == storage.repository
                && !domain.is_removed
            {
                return in_use(format!("the domain {:?} uses it. Run `nuthatch domain remove` first", domain.name));
            }
        }
        let names = [storage.name.clone(), storage.repository.to_string()];
        let (_, policies) = self.policies().await?;
        let mut values = policies.values().filter_map(|layer| layer.settings.get("storage"));
        if values.any(|setting| matches!(&setting.value, Value::One(name) if names.contains(name))) {
            return in_use("a policy names it. Unset that policy's `storage` field first".into());
        }
        Ok(())
    }

    /// Marks a storage as removed, so that orchestrators stop using it. The caller checks that it is unused.
    #[env::boxed]
    pub async fn remove_storage(&self, mut storage: Storage) -> Result<(), Failure> {
        storage.set_flag(StorageFlag::Removed, true);
        self.submit(vec![Payload::Storage(storage)]).await
    }

    /// Fails if a member, a policy or a snapshot that is not forgotten still needs this domain.
    #[env::boxed]
    pub async fn check_domain_unused(&self, domain: &Domain) -> Result<(), Failure> {
        let in_use = |why: String| Err(Failure::invalid(format!("the domain {:?} is in use: {why}", domain.name)));
        for client in self.clients().await?.iter().filter(|client| client.enrollment.domain == domain.id) {
            let count = self.snapshots(client.enrollment.client).await?.len();
            if count > 0 {
                return in_use(snapshots_remain_message(client, count));
            }
            if !client.is_permanently_revoked() {
                let name = &client.enrollment.name;
                let id = client.enrollment.client.short();
                return in_use(format!("{name:?} is a member. Run `nuthatch client revoke {id} --yes` first"));
            }
        }
        if self.policies().await?.1.contains_key(&Selector::Domain(domain.id)) {
            let id = domain.id.short();
            return in_use(format!("it has a policy. Run `nuthatch policy set domain:{id} --clear` first"));
        }
        Ok(())
    }

    /// Revokes a domain's tokens and marks it as removed. The caller checks that it is unused.
    #[env::boxed]
    pub async fn remove_domain(&self, domain: Domain) -> Result<(), Failure> {
        self.revoke_tokens_of(&domain.id).await?;
        // A machine may have joined in the meantime.
        self.check_domain_unused(&domain).await?;
        self.submit(vec![Payload::Domain(Domain { is_removed: true, ..domain })]).await
    }

    async fn revoke_tokens_of(&self, domain: &DomainId) -> Result<(), Failure> {
        let is_open =
            |token: &&wire::TokenStatus| token.domain == *domain && !token.revoked && token.redeemed < token.uses;
        for token in self.tokens().await?.iter().filter(is_open) {
            self.revoke_token(token.token, "its domain was removed").await?;
        }
        Ok(())
    }
}

fn snapshots_remain_message(client: &ClientStatus, count: usize) -> String {
    let name = &client.enrollment.name;
    let id = client.enrollment.client.short();
    format!(
        "{name:?} has {count} snapshot(s) in it. To give them up, run `nuthatch snapshot forget --client {id} --all --yes`"
    )
}
