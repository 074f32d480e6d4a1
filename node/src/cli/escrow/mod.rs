//! Escrow: the company can open a machine's backups, with a key whose private half is offline.

mod offline;

use actors::client::Client;
use control::keys::Consent;
use protocol::{
    decided::{Custody, Ownership},
    format::escrow::REQUEST,
};
use serde_json::json;

pub use self::offline::{create, recover};
use super::{
    args::{EscrowConsent, EscrowRequest, EscrowSet},
    choose, clients,
    root::root_key,
    session::OperatorSession,
};
use crate::{
    error::CliError,
    terminal::{
        human,
        output::{Output, write_new},
        text,
    },
};

/// `escrow set`.
pub async fn set(args: EscrowSet, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let done = set_in(&session, &args, output).await;
    session.close(done).await
}

async fn set_in(session: &OperatorSession, args: &EscrowSet, output: Output) -> Result<(), CliError> {
    let domain = session.domain(&args.domain).await?;
    let members = session.members(&domain).await?;
    let company =
        members.iter().filter(|member| member.custody().is_some_and(|one| one.ownership == Ownership::Company)).count();
    let (company, personal) = (company as u64, (members.len() - company) as u64);
    let (name, machines) = (text::safe(&domain.name), |count| human::counted(count, "machine"));
    let would = match args.key {
        Some(_) => vec![
            format!(
                "let whoever has this key's private half read all backups of the company's {} in {name}",
                machines(company)
            ),
            format!("ask the same of {} that people own: there `nuthatch escrow consent` says yes", machines(personal)),
            "do so for each machine that joins from now on, and tell it then".into(),
        ],
        None => vec![
            format!("have no machine in {name} seal anything to an escrow key any more"),
            "leave what was sealed: that opens a machine's backups until `nuthatch key rotate` is run there".into(),
        ],
    };
    let key = args.key.map(|key| key.to_string());
    let mut object = json!({ "domain": domain.name, "key": key, "company": company, "personal": personal });
    if !choose::decided(output, args.yes, &would, object.clone()) {
        return Ok(());
    }
    let root = root_key(session, args.root.passphrase_file.as_deref())?;
    session.operator.set_escrow(&domain.id, args.key, &root).await?;
    object["acted"] = true.into();
    output.result(object, || match args.key {
        Some(_) => format!("{name} has an escrow key. `nuthatch client list` shows who has followed."),
        None => format!("{name} has no escrow key."),
    });
    Ok(())
}

/// `escrow consent`.
pub async fn consent(args: EscrowConsent, output: Output) -> Result<(), CliError> {
    let mut session = args.data.open().await?;
    let done = consent_in(&mut session.client, &args, output).await;
    session.close(done).await
}

async fn consent_in(client: &mut Client, args: &EscrowConsent, output: Output) -> Result<(), CliError> {
    let ownership = client.profile().consent.ownership;
    if ownership == Ownership::Company {
        return Err(CliError::invalid(
            "this machine has joined as the company's, and follows its domain without being asked",
        ));
    }
    let (escrow, would) = match (args.withdraw, client.escrow_asked().await?) {
        (true, _) => (None, "seal nothing more to an escrow key".to_owned()),
        (false, Some(key)) => (
            Some(key),
            format!("let whoever has the private half of {key} read all backups of this machine, earlier ones too"),
        ),
        (false, None) => {
            return Err(CliError::invalid("this machine's domain has no escrow key: there is nothing to agree to"));
        }
    };
    let mut object = json!({ "key": escrow.map(|key| key.to_string()) });
    if !choose::decided(output, args.yes, &[would], object.clone()) {
        return Ok(());
    }
    client.consent(Consent { ownership, escrow }).await?;
    client.deposit().await?;
    object["acted"] = true.into();
    output.result(object, || match escrow {
        Some(_) => "This machine's keys are in escrow.".into(),
        None => "This machine seals nothing more to an escrow key.\nWhat it has sealed opens later backups too, until it has new keys: nuthatch key rotate".into(),
    });
    Ok(())
}

/// `escrow request`.
pub async fn request(args: EscrowRequest, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let found = async {
        let clients = match &args.client {
            Some(wanted) => vec![clients::find(&session, wanted).await?],
            None => session.operator.clients().await?,
        };
        let (mut text, mut names) = (String::new(), Vec::new());
        for enrollment in clients.into_iter().map(|client| client.enrollment) {
            let tenures = session.operator.tenures(enrollment.client).await?;
            let rings: Vec<_> = tenures.into_iter().filter_map(|tenure| tenure.ring).collect();
            if rings.iter().any(|ring| !ring.escrow.is_empty()) {
                text.extend(
                    rings.iter().map(|ring| format!("{} {}\n", REQUEST.write(1, ring), text::safe(&enrollment.name))),
                );
                names.push(enrollment.name);
            }
        }
        Ok((text, names))
    };
    let found = found.await;
    let (text, names) = session.close(found).await?;
    if names.is_empty() {
        let who = args.client.map_or("no client has".into(), |name| format!("{} has never", text::safe(&name)));
        return Err(CliError::not_found(format!("{who} sealed anything to an escrow key"))
            .hint("`nuthatch client list` shows who has."));
    }
    write_new(&args.output, &text)?;
    output.result(json!({ "clients": names, "output": args.output }), || {
        format!(
            "Wrote {}, for {}. Without the escrow key it opens nothing.\nNext, where the key's parts are: nuthatch escrow recover",
            text::safe_path(&args.output),
            human::counted(names.len() as u64, "client")
        )
    });
    Ok(())
}

/// Leaves a machine's key ring with the orchestrators. What fails here, its next backup does.
pub async fn deposit(client: &mut Client, output: Output) -> Option<Custody> {
    let deposited = client.deposit().await;
    let note = |failure: &_| {
        output.note(&format!("Note: the orchestrators get this machine's key ring with its next backup: {failure}"))
    };
    deposited.inspect_err(note).ok()
}

/// Who, beside the machine, can open a client's backups, in a word or two.
pub fn recovery(custody: Option<Custody>) -> &'static str {
    match custody.map(|custody| (custody.kit_kept, custody.escrow.is_some())) {
        Some((true, true)) => "kit, escrow",
        Some((true, false)) => "kit",
        Some((false, true)) => "escrow",
        Some((false, false)) | None => "no kit",
    }
}
