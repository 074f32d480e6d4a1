//! The `domain explain` command: who can read or infer what in a domain.

use node_host::{human, text};
use node_session::{
    command,
    error::CliError,
    keys::custody,
    options::args::HomeArgs,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    crypto::encryption,
    format::escrow::EscrowKey,
    record::{Domain, Trust},
    wire::ClientStatus,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::trust_name;
use crate::escrow::missing_hybrid_key_advice;

/// The most names that a sentence lists. The rest are counted.
const NAMED_MAX: usize = 8;

/// Explain who can read what in a domain, and what needs attention.
///
/// In JSON, `behind` lists the members that lack the newest secrets, and `exposed` the revoked clients that have them.
/// `without_hybrid_key` lists the members that still encrypt their keys with X25519 alone, and `needs_new_keys` the
/// others whose current keys have been encrypted in that way before.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<DomainExplainReport<'_>>("\
Example:
  nuthatch domain explain laptops"))]
pub struct DomainExplainArgs {
    /// The domain's name or id prefix.
    name: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Default, Serialize, JsonSchema)]
struct DomainExplainReport<'a> {
    name: &'a str,
    trust: &'static str,
    generation: u32,
    escrow: Option<String>,
    /// Whether `escrow` is a recovery key, which reads the storage without the cluster.
    is_recovery_key: bool,
    /// Whether `escrow` has a hybrid key, which resists a quantum computer.
    is_hybrid: bool,
    admins: Vec<&'a str>,
    members: Vec<&'a str>,
    in_escrow: Vec<&'a str>,
    in_earlier_escrow: Vec<&'a str>,
    /// Always empty. Scripts may read it.
    needs_cluster: Vec<&'a str>,
    without_hybrid_key: Vec<&'a str>,
    needs_new_keys: Vec<&'a str>,
    no_kit: Vec<&'a str>,
    behind: Vec<&'a str>,
    exposed: Vec<&'a str>,
}

pub(super) async fn run(args: DomainExplainArgs, output: CommandOutput) -> Result<(), CliError> {
    let (domain, keyset, mut clients, root) = OperatorSession::with(&args.home, async |session| {
        let domain = session.find_domain(&args.name).await?;
        let (_, keyset) = session.operator.keyset().await?;
        let clients = session.operator.clients().await?;
        Ok((domain, keyset, clients, session.operator.trust().newest_root()))
    })
    .await?;
    clients.retain(|client| client.enrollment.domain == domain.id);
    clients.sort_by(|a, b| a.enrollment.name.cmp(&b.enrollment.name));

    let terms = domain.verified_escrow(&root);
    let escrow = terms.as_ref().map(|terms| terms.key);
    let mut report = DomainExplainReport {
        name: &domain.name,
        trust: trust_name(domain.trust),
        generation: domain.generation,
        escrow: escrow.map(|key| key.to_string()),
        is_recovery_key: terms.as_ref().is_some_and(|terms| terms.binding.is_some()),
        is_hybrid: terms.as_ref().is_some_and(|terms| terms.is_hybrid()),
        admins: keyset.admins.iter().map(|admin| admin.name.as_str()).collect(),
        ..DomainExplainReport::default()
    };
    for client in &clients {
        report.add_to_member_lists(client);
        report.add_to_escrow_lists(client, escrow);
        report.add_to_hybrid_lists(client, escrow);
    }
    output.result_with_advice(&report, || {
        [access_paragraphs(&report, &domain), advice_paragraphs(&report)].concat().join("\n\n")
    });
    Ok(())
}

impl<'a> DomainExplainReport<'a> {
    fn add_to_member_lists(&mut self, client: &'a ClientStatus) {
        let name = client.enrollment.name.as_str();
        let custody = client.custody.unwrap_or_default();
        let has_newest_secrets = custody.generation >= self.generation;
        if client.revoked {
            if has_newest_secrets {
                self.exposed.push(name);
            }
            return;
        }
        self.members.push(name);
        if !has_newest_secrets {
            self.behind.push(name);
        }
        if !custody.kit_kept && custody.escrow.is_none() {
            self.no_kit.push(name);
        }
    }

    fn add_to_escrow_lists(&mut self, client: &'a ClientStatus, domain_key: Option<EscrowKey>) {
        let name = client.enrollment.name.as_str();
        let client_key = client.custody.and_then(|custody| custody.escrow);
        match (client_key, domain_key) {
            // A machine keeps its key until it next connects, which a lost one never does.
            (Some(own), Some(current)) if own != current => self.in_earlier_escrow.push(name),
            (Some(_), _) => self.in_escrow.push(name),
            (None, _) => {}
        }
    }

    fn add_to_hybrid_lists(&mut self, client: &'a ClientStatus, domain_key: Option<EscrowKey>) {
        let algorithms = &client.escrow_algorithms;
        // Without a hybrid key, neither an upgrade nor new keys help.
        if !self.is_hybrid || client.revoked || !algorithms.contains(&encryption::X25519) {
            return;
        }
        let name = client.enrollment.name.as_str();
        let uses_domain_key = client.custody.is_some_and(|custody| custody.escrow == domain_key);
        if uses_domain_key && !algorithms.contains(&encryption::HYBRID) {
            self.without_hybrid_key.push(name);
        } else {
            self.needs_new_keys.push(name);
        }
    }
}

/// A paragraph for each party that has some access.
fn access_paragraphs(report: &DomainExplainReport<'_>, domain: &Domain) -> Vec<String> {
    let name = text::escape_controls(report.name);
    let members = human::counted(report.members.len() as u64, "member");
    let trust = match domain.trust {
        Trust::Trusting => "They trust each other's claims about what is stored.",
        Trust::Untrusting => {
            "They do not trust each other's claims about what is stored, and do not share files below 64 KiB."
        }
    };
    vec![
        format!("{name} has {members}. Its secrets are at generation {}.", report.generation),
        "A machine's backups can be read by the machine itself and by anyone who has its recovery kit. Anyone who has \
         a share can read the part that was shared."
            .into(),
        match &report.escrow {
            Some(key) if report.is_recovery_key => format!(
                "The holder of the recovery key {key} can read the backups of: {}. A backup disk or \
                 a storage credential is enough for that, and the audit log does not record it.",
                name_list(&report.in_escrow)
            ),
            Some(key) => {
                format!("The holder of the escrow key {key} can read the backups of: {}.", name_list(&report.in_escrow))
            }
            None => {
                "The domain has no escrow key or recovery key. An earlier one still decrypts what was encrypted for it."
                    .into()
            }
        },
        format!(
            "Members cannot read each other's files. They can tell whether another member has a file that they also \
             have or can guess. {trust}"
        ),
        format!(
            "The admins ({}) and the root key have the domain's secrets. With a storage credential they can test \
             guesses as members can, but they cannot read files.",
            text::escape_controls(&report.admins.join(", "))
        ),
        "Orchestrators know who backed up when, how much, and which chunks machines have in common. The storage \
         provider sees sizes, times and numbers of files. Neither sees file names or contents, but sizes can reveal \
         well-known files."
            .into(),
        "A former member or admin who can read the storage can always test guesses about the data that was stored \
         under the secrets that they knew."
            .into(),
    ]
}

/// A paragraph for each matter that needs attention.
fn advice_paragraphs(report: &DomainExplainReport<'_>) -> Vec<String> {
    let mut advice = Vec::new();
    if !report.exposed.is_empty() {
        advice.push(format!(
            "These revoked clients know the newest secrets: {}. Run {} to protect new data from them.",
            name_list(&report.exposed),
            command!("nuthatch domain rotate {}", report.name)
        ));
    }
    if !report.behind.is_empty() {
        advice.push(format!(
            "These members lack the newest secrets: {}. Offline members receive them when they reconnect. If a \
             connected member still lacks them, run {}.",
            name_list(&report.behind),
            command!("nuthatch domain deliver {}", report.name)
        ));
    }
    if !report.in_earlier_escrow.is_empty() {
        advice.push(format!(
            "These machines still use an earlier {}, so keep that key: {}. A company machine changes with its next \
             backup. On a personal one, run {}.",
            custody::key_noun(report.is_recovery_key),
            name_list(&report.in_earlier_escrow),
            command!("nuthatch escrow consent")
        ));
    }
    if report.escrow.is_some() && !report.is_hybrid {
        advice.push(missing_hybrid_key_advice(report.name, report.is_recovery_key));
    }
    advice.extend(hybrid_key_paragraphs(report));
    if !report.no_kit.is_empty() {
        advice.push(format!(
            "These members have no recovery kit, recovery key or escrow, so their backups would be lost with the \
             machine: {}. Run {} on each.",
            name_list(&report.no_kit),
            command!("nuthatch key export")
        ));
    }
    advice
}

/// The advice for the members that the hybrid key does not protect.
fn hybrid_key_paragraphs(report: &DomainExplainReport<'_>) -> Vec<String> {
    let mut advice = Vec::new();
    if !report.without_hybrid_key.is_empty() {
        advice.push(format!(
            "These machines do not use the hybrid key yet, so a future quantum computer could decrypt their backups: \
             {}. Make a backup on each.",
            name_list(&report.without_hybrid_key)
        ));
    }
    if !report.needs_new_keys.is_empty() {
        advice.push(format!(
            "These machines have encrypted their current keys without the hybrid key, so a future quantum computer \
             could decrypt their next backups too: {}. Run {} on each.",
            name_list(&report.needs_new_keys),
            command!("nuthatch key rotate")
        ));
    }
    advice
}

fn name_list(names: &[&str]) -> String {
    let first_names = text::escape_controls(&names[..names.len().min(NAMED_MAX)].join(", ")).into_owned();
    match names.len() {
        0 => "no machine yet".into(),
        count if count > NAMED_MAX => format!("{first_names} and {} more", count - NAMED_MAX),
        _ => first_names,
    }
}
