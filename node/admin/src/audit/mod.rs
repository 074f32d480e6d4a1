//! The `audit` command: the audit log of the cluster.

mod grants;
mod wording;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use control::{orders, report::AdminChange};
use node_host::human;
use node_session::{
    error::{CliError, CommandExit},
    options::args::HomeArgs,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    ids::{ClusterId, Hash, NodeId},
    record::{Payload, Record, Subject},
    replicated::{
        DispositionAction, PruneAction,
        audit::{Act, AuditEntry},
    },
    wire::ReportPeriod,
};
use schemars::JsonSchema;
use serde::Serialize;

use self::{
    grants::fetch_granting_revisions,
    wording::{AuditHistory, AuditWording, order_details},
};
use super::person;

/// Show who changed what in the cluster, and when.
///
/// The audit log lists every signed change, including those that were later replaced or revoked, and every change of
/// the voting orchestrators. Times come from the cluster's log. This command verifies each signature that the cluster
/// has kept.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AuditReport<'_>>("\
Example:
  nuthatch audit"))]
pub struct AuditArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct AuditReport<'a> {
    entries: Vec<AuditEntryJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct AuditEntryJson<'a> {
    number: u64,
    at_ms: u64,
    who: &'a str,
    act: &'static str,
    about: &'a str,
    /// The table's columns, in plain words. Unlike `act` and `about`, they may change between releases.
    action: &'static str,
    details: String,
    #[serde(flatten)]
    signature: Option<SignatureJson>,
}

#[derive(Serialize, JsonSchema)]
struct SignatureJson {
    key: String,
    version: String,
    hash: String,
    verified: Option<bool>,
}

/// The audit log, with the names that its entries refer to.
pub struct FetchedAuditLog {
    cluster: ClusterId,
    orchestrator_names: BTreeMap<NodeId, String>,
    /// The current names of clients, domains, storages and tokens, by short id.
    labels: BTreeMap<String, String>,
    /// The details of the policy revisions that run code or hand out files, by the hash of their record.
    granting_revisions: BTreeMap<Hash, String>,
    entries: Vec<AuditEntry>,
}

impl FetchedAuditLog {
    /// Downloads the audit log.
    #[env::boxed]
    pub async fn fetch(session: &OperatorSession) -> Result<Self, CliError> {
        let cluster = ClusterId::of_root(&session.operator.trust().root);
        let keyset = session.operator.keyset().await?.1;
        let entries = session.operator.audit_trail().await?;
        let orchestrator_names = keyset.orchestrators.iter().map(|node| (node.id(), node.name.clone())).collect();
        let labels = fetch_labels(session).await?;
        let revisions = fetch_granting_revisions(session, &labels).await?;
        Ok(Self { cluster, orchestrator_names, labels, granting_revisions: revisions, entries })
    }

    /// The log as people read it, with one entry for each upgrade of the cluster version.
    pub fn without_intermediate_steps(mut self) -> Self {
        let omitted = AdminChange::intermediate_steps(self.entries.iter());
        self.entries.retain(|entry| !omitted.contains(&entry.number));
        self
    }

    /// The number of entries.
    pub fn entry_count(&self) -> usize {
        self.entries.len()
    }

    /// Describes the entries in a range, and checks only their signatures.
    fn describe_entries(&self, range: Range<usize>) -> Vec<DescribedEntry<'_>> {
        let subject = |entry: &AuditEntry| match &entry.act {
            Act::Signed { subject, .. } => Some(*subject),
            _ => None,
        };
        let mut seen_subjects = self.entries[..range.start].iter().filter_map(subject).collect();
        let describe = |position: usize| {
            let entry = &self.entries[position];
            let history = AuditHistory {
                cluster: &self.cluster,
                labels: &self.labels,
                earlier_entries: &self.entries[..position],
            };
            let wording = match &entry.act {
                Act::Signed { subject: Subject::Policies, hash, .. } => self
                    .granting_revisions
                    .get(hash)
                    .map(|details| AuditWording::new("policies changed", details.clone())),
                act => history.wording(act),
            };
            DescribedEntry {
                wording,
                ..DescribedEntry::of(entry, &self.cluster, &self.orchestrator_names, &mut seen_subjects)
            }
        };
        range.map(describe).collect()
    }

    /// The entries of a period as a report lists them, oldest first.
    pub fn changes_in(&self, period: ReportPeriod) -> Vec<AdminChange> {
        let start = self.entries.iter().position(|entry| period.contains(entry.at)).unwrap_or(self.entry_count());
        let change = |entry: &DescribedEntry<'_>| {
            let [_, who, action, details] = <[String; 4]>::try_from(entry.table_row(&self.labels)).ok()?;
            Some(AdminChange { at: entry.entry.at, who, action, details })
        };
        let entries = self.describe_entries(start..self.entry_count());
        let intermediate_steps = AdminChange::intermediate_steps(self.entries.iter());
        let is_listed = |entry: &AuditEntry| period.contains(entry.at) && !intermediate_steps.contains(&entry.number);
        let recorded_changes = entries.iter().filter(|entry| is_listed(entry.entry)).filter_map(change);
        AdminChange::of_lost_entries(self.entries.iter(), period).into_iter().chain(recorded_changes).collect()
    }

    /// The table's rows for a range of entries that is counted from the newest.
    pub fn newest_rows(&self, range: Range<usize>) -> Vec<Vec<String>> {
        let from_oldest = self.entry_count() - range.end..self.entry_count() - range.start;
        let entries = self.describe_entries(from_oldest);
        entries.iter().rev().map(|entry| entry.table_row(&self.labels)).collect()
    }
}

/// Looks up the names of the objects that entries identify only by id.
async fn fetch_labels(session: &OperatorSession) -> Result<BTreeMap<String, String>, CliError> {
    let records = session.operator.records(Vec::new()).await?;
    let clients = session.operator.clients().await?;
    let records = records.iter().filter_map(|record| match record.payload() {
        Payload::Domain(domain) => Some((domain.id.short(), domain.name.clone())),
        Payload::Storage(storage) => Some((storage.repository.short(), storage.name.clone())),
        Payload::Token(terms) => Some((terms.token.short(), terms.name.clone())),
        _ => None,
    });
    let clients = clients.into_iter().map(|client| (client.enrollment.client.short(), client.enrollment.name));
    Ok(clients.chain(records).collect())
}

/// Adds the name to details that start with a short id.
fn with_name(about: &str, labels: &BTreeMap<String, String>) -> String {
    let (id, rest) = about.split_at(about.find([' ', ':']).unwrap_or(about.len()));
    labels.get(id).map_or_else(|| about.to_owned(), |name| format!("{name} ({id}){rest}"))
}

/// Runs `audit`.
pub async fn run(args: AuditArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    let log = OperatorSession::with(&args.home, FetchedAuditLog::fetch).await?;
    let log = if output.is_json() { log } else { log.without_intermediate_steps() };
    let entries = log.describe_entries(0..log.entry_count());
    output.result(AuditReport { entries: entries.iter().map(|entry| entry.to_json(&log.labels)).collect() }, || {
        if entries.is_empty() {
            return "The audit log is empty.".into();
        }
        let mut rows = vec![["TIME", "WHO", "ACTION", "DETAILS"].map(String::from).to_vec()];
        rows.extend(entries.iter().map(|entry| entry.table_row(&log.labels)));
        human::columns(&rows, &[])
    });
    Ok(CommandExit::Success)
}

/// An entry of the audit log with its description.
struct DescribedEntry<'a> {
    entry: &'a AuditEntry,
    who: String,
    act: &'static str,
    about: String,
    /// Whether the signature of the record was checked here. None if it is not kept.
    verified: Option<bool>,
    /// Plainer words than `act` and `about`, if earlier entries provide them.
    wording: Option<AuditWording>,
}

impl<'a> DescribedEntry<'a> {
    /// Describes an entry, and verifies its signature if the record is kept. `seen_subjects` has the subjects of
    /// earlier entries, which distinguishes a creation from a change, and gains this entry's subject.
    fn of(
        entry: &'a AuditEntry,
        cluster: &ClusterId,
        orchestrator_names: &BTreeMap<NodeId, String>,
        seen_subjects: &mut BTreeSet<Subject>,
    ) -> Self {
        let blank = Self { entry, who: String::new(), act: "", about: String::new(), verified: None, wording: None };
        match &entry.act {
            Act::Signed { name, subject, record, .. } => {
                // The description comes from the signed bytes, because an orchestrator's summary could be false.
                let opened = record.clone().map(|signed| Record::verify(signed, cluster));
                let verified = opened.as_ref().map(Result::is_ok);
                let is_first = seen_subjects.insert(*subject);
                let (act, about) = match opened {
                    Some(Ok(record)) => describe_record(&record, is_first),
                    _ => describe_subject_only(subject),
                };
                Self { who: name.clone(), act, about, verified, ..blank }
            }
            Act::Voters(voters) => {
                let name = |node: &NodeId| orchestrator_names.get(node).cloned().unwrap_or_else(|| node.short());
                let about = voters.iter().map(name).collect::<Vec<_>>().join(", ");
                Self { who: "the log".into(), act: "voters are", about, ..blank }
            }
            Act::ClusterVersion(level) => {
                let about = format!("level {level}");
                Self { who: "the log".into(), act: "raised to", about, ..blank }
            }
            Act::TimeSet { from, to } => {
                let about = format!("from {from} to {to}");
                Self { who: "root".into(), act: "time set back", about, ..blank }
            }
            Act::Separated { from, client, name } => {
                let about = format!("{name} ({}) from {}", client.short(), from.short());
                Self { who: "a machine".into(), act: "client separated", about, ..blank }
            }
            Act::Succeeded { client, name, new_kit } => {
                let about = format!("{name} ({}){}", client.short(), if *new_kit { ", and a new kit" } else { "" });
                let who = if *new_kit { "a recovery kit or token" } else { "a recovery kit" };
                Self { who: who.into(), act: "new keys", about, ..blank }
            }
            Act::DispositionChanged { by, client, name, action, snapshots } => {
                let act = match action {
                    DispositionAction::Forget => "snapshots forgotten",
                    DispositionAction::ForgetNow => "snapshots forgotten now",
                    DispositionAction::Undelete => "snapshots undeleted",
                    DispositionAction::Pin => "snapshots pinned",
                    DispositionAction::Unpin => "snapshots unpinned",
                };
                let about = format!("{snapshots} of {name} ({})", client.short());
                Self { who: by.clone(), act, about, ..blank }
            }
            Act::Pruning { by, repository, action } => {
                let act = match action {
                    PruneAction::Enable(_) => "pruning enabled",
                    PruneAction::Disable => "pruning disabled",
                    PruneAction::Run(_) => "prune started",
                    PruneAction::Measure(_) => "usage measured",
                    PruneAction::Reindex => "index rebuilt",
                };
                Self { who: by.clone(), act, about: format!("repository {}", repository.short()), ..blank }
            }
            Act::Rebuilt(incarnation) => {
                let about = format!("incarnation {incarnation}");
                Self { who: "root".into(), act: "cluster rebuilt", about, ..blank }
            }
        }
    }

    fn to_json(&self, labels: &BTreeMap<String, String>) -> AuditEntryJson<'_> {
        let signature = match &self.entry.act {
            // Such an entry stands for no record.
            Act::Signed { subject: Subject::Access(..), .. } => None,
            Act::Signed { author, version, hash, .. } => Some(SignatureJson {
                key: author.to_string(),
                version: version.to_string(),
                hash: hash.to_string(),
                verified: self.verified,
            }),
            _ => None,
        };
        let number = self.entry.number;
        let at_ms = self.entry.at.0;
        let AuditWording { action, details, .. } = self.plain_wording(labels);
        AuditEntryJson { number, at_ms, who: &self.who, act: self.act, about: &self.about, action, details, signature }
    }

    /// The entry in the plain words of the table, with local times and current names. `act` and `about` cannot be
    /// reworded in this way, because scripts match on them.
    fn plain_wording(&self, labels: &BTreeMap<String, String>) -> AuditWording {
        if let Some(wording) = &self.wording {
            return wording.clone();
        }
        let action = match self.act {
            "voters are" => "voters changed",
            "raised to" => "cluster version raised",
            "domain made" => "domain created",
            "token made" => "token created",
            "secrets sealed to admins" => "domain keys stored for admins",
            "secrets sent" => "domain keys sent to clients",
            "index key given" => "deduplication index set up",
            "credential given" => "storage credential stored",
            "keyset signed" => "admins and orchestrators set",
            "domain signed" => "domain saved",
            "storage signed" => "storage saved",
            "token signed" => "token saved",
            "policy signed" => "policy saved",
            "target set" => "alert target saved",
            "target removed" => "alert target removed",
            "role given" => "role set",
            "order given" => "order sent",
            act => act,
        };
        let details = match &self.entry.act {
            Act::TimeSet { from, to } => format!("from {} to {}", human::time(*from), human::time(*to)),
            Act::ClusterVersion(version) => format!("to {version}"),
            _ if self.verified == Some(false) => format!("{} (invalid signature)", self.about),
            Act::Signed { subject: Subject::Policies, .. } => self.about.replacen("number", "revision", 1),
            Act::Signed { subject: Subject::Keyset, .. } => self.about.replacen("keyset", "revision", 1),
            Act::Signed { subject: Subject::ClientName(_), .. } => self.about.clone(),
            Act::Signed { .. } => with_name(&self.about, labels),
            // These entries have the name under which the machine enrolled.
            Act::DispositionChanged { client, name, .. } => {
                let id = client.short();
                let current = labels.get(&id).unwrap_or(name);
                self.about.replacen(&format!("{name} ({id})"), &format!("{current} ({id})"), 1)
            }
            Act::Pruning { repository, .. } => with_name(&repository.short(), labels),
            _ => self.about.clone(),
        };
        let is_automatic = matches!(self.entry.act, Act::Voters(_) | Act::ClusterVersion(_));
        AuditWording { who: is_automatic.then(|| "the cluster".into()), action, details }
    }

    fn table_row(&self, labels: &BTreeMap<String, String>) -> Vec<String> {
        let AuditWording { who, action, details } = self.plain_wording(labels);
        // The first voters are recorded before the cluster has agreed on a time.
        let time = if self.entry.at.0 == 0 { "at setup".into() } else { human::time(self.entry.at) };
        vec![time, who.unwrap_or_else(|| self.who.clone()), action.into(), details]
    }
}

/// Returns the `act` and `about` of a verified record. `is_first` says that no earlier entry has the same subject.
fn describe_record(record: &Record, is_first: bool) -> (&'static str, String) {
    let because = |reason: &str| if reason.is_empty() { String::new() } else { format!(": {reason}") };
    match record.payload() {
        Payload::Keyset(keyset) => ("keyset signed", keyset_details(record.version().keyset, keyset)),
        Payload::Domain(domain) if is_first => ("domain made", domain.name.clone()),
        Payload::Domain(domain) => ("domain changed", format!("{}, generation {}", domain.name, domain.generation)),
        Payload::Storage(storage) => (
            if is_first { "storage added" } else { "storage changed" },
            format!("{} ({})", storage.name, storage.endpoint),
        ),
        Payload::Secret(_) | Payload::AdminSecrets(_) | Payload::MemberSecrets(_) => {
            describe_subject_only(&record.subject())
        }
        Payload::Token(terms) => {
            let purpose = match terms.recovery {
                Some(recovery) if recovery.may_replace => format!("to replace the keys of {}", recovery.client.short()),
                Some(recovery) => format!("to read the snapshots of {}", recovery.client.short()),
                None => format!("for {}", human::counted(terms.uses.into(), "client")),
            };
            let about = format!("{} ({}), {purpose}", terms.name, terms.token.short());
            (if is_first { "token made" } else { "token changed" }, about)
        }
        Payload::TokenRevocation(revocation) => {
            ("token revoked", format!("{}{}", revocation.id.short(), because(&revocation.reason)))
        }
        Payload::ClientName(named) => ("client renamed", format!("{} to {}", named.client.short(), named.name)),
        Payload::Silence(silence) if silence.until.0 == 0 => ("silence ended", silence.client.short()),
        Payload::Silence(silence) => (
            "alerts silenced",
            format!("{} until {}{}", silence.client.short(), silence.until.utc(), because(&silence.reason)),
        ),
        Payload::AcceptedImports(accepted) => ("imports accepted", accepted.client.short()),
        Payload::EscrowExport(export) => {
            ("escrow used", export.client.map_or("all clients".into(), |client| client.short()))
        }
        Payload::ReleasedHolds(released) => ("holds released", released.client.short()),
        Payload::ClientRevocation(revocation) => {
            ("client revoked", format!("{}{}", revocation.id.short(), because(&revocation.reason)))
        }
        Payload::Policies(index) => ("policies changed", format!("number {}{}", index.number, because(&index.message))),
        Payload::Target(target) if target.channel.is_none() => ("target removed", target.name.clone()),
        Payload::Target(target) => ("target set", target.name.clone()),
        Payload::Person(member) => ("role given", format!("{}: {}", member.name, person::role_text(member))),
        Payload::Order(order) => match (&order.to, order.restore_source()) {
            (protocol::record::Selector::Client(client), Some(source)) => {
                let path = String::from_utf8_lossy(&source.path.0);
                ("restore ordered", format!("{}:{path} on {}", source.snapshot, client.short()))
            }
            _ => (orders::audit_label(order.task), order_details(order, &BTreeMap::new())),
        },
        Payload::Address(_) | Payload::Policy(_) | Payload::Unknown(..) => describe_subject_only(&record.subject()),
    }
}

fn keyset_details(number: u64, keyset: &protocol::record::Keyset) -> String {
    let admins: Vec<&str> = keyset.admins.iter().map(|admin| admin.name.as_str()).collect();
    let nodes: Vec<&str> = keyset.orchestrators.iter().map(|node| node.name.as_str()).collect();
    let mut details = format!("keyset {number}: admins {}; orchestrators {}", admins.join(", "), nodes.join(", "));
    if let Some(root) = keyset.later_root() {
        details += &format!("; root key {}", root.short());
    }
    details
}

/// Describes a record that is not kept, or whose content is encrypted.
fn describe_subject_only(subject: &Subject) -> (&'static str, String) {
    match subject {
        Subject::Keyset => ("keyset signed", String::new()),
        Subject::Domain(id) => ("domain signed", id.short()),
        Subject::Storage(id) => ("storage signed", id.short()),
        Subject::Secret(protocol::record::SecretId::StorageMinting(id)) => ("credential given", id.short()),
        Subject::Secret(protocol::record::SecretId::StorageLocation(id, _)) => ("credential given", id.short()),
        Subject::Secret(protocol::record::SecretId::DomainIndex(id)) => ("index key given", id.short()),
        Subject::AdminSecrets(id) => ("secrets sealed to admins", id.short()),
        Subject::MemberSecrets(id) => ("secrets sent", id.short()),
        Subject::Token(id) => ("token signed", id.short()),
        Subject::TokenRevocation(id) => ("token revoked", id.short()),
        Subject::ClientName(id) => ("client renamed", id.short()),
        Subject::Silence(id) => ("alerts silenced", id.short()),
        Subject::AcceptedImports(id) => ("imports accepted", id.short()),
        Subject::EscrowExport => ("escrow used", String::new()),
        Subject::ReleasedHolds(id) => ("holds released", id.short()),
        Subject::ClientRevocation(id) => ("client revoked", id.short()),
        Subject::Address(node) => ("orchestrator moved", node.short()),
        Subject::Policies => ("policies changed", String::new()),
        Subject::Policy(id) => ("policy signed", id.short()),
        Subject::Target(id) => ("target set", id.short()),
        Subject::Person(key) => ("role given", key.short()),
        Subject::Order(id) => ("order given", id.short()),
        Subject::Reader(id) => ("snapshots read", id.short()),
        Subject::Access(id, _) => (control::report::weekly::action_label(subject), id.short()),
        Subject::Unknown { kind, id } => {
            ("signed", format!("a record that only newer versions understand ({kind}: {id:?})"))
        }
    }
}
