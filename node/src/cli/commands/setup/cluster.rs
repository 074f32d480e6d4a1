//! The cluster's side of a setup: keys, storage, domain, policy, pruning and the first token.

use std::{path::Path, time::Duration};

use actors_operator::AdoptionCandidate;
use control::policy::Policies;
use env::Clock as _;
use node_admin::{
    missing::{self, MissingSafeguard},
    policy::amendment::{self, PendingAmendment},
};
use node_host::{DataDir, SystemClock, host_name};
use node_s3::{
    client::{BucketAddress, PLAIN_HTTP_RISK, S3Storages},
    server::AccessFiles,
};
use node_session::{
    command,
    create::{new_cluster::NewCluster, tokens::TokenSettings},
    error::CliError,
    keys::root,
    lookup::domain::domains,
    options::compression::Compression,
    session::OperatorSession,
    storage::{
        NewStorage,
        args::CredentialArgs,
        location::{CreatedKey, StorageKeys},
        probe::risk_warnings,
        read_ca_certificates, read_credential,
        recovery::{BUILT_IN_BUCKET, BUILT_IN_PREFIX},
        storages,
    },
    terminal::output::CommandOutput,
};
use protocol::{
    crypto::adoption::AdoptionCode,
    failure::Code,
    record::{Layer, Selector, Storage, StorageCredential, StorageFlag, Trust},
    replicated::{PruneAction, PruneOptions},
};

use super::{
    SetupArgs,
    answers::{SetupAnswers, has_cluster},
    recovery_key,
    state::{SetupStage, SetupState},
    storage::{PLAIN_BUCKET_RISK, PROVISION_OFFER, STORAGE_NAME, bucket_location},
    this_machine,
};

const TOKEN_LIFETIME: Duration = Duration::from_secs(7 * 24 * 3600);
/// The time that a service may take to start, and the delay between two checks.
pub const START_TIMEOUT: Duration = Duration::from_secs(60);
pub const START_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The result of a setup.
pub struct SetupOutcome {
    /// The cluster's name.
    pub name: String,
    /// The storage's directory or address.
    pub location: String,
    /// The names of the storage's copies.
    pub copies: Vec<String>,
    /// The safeguards that the cluster lacks.
    pub missing_safeguards: Vec<MissingSafeguard>,
    /// Whether weekly pruning is on.
    pub has_pruning: bool,
    /// The first token, unless an earlier run has shown it.
    pub token: Option<FirstToken>,
}

/// A token, and its terms.
pub struct FirstToken {
    pub text: String,
    pub uses: u32,
    pub expires_ms: u64,
}

/// The code that the server's orchestrator generates when it first starts.
pub async fn adoption_code(state: &SetupState) -> Result<AdoptionCode, CliError> {
    let open = || DataDir::open(state.data_dir.is_dir().then_some(&state.data_dir)?).ok();
    wait_for_role(state, "orchestrator", || actors_orchestrator::adoption_code(&open()?)).await
}

/// Creates whatever the cluster lacks. The domain, the policy and the first token are made only until the setup has
/// finished once, so that a later run keeps an admin's changes.
pub async fn configure(
    args: &SetupArgs,
    home: &Path,
    state: &mut SetupState,
    answers: SetupAnswers,
    output: CommandOutput,
) -> Result<SetupOutcome, CliError> {
    if let Some(passphrase) = &answers.passphrase
        && !has_cluster(home)?
    {
        let code = adoption_code(state).await?;
        let candidates =
            [AdoptionCandidate { name: host_name(), address: state.host_port(state.port), public_address: None, code }];
        NewCluster {
            name: &state.choices.name,
            candidates: &candidates,
            admin_name: &root::default_admin_name(),
            passphrase,
        }
        .create(home)
        .await?;
    }
    OperatorSession::with(&args.home, async |session| {
        if state.stage == SetupStage::Begun && storages(session).await?.is_empty() {
            output.status("Testing the storage.");
            add_storage(session, args, state, answers.bucket, output).await?;
        } else if let Some((wanted, _)) = &answers.bucket {
            output.note(&format!(
                "Note: the cluster has a storage already, so {} is not added.",
                bucket_location(wanted)
            ));
        }
        let storage = own_storage(state, storages(session).await?)?;
        let name = session.operator.keyset().await?.1.name;
        let is_unfinished = state.stage < SetupStage::Done;
        if let Some(wanted) = args.compression {
            require_same_compression(session, &name, wanted, is_unfinished).await?;
        }
        if is_unfinished {
            state.stage = SetupStage::StorageAdded;
            state.save(home)?;
            if domains(session).await?.is_empty() {
                let cipher = node_host::fastest_cipher();
                let codec = state.choices.compression.codec();
                session.create_domain(&name, &storage.name, Trust::Trusting, cipher, codec).await?;
            }
            Box::pin(set_policy(session, Selector::Cluster, &answers.first_policy))
                .await?
                .consequences
                .print_as_notes(output);
            if let Some(key) = answers.recovery_key {
                recovery_key::set_as_escrow_key(session, args, &name, key, answers.passphrase.as_ref()).await?;
            }
        }
        if is_unfinished || args.irreversible {
            enable_pruning(session, &storage, state.choices.irreversible, output).await?;
        }
        if is_unfinished {
            Box::pin(this_machine::enroll(session, state, output)).await?;
        }
        let mut outcome = describe_cluster(session, state).await?;
        // A household's page makes its tokens.
        if is_unfinished && !state.is_alone && !state.is_household {
            let uses = state.choices.machines;
            let new_token = TokenSettings { domain: &name, uses, lifetime: TOKEN_LIFETIME, tags: &[], name: "setup" };
            let (token, expires_ms) = new_token.create(session).await?;
            outcome.token = Some(FirstToken { text: token.to_text(), uses, expires_ms });
        }
        state.stage = SetupStage::Done;
        state.save(home)?;
        Ok(outcome)
    })
    .await
}

/// Refuses a `--compression` that the domain does not have and will not get. It asks the cluster, because `setup.json`
/// does not know the level of a domain that an older release has created or a rebuild has brought back.
async fn require_same_compression(
    session: &OperatorSession,
    name: &str,
    wanted: Compression,
    is_unfinished: bool,
) -> Result<(), CliError> {
    let domains = domains(session).await?;
    let will_be_created = is_unfinished && domains.is_empty();
    if will_be_created || domains.iter().any(|domain| domain.name == name && domain.codec == wanted.codec()) {
        return Ok(());
    }
    Err(CliError::invalid("this server was set up with another --compression, which cannot be changed")
        .hint(format!("Leave it out. {} shows the level.", command!("nuthatch domain list"))))
}

/// Describes the cluster as it is, without a token.
pub async fn describe_cluster(session: &OperatorSession, state: &SetupState) -> Result<SetupOutcome, CliError> {
    let storage = own_storage(state, storages(session).await?)?;
    let pruning = session.operator.pruning_status().await?.storages;
    Ok(SetupOutcome {
        name: session.operator.keyset().await?.1.name,
        location: state.directory.as_ref().map_or_else(|| bucket_location(&storage), |path| path.display().to_string()),
        copies: storage.copies().into_iter().map(|copy| copy.storage.name).collect(),
        missing_safeguards: Box::pin(missing::gather(session)).await?,
        has_pruning: pruning.iter().any(|status| status.repository == storage.repository && status.schedule.is_some()),
        token: None,
    })
}

/// The storage that this setup has added, or the only one if someone has finished that step by hand.
pub fn own_storage(state: &SetupState, mut storages: Vec<Storage>) -> Result<Storage, CliError> {
    match storages.iter().position(|storage| storage.repository.to_string() == state.repository) {
        Some(index) => Ok(storages.swap_remove(index)),
        None if state.stage == SetupStage::Done => {
            Err(CliError::invalid("the storage that setup added has been removed")
                .hint(format!("Manage storages with {}.", command!("nuthatch storage"))))
        }
        None if storages.len() == 1 => Ok(storages.swap_remove(0)),
        None => Err(CliError::retry("the orchestrator does not show the storage yet")),
    }
}

/// Waits until a role has started, which `find` shows by returning something.
async fn wait_for_role<T>(state: &SetupState, role: &str, find: impl Fn() -> Option<T>) -> Result<T, CliError> {
    let clock = SystemClock::new();
    let deadline = clock.monotonic() + START_TIMEOUT;
    while clock.monotonic() < deadline {
        if let Some(found) = find() {
            return Ok(found);
        }
        clock.sleep(START_POLL_INTERVAL).await;
    }
    let log = if state.is_service { format!("`journalctl -u nuthatch-{role}`") } else { "server.log".into() };
    Err(CliError::internal(format!("the {role} has not started")).hint(format!("{log} says why.")))
}

async fn add_storage(
    session: &OperatorSession,
    args: &SetupArgs,
    state: &SetupState,
    bucket: Option<(Storage, StorageKeys)>,
    output: CommandOutput,
) -> Result<(), CliError> {
    let mut created_key = CreatedKey::default();
    let (mut storage, credential) = match (bucket, &state.directory) {
        (Some((mut storage, keys)), _) => {
            let (credential, key) = keys.prepare(&mut storage, &args.options, output).await?;
            created_key = key;
            (storage, credential)
        }
        (None, Some(directory)) => built_in_storage(state, directory).await?,
        (None, None) => {
            return Err(CliError::invalid("the cluster has no storage")
                .hint(format!("Add one with {}.", command!("nuthatch storage add"))));
        }
    };
    storage.repository = state.repository.parse().map_err(|error| CliError::invalid(format!("setup.json: {error}")))?;
    let added = Box::pin(NewStorage::new(storage, credential.clone()).add(session)).await;
    let mut added = created_key.delete_on_failure(added, output).await?;
    if state.directory.is_none() && S3Storages::standalone()?.can_provision_safer(&added.storage, &credential).await {
        // These two findings only repeat the lack of versioning.
        added.findings.retain(|finding| !matches!(finding.check, "overwrite" | "delete"));
        output.note(&format!("Note: {PLAIN_BUCKET_RISK} {PROVISION_OFFER}"));
    }
    for danger in risk_warnings(&added.findings) {
        output.note(&format!("Note: {danger}"));
    }
    if added.storage.has_flag(StorageFlag::PlainHttp) {
        output.note(&format!("Note: {PLAIN_HTTP_RISK}"));
    }
    Ok(())
}

/// The built-in storage, with the credential and CA that it has made.
pub async fn built_in_storage(state: &SetupState, directory: &Path) -> Result<(Storage, StorageCredential), CliError> {
    let access = AccessFiles::of(directory);
    wait_for_role(state, "storage", || directory.join("buckets").join(BUILT_IN_BUCKET).is_dir().then_some(())).await?;
    let endpoint = format!("https://{}", state.host_port(state.storage_port));
    let mut storage =
        BucketAddress { endpoint, name: BUILT_IN_BUCKET.into(), prefix: BUILT_IN_PREFIX.into(), virtual_host: false }
            .into_storage(STORAGE_NAME);
    storage.ca_certificates = read_ca_certificates(&access.ca_file())?;
    let file = CredentialArgs { credentials_file: Some(access.credentials_file()), ..Default::default() };
    Ok((storage, read_credential(&file)?))
}

/// Adds settings to one policy, and returns the effect on the machines.
pub async fn set_policy(
    session: &OperatorSession,
    selector: Selector,
    policy: &Layer,
) -> Result<amendment::AmendOutcome, CliError> {
    let change = |before: &Policies| {
        let mut after = before.clone();
        after.entry(selector.clone()).or_default().settings.extend(policy.settings.clone());
        Ok(after)
    };
    let amendment = PendingAmendment::new(session, "setup", false).await?;
    Ok(amendment.apply(&change).await?)
}

/// Turns on scheduled pruning. The orchestrator refuses it on a storage that does not delay deletion, unless
/// `irreversible` is set. That is only a note, because backups work all the same.
async fn enable_pruning(
    session: &OperatorSession,
    storage: &Storage,
    irreversible: bool,
    output: CommandOutput,
) -> Result<(), CliError> {
    let action = PruneAction::Enable(PruneOptions { irreversible, ..PruneOptions::default() });
    match session.operator.order_prune(storage.repository, action).await {
        Err(refusal) if refusal.code == Code::Invalid => {
            output.note(&format!("Note: pruning stays off, so the storage only grows: {refusal}."));
            Ok(())
        }
        enabled => Ok(enabled?),
    }
}
