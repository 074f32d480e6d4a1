//! `nuthatch escrow set`: sets or removes a domain's escrow key or recovery key.

use std::path::PathBuf;

use node_host::{human, text};
use node_session::{
    error::CliError,
    keys::{custody::noun, kit, retired},
    lookup::choose,
    options::args::RootChangeArgs,
    session::OperatorSession,
    terminal::{json_help, output::Output},
};
use protocol::{
    format::{escrow::EscrowKey, recovery_key::BindingKey},
    replicated::Ownership,
};
use schemars::JsonSchema;
use serde::Serialize;

const UNAUDITED: &str = "let the words read every machine that has accepted them from any storage or copy, without \
    the cluster and without an entry in the audit log. Machines that have accepted them earlier are \
    not asked again, so tell their owners";

/// Set or remove a domain's escrow key or recovery key.
///
/// The domain's machines encrypt the keys to their backups for the escrow key. Company machines do so at once or with
/// their next backup, and personal machines only after `escrow consent`. On a machine that enrolls later, `enroll`
/// asks on a terminal, and otherwise accepts the key with a notice. Escrow alone gives read access only; replacing a
/// machine also takes an admin's recovery token.
///
/// A recovery key also reads the machines' backups directly from every storage and copy, which leaves no entry in the
/// audit log. A key counts as one if `escrow create --words` has just made it here, or if you give its words with
/// --kit-file. That also turns it on for a recovery key from release 0.4.0 or earlier.
///
/// This needs the root key. Without --yes, the command only shows a preview.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<choose::Preview<Report<'_>>>("\
Examples:
  nuthatch escrow set laptops nuthatch-escrow-key-ae... --yes
  nuthatch escrow set home --kit-file - --yes
  nuthatch escrow set laptops --off --yes"))]
pub struct Args {
    /// The domain's name.
    domain: String,
    /// The public key that `escrow create` printed.
    #[arg(required_unless_present_any = ["off", "kit_file"])]
    key: Option<EscrowKey>,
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
struct Report<'a> {
    acted: bool,
    domain: &'a str,
    key: Option<String>,
    company: u64,
    personal: u64,
    /// Whether it is a recovery key, which reads the storage without the cluster.
    is_recovery_key: bool,
}

pub async fn run(args: Args, output: Output) -> Result<(), CliError> {
    OperatorSession::with(&args.change.home, async |session| set(session, &args, output).await).await
}

async fn set(session: &OperatorSession, args: &Args, output: Output) -> Result<(), CliError> {
    let domain = session.domain(&args.domain).await?;
    let members = session.members(&domain).await?;
    let company =
        members.iter().filter(|member| member.custody().is_some_and(|one| one.ownership == Ownership::Company)).count();
    let (company, personal) = (company as u64, (members.len() - company) as u64);
    let name = text::safe(&domain.name);
    let (key, binding_key) = wanted_key(session, args)?;
    let old = domain.verified_escrow(&session.operator.trust().newest_root());
    let is_same = old.as_ref().is_some_and(|old| Some(old.key) == key);
    let was_recovery_key = old.as_ref().is_some_and(|old| old.binding().is_some());
    let is_recovery_key = binding_key.is_some() || is_same && was_recovery_key;

    let mut would = match key {
        Some(_) if is_same => vec![format!("keep this key for {name}, with the machines that have accepted it")],
        Some(_) => vec![
            format!(
                "let the holders of this key decrypt all backups of {} in {name}",
                human::counted(company, "company machine")
            ),
            format!(
                "request the same from {}, where the owner must run `nuthatch escrow consent`",
                human::counted(personal, "personal machine")
            ),
            "apply the key to every machine that enrolls later, unless its owner declines".into(),
        ],
        None => vec![
            format!("stop the machines in {name} from encrypting their keys for its {}", noun(was_recovery_key)),
            "leave the keys that they have encrypted, which decrypt a machine's backups until it \
             runs `nuthatch key rotate`"
                .into(),
        ],
    };
    would.extend(is_recovery_key.then(|| UNAUDITED.into()));
    let copies = retired::copy_names(session).await?;
    let report = Report {
        acted: args.change.yes,
        domain: &domain.name,
        key: key.map(|key| key.to_string()),
        company,
        personal,
        is_recovery_key,
    };
    if !choose::decided(output, args.change.yes, &would, &report) {
        return Ok(());
    }

    let root = args.change.root.unlock(session)?;
    match key.zip(binding_key) {
        Some((key, binding_key)) => kit::set_recovery_key(session, &domain.id, key, &binding_key, &root).await?,
        None => session.operator.set_escrow(&domain.id, key, &root).await?,
    }
    output.result(report, || match key {
        Some(_) => format!(
            "Set the {} of {name}. `nuthatch domain explain {}` shows which machines use it.",
            noun(is_recovery_key),
            text::word(&domain.name)
        ),
        None => format!("The domain {name} now has no {}.", noun(was_recovery_key)),
    });
    if is_recovery_key {
        output.note(
            "The words read a machine from a disk or bucket once that has the machine's next backup. No log records \
             such a read. Machines with release 0.4.0 or earlier must be upgraded first.",
        );
    }
    if old.is_some() && key.is_some() && !is_same {
        output.note(&format!(
            "Keep the old {}. Only it decrypts a machine that has not accepted the new one, such as a lost machine, \
             and the escrowed keys in {}.",
            noun(was_recovery_key),
            retired::lagging_copies(&copies)
        ));
    }
    Ok(())
}

/// The key to set, and its binding key if it is to become a recovery key.
fn wanted_key(session: &OperatorSession, args: &Args) -> Result<(Option<EscrowKey>, Option<BindingKey>), CliError> {
    match (&args.kit_file, args.key) {
        (Some(file), _) => {
            let (words, public) = kit::read_recovery_key(file)?;
            Ok((Some(public), Some(BindingKey::of(&words))))
        }
        (None, Some(key)) => Ok((Some(key), kit::prepared_binding_key(session, &key)?)),
        (None, None) => Ok((None, None)),
    }
}
