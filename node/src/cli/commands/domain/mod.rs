//! Domains: made, listed, and over the years.

mod explain;
mod rotate;

use protocol::{
    crypto::aead::Cipher,
    ids::RepositoryId,
    record::{Codec, Domain, Payload, Record, Trust},
    token::Welcome,
    wire::ClientStatus,
};
use serde_json::json;

pub use self::{
    explain::explain,
    rotate::{deliver, rotate},
};
use super::{
    args::{DomainCreate, DomainRemove, HomeArgs},
    choose,
    session::OperatorSession,
    storage::{self, storages},
};
use crate::{
    error::CliError,
    terminal::{human, output::Output, text},
};

impl OperatorSession {
    /// Makes a domain on a storage.
    pub async fn create_domain(
        &self,
        name: &str,
        storage: &str,
        trust: Trust,
        cipher: Cipher,
    ) -> Result<Domain, CliError> {
        let _guard = self.home.lock()?;
        let known = storages(self).await?;
        let storage = storage::among(&known, storage)?;
        if domains(self).await?.iter().any(|domain| domain.name == name) {
            return Err(CliError::invalid(format!("there is a domain {name:?} already: choose another name")));
        }
        Ok(self.operator.add_domain(name, storage, trust, &self.operator.make_secrets(cipher)).await?)
    }

    /// The domain of this name or id.
    pub async fn domain(&self, name: &str) -> Result<Domain, CliError> {
        among(&domains(self).await?, name).cloned()
    }

    /// Its members, but for those that were revoked for good.
    pub async fn members(&self, domain: &Domain) -> Result<Vec<ClientStatus>, CliError> {
        let all = self.operator.clients().await?.into_iter();
        Ok(all.filter(|client| client.enrollment.domain == domain.id && !client.is_ended()).collect())
    }

    /// Its secrets. Those that an earlier program has left in this directory go to the other admins first.
    pub async fn secrets(&self, domain: &Domain) -> Result<Welcome, CliError> {
        if let Some(secrets) = self.operator.secrets(domain).await? {
            return Ok(secrets);
        }
        let secrets = self.home.domain(&domain.name)?.ok_or_else(|| {
            CliError::not_found(format!("the secrets of the domain {:?} are with no admin but the one who made it", domain.name))
                .hint("Run this there once, or with a copy of that directory. If there is none any more, make another domain for new machines: the members of this one go on.")
        })?;
        self.operator.share_secrets(domain.id, &secrets).await?;
        Ok(secrets)
    }
}

/// The domains of the cluster.
pub async fn domains(session: &OperatorSession) -> Result<Vec<Domain>, CliError> {
    let records = session.operator.records(Vec::new()).await?;
    let domain = |record: &Record| match record.payload() {
        Payload::Domain(domain) if !domain.is_removed() => Some(domain.clone()),
        _ => None,
    };
    Ok(records.iter().filter_map(domain).collect())
}

/// Returns the one domain that a person means by a name or an id.
pub fn among<'a>(domains: &'a [Domain], wanted: &str) -> Result<&'a Domain, CliError> {
    choose::choose(domains, wanted, "domain", "nuthatch domain list", |it| &it.name, |it| it.id.to_string())
}

/// Returns a warning for each name that several domains have.
pub fn shared_names(domains: &[Domain]) -> Vec<String> {
    let named = domains.iter().map(|domain| (domain.name.as_str(), domain.id.to_string()));
    choose::shared_names("domain", named, "Commands need the id in place of that name.")
}

/// `domain create`.
pub async fn create(args: DomainCreate, output: Output) -> Result<(), CliError> {
    let trust = if args.strangers { Trust::Strangers } else { Trust::Trusting };
    let (domain, storage) = OperatorSession::with(&args.home, async |session| {
        let names = async { Ok(storages(session).await?.into_iter().map(|storage| storage.name).collect()) };
        let storage = choose::named_or_only(args.storage.as_deref(), names, "storage", "storage add").await?;
        Ok((session.create_domain(&args.name, &storage, trust, args.cipher.into()).await?, storage))
    })
    .await?;
    let object = json!({
        "name": domain.name,
        "domain": domain.id.to_string(),
        "storage": storage,
        "trust": trust_name(trust),
    });
    output.result(object, || {
        format!(
            "Made the domain {:?}. Its secrets are sealed to the admins and the root key.\nNext: nuthatch token create --domain {}",
            domain.name,
            text::word(&domain.name)
        )
    });
    Ok(())
}

/// `domain remove`.
pub async fn remove(args: DomainRemove, output: Output) -> Result<(), CliError> {
    OperatorSession::with(&args.named.home, async |session| {
        let domain = session.domain(&args.named.name).await?;
        session.operator.check_domain_unused(&domain).await?;
        let name = domain.name.clone();
        let object = json!({ "acted": true, "name": name, "domain": domain.id.to_string() });
        let would = [format!("remove the domain {name:?}, and revoke its unused tokens")];
        if choose::decided(output, args.yes, &would, object.clone()) {
            session.operator.remove_domain(domain).await?;
            output.result(object, || format!("Removed the domain {name:?}. `nuthatch storage prune` frees its data."));
        }
        Ok(())
    })
    .await
}

/// `domain list`.
pub async fn list(home: &HomeArgs, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&home.path()?).await?;
    let found = async { Ok((domains(&session).await?, storages(&session).await?)) }.await;
    let (domains, storages) = session.close(found).await?;
    let storage = |repository: &RepositoryId| {
        storages
            .iter()
            .find(|storage| storage.repository == *repository)
            .map_or_else(|| repository.short(), |storage| storage.name.clone())
    };
    let object = |domain: &Domain| {
        json!({
            "name": domain.name,
            "domain": domain.id.to_string(),
            "storage": storage(&domain.repository),
            "trust": trust_name(domain.trust),
            "chunk_bytes_min": domain.chunker.min,
            "chunk_bytes_average": domain.chunker.average,
            "chunk_bytes_max": domain.chunker.max,
            "codec": codec_name(domain.codec),
            "generation": domain.generation,
        })
    };
    output.result(json!({ "domains": domains.iter().map(object).collect::<Vec<_>>() }), || {
        if domains.is_empty() {
            return "No domain yet: nuthatch domain create".into();
        }
        let mut rows = vec![["NAME", "STORAGE", "MEMBERS", "CHUNKS", "CODEC", "DOMAIN"].map(String::from).to_vec()];
        rows.extend(domains.iter().map(|domain| {
            vec![
                text::safe(&domain.name).into_owned(),
                text::safe(&storage(&domain.repository)).into_owned(),
                trust_name(domain.trust).into(),
                format!("{} KiB", domain.chunker.average >> 10),
                codec_name(domain.codec),
                domain.id.short(),
            ]
        }));
        human::columns(&rows, &[])
    });
    shared_names(&domains).iter().for_each(|warning| output.note(warning));
    Ok(())
}

fn trust_name(trust: Trust) -> &'static str {
    match trust {
        Trust::Trusting => "trusting",
        Trust::Strangers => "strangers",
    }
}

fn codec_name(codec: Codec) -> String {
    match codec {
        Codec::Raw => "raw".into(),
        Codec::Zstd(level) => format!("zstd-{level}"),
    }
}
