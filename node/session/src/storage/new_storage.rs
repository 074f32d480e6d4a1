//! The steps that add a storage to the cluster, or update a known one.

use actors_operator::Expect;
use node_s3::client::{ProbeResult, Verdict};
use protocol::{
    ids::RepositoryId,
    record::{Storage, StorageCredential, StorageFlag},
    wire,
};

use super::{among, probe, storages};
use crate::{error::CliError, session::OperatorSession};

/// A storage that is to be added.
pub struct NewStorage {
    /// Its location. A repository id of zeros is replaced by a random one.
    pub storage: Storage,
    /// The credential for the storage.
    pub credential: StorageCredential,
    /// Whether a repository that is there already is used, or what is known of a storage renewed.
    pub adopt: bool,
    /// Whether a storage that is known begins again with nothing.
    pub start_over: bool,
    /// Whether a known storage that is adopted may be empty, because its copies will fill it again.
    pub refill: bool,
    /// Whether objects are archived on purpose. None keeps the setting of a known storage.
    pub allow_archive: Option<bool>,
}

/// A storage that was added.
pub struct Added {
    /// As it is in the cluster's records.
    pub storage: Storage,
    /// Whether there was one of that name, which this renews.
    pub is_known: bool,
    /// The results of the probe.
    pub findings: Vec<ProbeResult>,
}

impl NewStorage {
    /// A storage in which a new repository begins.
    pub fn new(storage: Storage, credential: StorageCredential) -> Self {
        Self { storage, credential, adopt: false, start_over: false, refill: false, allow_archive: None }
    }

    /// Returns the known storage that is meant, if there is one. A renewal may name it by its id.
    fn existing<'a>(&self, known: &'a [Storage]) -> Result<Option<&'a Storage>, CliError> {
        if !self.adopt && !self.start_over {
            return Ok(known.iter().find(|known| known.name == self.storage.name));
        }
        match among(known, &self.storage.name) {
            Err(error) if error.code == "not_found" => Ok(None),
            found => found.map(Some),
        }
    }

    /// Refuses a name, a location or an option that conflicts with a copy. `same` is the storage that is updated.
    fn check_copies(&self, known: &[Storage], same: Option<&Storage>) -> Result<(), CliError> {
        let name = &self.storage.name;
        if let Some(copy) = known.iter().flat_map(Storage::copies).find(|copy| copy.storage.is_at(&self.storage)) {
            return Err(CliError::invalid(format!("the copy {:?} already uses this location", copy.storage.name))
                .hint("To store backups there, run `nuthatch storage copy promote`."));
        }
        let has_name = |storage: &&Storage| storage.locations().iter().any(|it| it.storage.name == *name);
        if let Some(storage) = known.iter().find(has_name).filter(|_| same.is_none()) {
            return Err(CliError::invalid(format!("{name:?} is a location of the storage {:?}", storage.name)).hint(
                "Give the storage's name to update its primary. `nuthatch storage copy add --adopt` updates a copy.",
            ));
        }
        match same.is_some_and(|same| !same.copies().is_empty()) {
            true if self.start_over => Err(CliError::invalid(format!("the storage {name:?} has a copy")).hint(
                "Use --refill to fetch its data from there. If the copy is lost too, run `nuthatch storage copy remove`.",
            )),
            false if self.refill => Err(CliError::invalid(format!("there is no copy from which to refill {name:?}"))
                .hint("`nuthatch storage copy list` lists the copies.")),
            _ => Ok(()),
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
        let location = |storage: &Storage| (storage.endpoint.clone(), storage.bucket.clone(), storage.prefix.clone());
        let here = known.iter().find(|known| {
            location(known) == location(&self.storage) && same.is_none_or(|same| same.repository != known.repository)
        });
        if let Some(other) = here {
            return Err(CliError::invalid(format!("the storage {:?} already uses this location", other.name))
                .hint("Choose another prefix. To update that storage instead, give its name and add --adopt."));
        }
        self.check_copies(&known, same)?;
        let chosen = Some(self.storage.repository).filter(|id| id.0 != [0; 16]);
        self.storage.repository =
            same.map(|same| same.repository).or(chosen).unwrap_or_else(|| RepositoryId(env.rng.array()));
        self.storage.set_capacity(same.and_then(Storage::capacity));
        let was_archive = same.is_some_and(|same| same.has(StorageFlag::Archive));
        self.storage.set(StorageFlag::Archive, self.allow_archive.unwrap_or(was_archive));
        let expect = match (same, self.adopt, self.start_over) {
            (Some(same), _, true) => {
                refuse_if_alive(session, same).await?;
                Expect::ItselfOrNothing
            }
            (Some(_), true, _) if self.refill => Expect::ItselfOrNothing,
            (Some(_), true, _) => Expect::Itself,
            (Some(same), ..) => return Err(name_taken(same)),
            (None, _, true) => {
                return Err(CliError::not_found(format!("there is no storage {:?} to start over", self.storage.name))
                    .hint("`nuthatch storage list` lists the storages."));
            }
            (None, true, _) => Expect::Another,
            (None, ..) => Expect::Nothing,
        };
        // Who renews a credential does not mean that the server has another certificate: this machine may trust it by
        // itself, and others not.
        let kept = same.filter(|same| same.endpoint == self.storage.endpoint).map(|same| &same.ca_certificates);
        let kept = kept.filter(|kept| !kept.is_empty() && self.storage.ca_certificates.is_empty());
        if let Some(kept) = kept {
            self.storage.ca_certificates.clone_from(kept);
        }
        if same.is_some() {
            actors_operator::refuse_foreign(env, &self.storage, &self.credential).await?;
        }
        let mut findings = probe::adapt(env, &mut self.storage, &self.credential).await;
        if findings.is_err() && kept.is_some() {
            self.storage.ca_certificates.clear();
            findings = probe::adapt(env, &mut self.storage, &self.credential).await;
        }
        let findings = findings
            .map_err(|error| error.hint("Check the endpoint, bucket, region and credential. Nothing was added."))?;
        if let Some(broken) = findings.iter().find(|one| one.check == "read_after_write" && one.verdict == Verdict::Bad)
        {
            return Err(CliError::new("denied", format!("{} {} Nothing was added.", broken.found, broken.follows)));
        }
        let is_known = same.is_some();
        let storage = session.operator.add_storage(self.storage, &self.credential, expect).await?;
        Ok(Added { storage, is_known, findings })
    }
}

/// The error for a name that another storage has.
pub fn name_taken(storage: &Storage) -> CliError {
    CliError::invalid(format!("a storage named {:?} already exists", storage.name))
        .hint("Choose another name, or add --adopt to update its credential or address.")
}

/// Whether any orchestrator can read the marker of a storage's primary.
pub async fn is_reachable(session: &OperatorSession, storage: &Storage) -> Result<bool, CliError> {
    let roster = session.operator.roster().await?;
    let seen = session.operator.ask_each(&roster, wire::GetDiagnostics {}).await;
    let reaches = |seen: &wire::NodeDiagnostics| seen.unreachable.iter().all(|one| one.storage != storage.name);
    Ok(seen.iter().flatten().any(reaches))
}

/// Nothing starts over that an orchestrator can still read.
async fn refuse_if_alive(session: &OperatorSession, storage: &Storage) -> Result<(), CliError> {
    if !is_reachable(session, storage).await? {
        return Ok(());
    }
    Err(CliError::invalid(format!(
        "the storage {:?} is still readable, so it does not need to start over",
        storage.name
    ))
    .hint(format!(
        "If some data is missing, `nuthatch verify` on a client lists it. {} Otherwise back up again. To move the \
         storage, add the new location with `nuthatch storage copy add`, and promote it.",
        control::damage::Rescue::of(storage)
    )))
}
