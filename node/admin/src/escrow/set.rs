//! `nuthatch escrow set`: sets or removes a domain's escrow key or recovery key.

use std::path::PathBuf;

use node_host::{human, text};
use node_session::{
    command,
    error::CliError,
    keys::{
        custody::key_noun,
        kit::{self, PreparedRecoveryKey},
        retired,
    },
    lookup::choose,
    options::args::RootChangeArgs,
    session::OperatorSession,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    format::{
        escrow::{EscrowKey, EscrowRecipient},
        recovery_key::BindingKey,
    },
    record::Domain,
    replicated::Ownership,
};
use schemars::JsonSchema;
use serde::Serialize;

const UNAUDITED_READS_STEP: &str = "let the words read every machine that has accepted them from any storage or copy, without \
    the cluster and without an entry in the audit log. Machines that have accepted them earlier are \
    not asked again, so tell their owners";

const NO_HYBRID_KEY_STEP: &str = "leave the backups open to a future quantum computer, because this form of the key \
    has no hybrid key. Give a recovery key's words with --kit-file instead, or an escrow key's long public key";

/// Set or remove a domain's escrow key or recovery key.
///
/// The domain's machines encrypt the keys to their backups for the escrow key. Company machines do so at once or with
/// their next backup, and personal machines only after `escrow consent`. On a machine that enrolls later, `enroll`
/// asks on a terminal, and otherwise accepts the key with a notice. Escrow alone gives read access only; replacing a
/// machine also takes an admin's recovery token.
///
/// A recovery key also reads the machines' backups directly from every storage and copy, which leaves no entry in the
/// audit log. A key counts as one if `escrow create --words` has just made it here, or if you give its words with
/// --kit-file. That also turns it on for an existing recovery key, and adds the hybrid key, which resists a quantum
/// computer, if the key lacks one.
///
/// This needs the root key. Without --yes, the command only shows a preview.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<choose::PreviewJson<EscrowSetReport<'_>>>("\
Examples:
  nuthatch escrow set laptops nuthatch-escrow-key-ae... --yes
  nuthatch escrow set home --kit-file - --yes
  nuthatch escrow set laptops --off --yes"))]
pub struct EscrowSetArgs {
    /// The domain's name.
    domain: String,
    /// The public key that `escrow create` printed.
    #[arg(required_unless_present_any = ["off", "kit_file"])]
    key: Option<EscrowRecipient>,
    /// Set the recovery key whose words are in this file. With `-`, you type them.
    #[arg(long, value_name = "FILE", conflicts_with = "key")]
    kit_file: Option<PathBuf>,
    /// Remove the domain's escrow key or recovery key.
    #[arg(long, conflicts_with_all = ["key", "kit_file"])]
    off: bool,
    #[command(flatten)]
    change: RootChangeArgs,
}

#[derive(Serialize, JsonSchema)]
struct EscrowSetReport<'a> {
    acted: bool,
    domain: &'a str,
    key: Option<String>,
    company: u64,
    personal: u64,
    /// Whether it is a recovery key, which reads the storage without the cluster.
    is_recovery_key: bool,
    /// Whether it has a hybrid key, which resists a quantum computer.
    is_hybrid: bool,
}

pub async fn run(args: EscrowSetArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.change.home, async |session| set_escrow_key(session, &args, output).await).await
}

/// The request, compared with the domain's present key.
struct EscrowKeyChange {
    /// None removes the domain's key.
    recipient: Option<EscrowRecipient>,
    /// Makes `recipient` a recovery key.
    binding_key: Option<BindingKey>,
    old_key: Option<EscrowKey>,
    was_recovery_key: bool,
    was_hybrid: bool,
}

impl EscrowKeyChange {
    fn new(session: &OperatorSession, args: &EscrowSetArgs, domain: &Domain) -> Result<Self, CliError> {
        let (recipient, binding_key) = wanted_key(session, args)?;
        let old = domain.verified_escrow(&session.operator.trust().newest_root());
        let was_recovery_key = old.as_ref().is_some_and(|old| old.binding.is_some());
        let was_hybrid = old.as_ref().is_some_and(|old| old.is_hybrid());
        Ok(Self { recipient, binding_key, old_key: old.map(|old| old.key), was_recovery_key, was_hybrid })
    }

    fn new_key(&self) -> Option<EscrowKey> {
        self.recipient.as_ref().map(|recipient| recipient.key)
    }

    /// Whether the domain has a hybrid key afterwards.
    fn is_hybrid(&self) -> bool {
        let is_given = self.recipient.as_ref().is_some_and(|recipient| recipient.hybrid.is_some());
        is_given || (self.keeps_key() && self.was_hybrid)
    }

    /// Whether a hybrid key follows a key without one, for which machines have already encrypted their keys.
    fn upgrades_to_hybrid(&self) -> bool {
        self.old_key.is_some() && !self.was_hybrid && self.is_hybrid()
    }

    fn keeps_key(&self) -> bool {
        self.new_key().is_some() && self.new_key() == self.old_key
    }

    fn replaces_key(&self) -> bool {
        self.new_key().is_some() && self.old_key.is_some() && self.new_key() != self.old_key
    }

    /// Whether the domain has a recovery key afterwards.
    fn is_recovery_key(&self) -> bool {
        self.binding_key.is_some() || (self.keeps_key() && self.was_recovery_key)
    }
}

async fn set_escrow_key(
    session: &OperatorSession,
    args: &EscrowSetArgs,
    output: CommandOutput,
) -> Result<(), CliError> {
    let domain = session.find_domain(&args.domain).await?;
    let members = session.domain_members(&domain).await?;
    let change = EscrowKeyChange::new(session, args, &domain)?;
    let copies = retired::copy_names(session).await?;

    let custodies = members.iter().filter_map(|member| member.custody);
    let company_machines = custodies.filter(|custody| custody.ownership == Ownership::Company).count() as u64;
    let report = EscrowSetReport {
        acted: args.change.yes,
        domain: &domain.name,
        key: change.new_key().map(|key| key.to_string()),
        company: company_machines,
        personal: members.len() as u64 - company_machines,
        is_recovery_key: change.is_recovery_key(),
        is_hybrid: change.is_hybrid(),
    };
    if !choose::proceed_or_preview(output, args.change.yes, &describe_steps(&change, &report), &report) {
        return Ok(());
    }

    let root = args.change.root.unlock(session)?;
    match (&change.recipient, &change.binding_key) {
        (Some(key), Some(binding_key)) => kit::set_recovery_key(session, &domain.id, key, binding_key, &root).await?,
        _ => session.operator.set_escrow(&domain.id, change.recipient.as_ref(), &root).await?,
    }
    print_result(&change, &report, &copies, output);
    Ok(())
}

fn describe_steps(change: &EscrowKeyChange, report: &EscrowSetReport<'_>) -> Vec<String> {
    let name = text::escape_controls(report.domain);
    let mut would = Vec::new();
    if change.new_key().is_none() {
        let noun = key_noun(change.was_recovery_key);
        would.push(format!("stop the machines in {name} from encrypting their keys for its {noun}"));
        would.push(format!(
            "leave the keys that they have encrypted, which decrypt a machine's backups until it runs {}",
            command!("nuthatch key rotate").as_written()
        ));
    } else if change.keeps_key() {
        would.push(format!("keep this key for {name}, with the machines that have accepted it"));
    } else {
        let company = human::counted(report.company, "company machine");
        let personal = human::counted(report.personal, "personal machine");
        would.push(format!("let the holders of this key decrypt all backups of {company} in {name}"));
        would.push(format!(
            "request the same from {personal}, where the owner must run {}",
            command!("nuthatch escrow consent").as_written()
        ));
        would.push("apply the key to every machine that enrolls later, unless its owner declines".into());
    }
    if change.is_recovery_key() {
        would.push(UNAUDITED_READS_STEP.into());
    }
    if change.upgrades_to_hybrid() {
        would.push("add a hybrid key, which resists a quantum computer".into());
    } else if change.recipient.is_some() && !change.is_hybrid() {
        would.push(NO_HYBRID_KEY_STEP.into());
    }
    would
}

fn print_result(change: &EscrowKeyChange, report: &EscrowSetReport<'_>, copies: &[String], output: CommandOutput) {
    let name = text::escape_controls(report.domain);
    output.result(report, || match change.new_key() {
        Some(_) => format!(
            "Set the {} of {name}. {} shows which machines use it.",
            key_noun(change.is_recovery_key()),
            command!("nuthatch domain explain {}", report.domain)
        ),
        None => format!("The domain {name} now has no {}.", key_noun(change.was_recovery_key)),
    });
    if change.is_recovery_key() {
        output.note(
            "The words read a machine from a disk or bucket once that has the machine's next backup. No log records \
             such a read.",
        );
    }
    if change.upgrades_to_hybrid() {
        output.note(&format!(
            "The hybrid key protects a machine's later backups once the machine has new keys. Run {} on each. \
             Earlier backups stay exposed to a future quantum computer.",
            command!("nuthatch key rotate").as_written()
        ));
    } else if change.recipient.is_some() && !change.is_hybrid() {
        output.note(&super::missing_hybrid_key_advice(report.domain, change.is_recovery_key()));
    }
    if change.replaces_key() {
        output.note(&format!(
            "Keep the old {}. Only it decrypts a machine that has not accepted the new one, such as a lost machine, \
             and the escrowed keys in {}.",
            key_noun(change.was_recovery_key),
            retired::lagging_copies(copies)
        ));
    }
}

/// Returns the key to set, or `None` to remove the domain's key, and its binding key if it is to become a recovery key.
fn wanted_key(
    session: &OperatorSession,
    args: &EscrowSetArgs,
) -> Result<(Option<EscrowRecipient>, Option<BindingKey>), CliError> {
    let prepared = match (&args.kit_file, &args.key) {
        (Some(file), _) => Some(PreparedRecoveryKey::of(&kit::read_recovery_key(file)?.0)),
        (None, Some(given)) => kit::prepared_recovery_key(session, &given.key)?,
        (None, None) => None,
    };
    Ok(match prepared {
        Some(prepared) => (Some(prepared.recipient), Some(prepared.binding_key)),
        None => (args.key.clone(), None),
    })
}
