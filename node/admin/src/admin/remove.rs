//! The `admin remove` command.

use std::{collections::BTreeSet, time::Duration};

use actors_operator::AdminRemoval;
use node_host::{human, text};
use node_session::{
    command,
    error::CliError,
    lookup::{choose, choose::PreviewJson},
    options::args::RootChangeArgs,
    session::{OperatorSession, resumable_error},
    terminal::{json_help, output::CommandOutput},
};
use protocol::record::{Payload, Record, SecretId, Subject};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    person,
    policy::{
        amendment::PendingAmendment,
        consequences::{ConsequencesReport, PolicyConsequences},
    },
};

/// The most records that the text lists one by one.
const RECORDS_SHOWN_MAX: usize = 40;
/// The digits of an id that the text shows.
const SHORT_ID_DIGITS: usize = 8;
/// The longest time for which the preview of the policies may delay the removal of a stolen key.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(20);

/// Remove an admin and stop trusting their key.
///
/// The admin's signatures become invalid. Their records that are still in force are first signed again with your key,
/// so nothing changes for anyone else. This needs the root key. Without --yes it only lists those records.
///
/// If the admin's key may have been stolen, read that list, and use --except for anything that a thief may have signed.
/// An earlier version of such a record, signed by another admin, then applies again.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<AdminRemoveReport<'_>>>("\
Examples:
  nuthatch admin remove bob
  nuthatch admin remove bob --yes
  nuthatch admin remove bob --except 3fa2c01b --yes"))]
pub struct AdminRemoveArgs {
    /// The admin's name, or a prefix of their key.
    #[arg(value_name = "ADMIN")]
    admin: String,
    /// Do not sign the record with this id prefix again. Can be repeated.
    #[arg(long, value_name = "ID")]
    except: Vec<String>,
    #[command(flatten)]
    change: RootChangeArgs,
}

#[derive(Serialize, JsonSchema)]
struct AdminRemovalPlan<'a> {
    name: &'a str,
    key: String,
    signed: Vec<SignedRecordJson>,
    /// The consequences of `--except policies`, if they are known.
    policies: Option<ConsequencesReport>,
}

#[derive(Serialize, JsonSchema)]
struct SignedRecordJson {
    id: String,
    what: String,
    again: bool,
}

#[derive(Serialize, JsonSchema)]
struct AdminRemoveReport<'a> {
    acted: bool,
    #[serde(flatten)]
    plan: AdminRemovalPlan<'a>,
    keyset: u64,
    signed_again: usize,
}

pub(super) async fn run(args: AdminRemoveArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.change.home, async |session| remove(session, &args, output).await).await
}

async fn remove(session: &OperatorSession, args: &AdminRemoveArgs, output: CommandOutput) -> Result<(), CliError> {
    let _guard = session.home.lock()?;
    let (_, keyset) = session.operator.keyset().await?;
    let list_command = "nuthatch admin list";
    let admin = choose::choose(
        &keyset.admins,
        &args.admin,
        "admin",
        list_command,
        |admin| &admin.name,
        |admin| admin.key.to_string(),
    )?;
    let departure = session.operator.plan_admin_removal(admin).await?;
    let signed_records: Vec<&Record> = departure.signed_records().collect();
    let excepted_subjects = resolve_exceptions(&signed_records, &args.except)?;
    let reverted = if excepted_subjects.contains(&Subject::Policies) {
        let is_dry = !args.change.yes;
        Box::pin(preview_policies(session, &departure, is_dry, output)).await
    } else {
        None
    };
    let policies = reverted.as_ref().map(PolicyConsequences::report);

    let is_kept = |record: &Record| !excepted_subjects.contains(&record.subject());
    let records_json = signed_records.iter().map(|record| SignedRecordJson {
        id: subject_id(record),
        what: describe_record(record),
        again: is_kept(record),
    });
    let plan =
        AdminRemovalPlan { name: &admin.name, key: admin.key.to_string(), signed: records_json.collect(), policies };
    let (kept, dropped): (Vec<&Record>, Vec<&Record>) = signed_records.into_iter().partition(|record| is_kept(record));
    let name = text::escape_controls(&admin.name);
    let would = describe_steps(&name, &kept, &dropped, |record| departure.has_other_author(record.subject()));
    if !choose::proceed_or_preview(output, args.change.yes, &would, &plan) {
        if let Some(consequences) = &reverted {
            consequences.print_as_notes(output);
        }
        return Ok(());
    }

    // The admin may have signed more since the preview, so the result lists the records too.
    let kept_lines: String =
        kept.iter().take(RECORDS_SHOWN_MAX).map(|record| format!("\n  {}", record_line(record))).collect();
    let root = args.change.root.unlock(session)?;
    let departure = departure.refresh().await?;
    let changed = departure.remove(&excepted_subjects, &root).await.map_err(resumable_error)?;
    output.result(
        AdminRemoveReport { acted: true, plan, keyset: changed.keyset, signed_again: changed.signed_again },
        || {
            let records = human::counted(changed.signed_again as u64, "record");
            format!("Removed the admin {name}, and signed {records} again.{kept_lines}")
        },
    );
    if let Some(consequences) = &reverted {
        consequences.print_as_notes(output);
    }
    output.note(&format!(
        "The removed admin still knows the domains' secrets. If the key may be in other hands, run {} for each \
         domain. Also replace each storage credential that was on that machine, with {}.",
        command!("nuthatch domain rotate"),
        command!("nuthatch storage add --adopt")
    ));
    Ok(())
}

/// The preview. The `kept` records are signed again, and the `dropped` ones are not.
fn describe_steps(
    name: &str,
    kept: &[&Record],
    dropped: &[&Record],
    has_earlier_version: impl Fn(&Record) -> bool,
) -> Vec<String> {
    let mut would = vec![format!("remove the admin {name}, and stop trusting their past and future signatures")];
    for &record in dropped {
        let effect = if has_earlier_version(record) { "an earlier version applies" } else { "it is deleted" };
        would.push(format!("leave out {}: {effect}", record_line(record)));
    }
    for &record in kept.iter().take(RECORDS_SHOWN_MAX) {
        would.push(format!("sign again with your key: {}", record_line(record)));
    }
    if kept.len() > RECORDS_SHOWN_MAX {
        let others = human::counted((kept.len() - RECORDS_SHOWN_MAX) as u64, "other record");
        would.push(format!("sign {others} again (--json lists all)"));
    }
    would
}

/// Previews the return to the policies that another admin has signed. A failure does not prevent the removal.
async fn preview_policies(
    session: &OperatorSession,
    departure: &AdminRemoval<'_>,
    is_dry: bool,
    output: CommandOutput,
) -> Option<PolicyConsequences> {
    let preview = async {
        let (before, after) = departure.reverted_policies().ok()?;
        let amendment = PendingAmendment::new(session, "", is_dry).await.ok()?;
        Some(amendment.preview(&before, &after).await)
    };
    let consequences = tokio::time::timeout(PREVIEW_TIMEOUT, Box::pin(preview)).await.ok().flatten();
    if consequences.is_none() {
        output.note("Warning: The effects of the earlier policies on the machines could not be determined.");
    }
    consequences
}

/// Resolves the id prefixes of `--except` to the subjects that are not to be signed again. Each prefix must match
/// exactly one id.
fn resolve_exceptions(signed: &[&Record], except: &[String]) -> Result<BTreeSet<Subject>, CliError> {
    let mut subjects = BTreeSet::new();
    for prefix in except {
        let prefix = prefix.to_lowercase();
        let may_be_prefix = prefix.len() >= 4;
        let matches_prefix = |record: &&&Record| {
            subject_id(record) == prefix || (may_be_prefix && subject_id(record).starts_with(&prefix))
        };
        let matching: Vec<&&Record> = signed.iter().filter(matches_prefix).collect();
        let ids: BTreeSet<String> = matching.iter().map(|record| subject_id(record)).collect();
        if ids.len() != 1 {
            let count = if ids.is_empty() { "no record" } else { "more than one record" };
            return Err(CliError::not_found(format!(
                "{count} signed by this admin has the id prefix {prefix:?}: run without --except and --yes to list them"
            )));
        }
        subjects.extend(matching.into_iter().map(|record| record.subject()));
    }
    Ok(subjects)
}

fn record_line(record: &Record) -> String {
    format!("{} ({:.SHORT_ID_DIGITS$})", describe_record(record), subject_id(record))
}

/// The id of a record's subject. A secret has the id of its storage or domain.
fn subject_id(record: &Record) -> String {
    match record.subject() {
        Subject::Secret(SecretId::StorageMinting(id) | SecretId::StorageLocation(id, _)) => id.to_string(),
        Subject::Secret(SecretId::DomainIndex(id)) => id.to_string(),
        Subject::Policies => "policies".into(),
        subject => format!("{:?}", subject.parts().1),
    }
}

fn describe_record(record: &Record) -> String {
    let because =
        |reason: &str| if reason.is_empty() { String::new() } else { format!(", {}", text::escape_controls(reason)) };
    match record.payload() {
        Payload::Domain(domain) => format!("domain {}", text::escape_controls(&domain.name)),
        Payload::Storage(storage) => {
            format!("storage {} at {}", text::escape_controls(&storage.name), text::escape_controls(&storage.endpoint))
        }
        Payload::Token(terms) => match terms.recovery {
            Some(recovery) => {
                format!("recovery token {}, for client {}", text::escape_controls(&terms.name), recovery.client.short())
            }
            None => format!("token {}, for {} clients", text::escape_controls(&terms.name), terms.uses),
        },
        Payload::ClientName(named) => format!("the name {} of a client", text::escape_controls(&named.name)),
        Payload::Silence(silence) => format!("the silence of the alerts about client {}", silence.client.short()),
        Payload::AcceptedImports(payload) => {
            format!("retention for the imported snapshots of client {}", payload.client.short())
        }
        Payload::ReleasedHolds(payload) => format!("the release of the holds of client {}", payload.client.short()),
        Payload::EscrowExport(_) => "the note of an export of escrowed keys".into(),
        Payload::ClientRevocation(revocation) => format!("the revocation of a client{}", because(&revocation.reason)),
        Payload::TokenRevocation(revocation) => format!("the revocation of a token{}", because(&revocation.reason)),
        Payload::AdminSecrets(secrets) => format!("the secrets of a domain, up to generation {}", secrets.generation),
        Payload::MemberSecrets(_) => "a domain's secrets for one member".into(),
        Payload::Secret(secret) => match secret.id {
            SecretId::StorageMinting(_) | SecretId::StorageLocation(..) => "the credential of a storage".into(),
            SecretId::DomainIndex(_) => "the index key of a domain".into(),
        },
        Payload::Policies(index) => {
            format!("policy revision {}; see {}", index.number, command!("nuthatch policy history").as_written())
        }
        Payload::Target(target) => format!("the alert target {}", text::escape_controls(&target.name)),
        Payload::Person(payload) => {
            format!("{} as {}", text::escape_controls(&payload.name), person::role_text(payload))
        }
        Payload::Keyset(_) | Payload::Address(_) | Payload::Policy(_) | Payload::Order(_) | Payload::Unknown(..) => {
            "another record".into()
        }
    }
}
