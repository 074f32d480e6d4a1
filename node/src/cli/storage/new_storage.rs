//! Adding storages.

use actors::operator::{self, Expect};
use protocol::{
    ids::RepositoryId,
    record::{Storage, StorageCredential, StorageFlag},
    wire,
};
use serde_json::json;

use super::{
    super::{args::StorageAdd, choose, session::OperatorSession},
    among,
    location::{self, Keys},
    probe::{self as check, dangers},
    storages,
};
use crate::{
    error::CliError,
    s3::{Finding, PLAIN_HTTP_RISK, Verdict},
    terminal::{output::Output, text::word},
};

/// A storage that is to be added.
pub struct NewStorage {
    /// Its location. A repository id of zeros is replaced by a random one.
    pub storage: Storage,
    /// What opens it.
    pub credential: StorageCredential,
    /// Whether a repository that is there already is used, or what is known of a storage renewed.
    pub adopt: bool,
    /// Whether a storage that is known begins again with nothing.
    pub start_over: bool,
    /// Whether objects are archived on purpose. None keeps the setting of a known storage.
    pub allow_archive: Option<bool>,
}

/// A storage that was added.
pub struct Added {
    /// As it is in the cluster's records.
    pub storage: Storage,
    /// Whether there was one of that name, which this renews.
    pub is_known: bool,
    /// What was found out about it.
    pub findings: Vec<Finding>,
}

impl NewStorage {
    /// A storage in which a new repository begins.
    pub fn new(storage: Storage, credential: StorageCredential) -> Self {
        Self { storage, credential, adopt: false, start_over: false, allow_archive: None }
    }

    /// Returns the known storage that is meant, if there is one. A renewal may name it by its id.
    fn existing<'a>(&self, known: &'a [Storage]) -> Result<Option<&'a Storage>, CliError> {
        if !self.adopt && !self.start_over {
            return Ok(known.iter().find(|known| known.name == self.storage.name));
        }
        match among(known, &self.storage.name) {
            Err(trouble) if trouble.code == "not_found" => Ok(None),
            found => found.map(Some),
        }
    }

    /// Tries the storage, and adds it.
    pub async fn add(mut self, session: &OperatorSession) -> Result<Added, CliError> {
        let _guard = session.home.lock()?;
        let known = storages(session).await?;
        let env = session.env();
        let same = self.existing(&known)?;
        if let Some(same) = same {
            self.storage.name.clone_from(&same.name);
        }
        let place = |storage: &Storage| (storage.endpoint.clone(), storage.bucket.clone(), storage.prefix.clone());
        let here = known.iter().find(|known| {
            place(known) == place(&self.storage) && same.is_none_or(|same| same.repository != known.repository)
        });
        if let Some(other) = here {
            return Err(CliError::invalid(format!("this is the place of the storage {:?}", other.name))
                .hint("Choose another prefix; or give that name, with --adopt, to renew what is known of it."));
        }
        let chosen = Some(self.storage.repository).filter(|id| id.0 != [0; 16]);
        self.storage.repository =
            same.map(|same| same.repository).or(chosen).unwrap_or_else(|| RepositoryId(env.rng.array()));
        let was_archive = same.is_some_and(|same| same.has(StorageFlag::Archive));
        self.storage.set(StorageFlag::Archive, self.allow_archive.unwrap_or(was_archive));
        let expect = match (same, self.adopt, self.start_over) {
            (Some(same), _, true) => {
                refuse_if_alive(session, same).await?;
                Expect::ItselfOrNothing
            }
            (Some(_), true, _) => Expect::Itself,
            (Some(same), ..) => return Err(name_taken(same)),
            (None, _, true) => {
                return Err(CliError::not_found(format!(
                    "there is no storage {:?} that could start over",
                    self.storage.name
                ))
                .hint("See what there is: nuthatch storage list"));
            }
            (None, true, _) => Expect::Another,
            (None, ..) => Expect::Nothing,
        };
        // Who renews a credential does not mean that the server has another certificate: this machine may trust it by
        // itself, and others not.
        let kept = same.filter(|same| same.endpoint == self.storage.endpoint).map(|same| &same.authorities);
        let kept = kept.filter(|kept| !kept.is_empty() && self.storage.authorities.is_empty());
        if let Some(kept) = kept {
            self.storage.authorities.clone_from(kept);
        }
        if same.is_some() {
            operator::refuse_foreign(env, &self.storage, &self.credential).await?;
        }
        let mut findings = check::adapt(env, &mut self.storage, &self.credential).await;
        if findings.is_err() && kept.is_some() {
            self.storage.authorities.clear();
            findings = check::adapt(env, &mut self.storage, &self.credential).await;
        }
        let findings = findings
            .map_err(|trouble| trouble.hint("Check endpoint, bucket, region and credential. Nothing was added."))?;
        if let Some(broken) = findings.iter().find(|one| one.check == "read_after_write" && one.verdict == Verdict::Bad)
        {
            return Err(CliError::new("denied", format!("{} {} Nothing was added.", broken.found, broken.follows)));
        }
        let is_known = same.is_some();
        let storage = session.operator.add_storage(self.storage, &self.credential, expect).await?;
        Ok(Added { storage, is_known, findings })
    }
}

fn name_taken(storage: &Storage) -> CliError {
    CliError::invalid(format!("there is a storage {:?} already", storage.name))
        .hint("Choose another name; or say --adopt to renew its credential or its address.")
}

/// Nothing starts over that an orchestrator can still read.
async fn refuse_if_alive(session: &OperatorSession, storage: &Storage) -> Result<(), CliError> {
    let roster = session.operator.roster().await?;
    let seen = session.operator.ask_each(&roster, wire::Examine {}).await;
    let reaches = |seen: &wire::Examination| seen.unreachable.iter().all(|one| one.storage != storage.name);
    if !seen.iter().flatten().any(reaches) {
        return Ok(());
    }
    Err(CliError::invalid(format!("the storage {:?} is there, and need not start over", storage.name))
        .hint("If something of it is lost, back up again: `nuthatch verify` on a client says what is missing. To have it somewhere else, copy all of its objects there, and give the new place with --adopt."))
}

/// `storage add`.
pub async fn add(args: StorageAdd, output: Output) -> Result<(), CliError> {
    let mut storage = location::read_storage(&args.place.endpoint, &args.place.options, &args.name)?;
    let keys = Keys::read(&args.place.options, &args.provision)?;
    let would = [
        format!("make the storage {:?} begin with nothing, at {}/{}", storage.name, storage.bucket, storage.prefix),
        "have each client store everything again with its next backup".into(),
        "leave what was backed up before to what is left of the old disk: it cannot be restored from here".into(),
    ];
    if args.start_over && !choose::decided(output, args.yes, &would, json!({ "name": storage.name })) {
        return Ok(());
    }
    let added = OperatorSession::with(&args.home, async |session| {
        // No bucket or key is created for a storage that cannot be added.
        let may_exist = args.adopt || args.start_over;
        if let Some(same) = storages(session).await?.iter().find(|known| known.name == args.name && !may_exist) {
            return Err(name_taken(same));
        }
        let credential = keys.prepare(&mut storage, &args.place.options, output).await?;
        let (adopt, start_over, allow_archive) = (args.adopt, args.start_over, args.allow_archive);
        NewStorage { storage, credential, adopt, start_over, allow_archive }.add(session).await
    });
    let Added { storage, is_known, findings } = added.await?;
    let object = json!({
        "name": storage.name,
        "repository": storage.repository.to_string(),
        "warnings": dangers(&findings).collect::<Vec<_>>(),
        "checks": check::json(&findings),
    });
    output.result(object, || {
        if args.start_over {
            return format!(
                "The storage {:?} starts over, with nothing in it.\nEach client stores everything again with its next \
                 backup. What was backed up before cannot be restored any more.",
                storage.name
            );
        }
        if is_known {
            return format!(
                "Renewed what is known of the storage {:?}: repository {}.\nClients follow by themselves. A credential \
                 that this one replaces can be disabled now.",
                storage.name, storage.repository
            );
        }
        format!(
            "Added the storage {:?}: repository {}.\nNext: nuthatch domain create NAME --storage {}",
            storage.name,
            storage.repository,
            word(&storage.name)
        )
    });
    for danger in dangers(&findings) {
        output.note(&format!("Note: {danger}"));
    }
    if storage.has(StorageFlag::PlainHttp) {
        output.note(&format!("Note: {PLAIN_HTTP_RISK} Clients need nuthatch 0.2.0 or later."));
    }
    Ok(())
}
