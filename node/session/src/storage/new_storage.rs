//! The steps that add a storage to the cluster, or update a known one.

use actors_operator::{ClientRelisting, ExpectedMarker};
use env::Env;
use node_s3::client::{ProbeResult, ProbeVerdict};
use protocol::{
    ids::RepositoryId,
    record::{Storage, StorageCredential, StorageFlag},
    replicated::SnapshotRecord,
    wire,
};

use super::{find_among, probe, storages};
use crate::{
    command,
    error::{CliError, ErrorCode},
    session::OperatorSession,
};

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
pub struct AddedStorage {
    /// As it is in the cluster's records.
    pub storage: Storage,
    /// Whether there was one of that name, which this renews.
    pub is_renewal: bool,
    /// The results of the probe.
    pub findings: Vec<ProbeResult>,
    /// After a refill, the listed snapshots that have files which a rewrite has removed.
    pub unerased: Vec<SnapshotRecord>,
    /// The snapshots that a refill has listed again.
    pub relistings: Vec<ClientRelisting>,
}

impl NewStorage {
    /// A storage in which a new repository begins.
    pub fn new(storage: Storage, credential: StorageCredential) -> Self {
        Self { storage, credential, adopt: false, start_over: false, refill: false, allow_archive: None }
    }

    /// Returns the known storage that is meant, if there is one. A renewal may name it by its id.
    fn find_existing<'a>(&self, all_storages: &'a [Storage]) -> Result<Option<&'a Storage>, CliError> {
        if !self.adopt && !self.start_over {
            return Ok(all_storages.iter().find(|storage| storage.name == self.storage.name));
        }
        match find_among(all_storages, &self.storage.name) {
            Err(error) if error.code == ErrorCode::NotFound => Ok(None),
            selected => selected.map(Some),
        }
    }

    /// Refuses a name, a location or an option that conflicts with a copy. `existing` is the storage that is updated.
    fn check_copies(&self, all_storages: &[Storage], existing: Option<&Storage>) -> Result<(), CliError> {
        let name = &self.storage.name;
        if let Some(copy) =
            all_storages.iter().flat_map(Storage::copies).find(|copy| copy.storage.has_same_address(&self.storage))
        {
            return Err(CliError::invalid(format!("the copy {:?} already uses this location", copy.storage.name))
                .hint(format!("To store backups there, run {}.", command!("nuthatch storage copy promote"))));
        }
        let uses_name = |storage: &&Storage| storage.locations().iter().any(|location| location.storage.name == *name);
        if existing.is_none()
            && let Some(storage) = all_storages.iter().find(uses_name)
        {
            return Err(CliError::invalid(format!("{name:?} is a location of the storage {:?}", storage.name)).hint(
                format!(
                    "Give the storage's name to update its primary. {} updates a copy.",
                    command!("nuthatch storage copy add --adopt")
                ),
            ));
        }

        let has_copy = existing.is_some_and(|existing| !existing.copies().is_empty());
        if self.start_over && has_copy {
            return Err(CliError::invalid(format!("the storage {name:?} has a copy")).hint(format!(
                "Use --refill to fetch its data from there. If the copy is lost too, run {}.",
                command!("nuthatch storage copy remove")
            )));
        }
        if self.refill && !has_copy {
            return Err(CliError::invalid(format!("there is no copy from which to refill {name:?}"))
                .hint(format!("{} lists the copies.", command!("nuthatch storage copy list"))));
        }
        Ok(())
    }

    /// Tries the storage, and adds it.
    pub async fn add(mut self, session: &OperatorSession) -> Result<AddedStorage, CliError> {
        let _guard = session.home.lock()?;
        let all_storages = storages(session).await?;
        let existing = self.find_existing(&all_storages)?;
        match existing {
            Some(existing) => self.inherit(existing),
            None => self.initialize(session.env()),
        }

        self.check_location_is_free(&all_storages, existing)?;
        self.check_copies(&all_storages, existing)?;
        let expect = self.expected_marker(session, existing).await?;
        let mut findings = self.probe(session.env(), existing).await?;
        check_consistency(&findings)?;

        let mut unerased = Vec::new();
        let mut relistings = Vec::new();
        if let Some(existing) = existing.filter(|_| self.refill) {
            relistings = self.prepare_refill(session, existing).await?;
            // The ledger answers, so that a refill which is repeated after an interruption warns too.
            unerased = session.operator.listed_originals(existing.repository).await?;
        }
        let storage = session.operator.add_storage(self.storage, &self.credential, expect).await?;
        // A storage can be added without a quorum, but its settings need one.
        if existing.is_none()
            && probe::schedule_reading_of_disk(session, &mut storage.primary(), &self.credential).await.is_err()
        {
            let retry = crate::command!("nuthatch storage copy set NAME --read-every 30d");
            tracing::warn!("the storage is added, but its monthly reading is not scheduled; run {retry}");
        }
        session.operator.finish_relisting(&relistings).await?;
        findings.extend(probe::role_findings(session, &storage).await);
        Ok(AddedStorage { storage, is_renewal: existing.is_some(), findings, unerased, relistings })
    }

    /// Lists the snapshots that must stand in if the new primary is empty. That happens before its marker is written.
    async fn prepare_refill(
        &self,
        session: &OperatorSession,
        existing: &Storage,
    ) -> Result<Vec<ClientRelisting>, CliError> {
        if !session.operator.is_unmarked(&self.storage, &self.credential).await? {
            return Ok(Vec::new());
        }
        // A mistyped prefix is empty too, and would take the place of a primary that has all backups.
        if !existing.has_same_address(&self.storage) && is_reachable(session, existing).await? {
            let (name, old_url, new_url) = (&existing.name, existing.url(), self.storage.url());
            let message = format!("{new_url} is empty, and the storage {name:?} is still readable at {old_url}");
            return Err(CliError::invalid(message).hint(format!(
                "Nothing was changed. Check the address. To move the storage, add the new location with {}, and promote it.",
                command!("nuthatch storage copy add")
            )));
        }
        Ok(session.operator.relist_for_copies(existing.repository, &existing.copies()).await?)
    }

    /// Takes over the identity and the settings of the storage that is updated.
    fn inherit(&mut self, existing: &Storage) {
        self.storage.name.clone_from(&existing.name);
        self.storage.repository = existing.repository;
        self.storage.capacity = existing.capacity;
        self.storage
            .set_flag(StorageFlag::Archive, self.allow_archive.unwrap_or(existing.has_flag(StorageFlag::Archive)));
    }

    /// Gives a new storage its settings, and a random id unless the caller has chosen one.
    fn initialize(&mut self, env: &Env) {
        if self.storage.repository.0 == [0; 16] {
            self.storage.repository = RepositoryId(env.rng.array());
        }
        self.storage.capacity = None;
        self.storage.set_flag(StorageFlag::Archive, self.allow_archive.unwrap_or(false));
    }

    fn check_location_is_free(&self, all_storages: &[Storage], existing: Option<&Storage>) -> Result<(), CliError> {
        for other in all_storages {
            let is_updated = existing.is_some_and(|existing| existing.repository == other.repository);
            if other.has_same_address(&self.storage) && !is_updated {
                return Err(CliError::invalid(format!("the storage {:?} already uses this location", other.name))
                    .hint("Choose another prefix. To update that storage instead, give its name and add --adopt."));
            }
        }
        Ok(())
    }

    /// The repository marker that the options allow at the location.
    async fn expected_marker(
        &self,
        session: &OperatorSession,
        existing: Option<&Storage>,
    ) -> Result<ExpectedMarker, CliError> {
        match existing {
            Some(existing) if self.start_over => {
                refuse_if_alive(session, existing).await?;
                Ok(ExpectedMarker::KnownOrNothing)
            }
            Some(_) if self.adopt && self.refill => Ok(ExpectedMarker::KnownOrNothing),
            Some(_) if self.adopt => Ok(ExpectedMarker::KnownRepository),
            Some(existing) => Err(name_taken(existing)),
            None if self.start_over => {
                Err(CliError::not_found(format!("there is no storage {:?} to start over", self.storage.name))
                    .hint(format!("{} lists the storages.", command!("nuthatch storage list"))))
            }
            None if self.adopt => Ok(ExpectedMarker::AnyRepository),
            None => Ok(ExpectedMarker::Nothing),
        }
    }

    /// Probes the location, and adapts the record to it. If the probe fails with a CA that was inherited from
    /// `existing`, it is repeated without that CA.
    async fn probe(&mut self, env: &Env, existing: Option<&Storage>) -> Result<Vec<ProbeResult>, CliError> {
        let mut has_inherited_ca = false;
        if let Some(existing) = existing {
            has_inherited_ca = self.inherit_ca(existing);
            actors_operator::refuse_foreign_repository(env, &self.storage, &self.credential).await?;
        }

        let mut findings = probe::adapt(env, &mut self.storage, &self.credential).await;
        if findings.is_err() && has_inherited_ca {
            self.storage.ca_certificates.clear();
            findings = probe::adapt(env, &mut self.storage, &self.credential).await;
        }
        findings.map_err(|error| error.hint("Check the endpoint, bucket, region and credential. Nothing was added."))
    }

    /// Keeps the CA of the same server if none is given, and returns whether it did.
    ///
    /// A renewed credential does not mean a new certificate. This machine may trust the server without the CA, while
    /// other machines do not.
    fn inherit_ca(&mut self, existing: &Storage) -> bool {
        let is_same_server = existing.endpoint == self.storage.endpoint;
        let inherits =
            is_same_server && self.storage.ca_certificates.is_empty() && !existing.ca_certificates.is_empty();
        if inherits {
            self.storage.ca_certificates.clone_from(&existing.ca_certificates);
        }
        inherits
    }
}

/// Refuses a storage that does not return an object right after it was written.
fn check_consistency(findings: &[ProbeResult]) -> Result<(), CliError> {
    match findings.iter().find(|finding| finding.check == "read_after_write" && finding.verdict == ProbeVerdict::Bad) {
        Some(broken) => {
            Err(CliError::denied(format!("{} {} Nothing was added.", broken.observation, broken.consequence)))
        }
        None => Ok(()),
    }
}

/// The error for a name that another storage has.
pub fn name_taken(storage: &Storage) -> CliError {
    CliError::exists(format!("a storage named {:?} already exists", storage.name))
        .hint("Choose another name, or add --adopt to update its credential or address.")
}

/// Whether any orchestrator can read the marker of a storage's primary.
#[env::boxed]
pub async fn is_reachable(session: &OperatorSession, storage: &Storage) -> Result<bool, CliError> {
    let roster = session.operator.roster().await?;
    let diagnostics = session.operator.call_each_node(&roster, wire::GetDiagnostics {}).await;
    let reaches = |diagnostics: &wire::NodeDiagnostics| {
        diagnostics.unreachable.iter().all(|unreachable| unreachable.storage != storage.name)
    };
    Ok(diagnostics.iter().flatten().any(reaches))
}

/// Refuses to start a storage over while any orchestrator can still read it.
async fn refuse_if_alive(session: &OperatorSession, storage: &Storage) -> Result<(), CliError> {
    if !is_reachable(session, storage).await? {
        return Ok(());
    }
    Err(CliError::invalid(format!(
        "the storage {:?} is still readable, so it does not need to start over",
        storage.name
    ))
    .hint(format!(
        "If some data is missing, {verify} on a client lists it. {} Otherwise back up again. To move the storage, add \
         the new location with {storage_copy_add}, and promote it.",
        control::damage::Rescue::of(storage),
        verify = command!("nuthatch verify"),
        storage_copy_add = command!("nuthatch storage copy add")
    )))
}
