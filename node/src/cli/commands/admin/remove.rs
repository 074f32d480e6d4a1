//! Adding, removing and listing admins.

use std::collections::BTreeSet;

use actors::client::Trust;
use protocol::{
    failure::Failure,
    ids::PublicKey,
    record::{Admin, Payload, Record, SecretId, Subject},
};
use serde_json::json;

use super::{
    args::{AdminAdd, AdminCreate, AdminRemove, HomeArgs},
    choose,
    orchestrators::{again, root_key},
    session::{OperatorSession, operator_env},
};
use crate::{
    error::CliError,
    home::Home,
    terminal::{human, output::Output, text},
};

/// `admin create`.
pub async fn create(args: AdminCreate, output: Output) -> Result<(), CliError> {
    let path = args.home.path()?;
    let real = operator_env(&path).await?;
    let made = || -> Result<PublicKey, CliError> {
        let home = Home::of(real.env());
        let _guard = home.lock()?;
        home.check_vacant()?;
        home.protect(&path)?;
        let seed = home.create_admin_key(&args.name, &*real.env().rng)?;
        let trust = Trust::new(args.root, 0, args.orchestrators.clone());
        home.save_cluster("cluster", &trust)?;
        Ok(protocol::crypto::sign::Signer::from_seed(&seed).public())
    };
    let made = made();
    real.close().await;
    let key = made?;
    output.result(json!({ "name": args.name, "key": key.to_string(), "home": path }), || {
        format!(
            "Made a key for {}, in {}.\nWhoever has the root key lets it in: nuthatch admin add {word} {key}\nOr an admin gives it a role: nuthatch person add {word} {key} --role viewer",
            text::safe(&args.name),
            path.display(),
            word = text::word(&args.name)
        )
    });
    Ok(())
}

/// `admin add`.
pub async fn add(args: AdminAdd, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let done = async {
        let _guard = session.home.lock()?;
        let root = root_key(&session, args.root.passphrase_file.as_deref())?;
        let admin = Admin::new(&args.name, args.key);
        session.operator.add_admin(admin, &root).await.map_err(again)
    };
    let done = done.await;
    let changed = session.close(done).await?;
    let object = json!({ "name": changed.admin.name, "key": changed.admin.key.to_string(), "keyset": changed.keyset });
    output.result(object, || format!("{} is an admin, by keyset {}.", text::safe(&changed.admin.name), changed.keyset));
    Ok(())
}

/// `admin remove`.
pub async fn remove(args: AdminRemove, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&args.home.path()?).await?;
    let done = remove_in(&session, &args, output).await;
    session.close(done).await
}

async fn remove_in(session: &OperatorSession, args: &AdminRemove, output: Output) -> Result<(), CliError> {
    let _guard = session.home.lock()?;
    let (_, keyset) = session.operator.keyset().await?;
    let admin = choose::choose(
        &keyset.admins,
        &args.admin,
        "admin",
        "nuthatch admin list",
        |admin| &admin.name,
        |admin| admin.key.to_string(),
    )?;
    let leaving = session.operator.leaving(admin).await?;
    let signed: Vec<&Record> = leaving.signed().collect();
    let except = chosen(&signed, &args.except)?;
    let shown = signed
        .iter()
        .map(|record| json!({ "id": id(record), "what": what(record), "again": !except.contains(&record.subject()) }));
    let mut object = json!({ "name": admin.name, "key": admin.key.to_string(), "signed": shown.collect::<Vec<_>>() });
    let name = text::safe(&admin.name);
    let mut would = vec![format!("cut {name} off, and believe nothing that it signs or signed")];
    would.extend(signed.iter().filter(|record| except.contains(&record.subject())).map(|record| {
        let rest = if leaving.has_other(record.subject()) { "what others said before counts" } else { "it is gone" };
        format!("leave out {}: {rest}", listed(record))
    }));
    let kept: Vec<&&Record> = signed.iter().filter(|record| !except.contains(&record.subject())).collect();
    would.extend(kept.iter().take(SHOWN_MAX).map(|record| format!("sign again with your key {}", listed(record))));
    if let Some(more) = kept.len().checked_sub(SHOWN_MAX).filter(|more| *more > 0) {
        would.push(format!("sign again {} (--json shows all)", human::counted(more as u64, "other record")));
    }
    if !choose::decided(output, args.yes, &would, object.clone()) {
        return Ok(());
    }
    // It may have signed more since somebody looked.
    let listed: String = kept.iter().take(SHOWN_MAX).map(|record| format!("\n  {}", listed(record))).collect();
    let root = root_key(session, args.root.passphrase_file.as_deref())?;
    let leaving = leaving.again().await?;
    let changed = leaving.remove(&except, &root).await.map_err(again)?;
    object["acted"] = true.into();
    object["keyset"] = changed.keyset.into();
    object["signed_again"] = changed.signed_again.into();
    output.result(object, || {
        let again = human::counted(changed.signed_again as u64, "record");
        format!("{name} is no admin any more. Signed again: {again}.{listed}")
    });
    output.note("It knows the domains' secrets. If it may be in other hands, run `nuthatch domain rotate` for each, and make a new credential for each storage whose old one lay on that machine: `nuthatch storage add --adopt`.");
    Ok(())
}

/// Records that are shown one by one before they are signed again.
const SHOWN_MAX: usize = 40;
/// Digits of an id that are shown.
const SHORT: usize = 8;

/// The records that are not to be signed again.
fn chosen(signed: &[&Record], except: &[String]) -> Result<BTreeSet<Subject>, CliError> {
    let mut chosen = BTreeSet::new();
    for wanted in except {
        let wanted = wanted.to_lowercase();
        let is_meant = |record: &&&Record| id(record) == wanted || wanted.len() >= 4 && id(record).starts_with(&wanted);
        let meant: Vec<&&Record> = signed.iter().filter(is_meant).collect();
        let ids: BTreeSet<String> = meant.iter().map(|record| id(record)).collect();
        if ids.len() != 1 {
            let what = if ids.is_empty() { "nothing" } else { "more than one thing" };
            return Err(Failure::not_found(format!(
                "{what} that this admin has signed has an id that begins with {wanted:?}: without --yes the list is shown"
            ))
            .into());
        }
        chosen.extend(meant.into_iter().map(|record| record.subject()));
    }
    Ok(chosen)
}

/// A record as the list shows it.
fn listed(record: &Record) -> String {
    format!("{} ({:.SHORT$})", what(record), id(record))
}

/// The id of what a record is about. A secret has that of what it opens.
fn id(record: &Record) -> String {
    match record.subject() {
        Subject::Secret(SecretId::StorageMinting(id)) => id.to_string(),
        Subject::Secret(SecretId::DomainIndex(id)) => id.to_string(),
        Subject::Policies => "policies".into(),
        subject => format!("{:?}", subject.parts().1),
    }
}

/// What a record says, in a few words.
fn what(record: &Record) -> String {
    let because = |reason: &str| if reason.is_empty() { String::new() } else { format!(", {}", text::safe(reason)) };
    match record.payload() {
        Payload::Domain(domain) => format!("domain {}", text::safe(&domain.name)),
        Payload::Storage(storage) => {
            format!("storage {} at {}", text::safe(&storage.name), text::safe(&storage.endpoint))
        }
        Payload::Token(terms) => format!("token {}, for {} clients", text::safe(&terms.name), terms.uses),
        Payload::ClientName(named) => format!("the name {} of a client", text::safe(&named.name)),
        Payload::ClientRevocation(ended) => format!("the end of a client{}", because(&ended.reason)),
        Payload::TokenRevocation(ended) => format!("the end of a token{}", because(&ended.reason)),
        Payload::AdminSecrets(secrets) => format!("the secrets of a domain, up to generation {}", secrets.generation),
        Payload::MemberSecrets(_) => "a domain's secrets for one member".into(),
        Payload::Secret(secret) => match secret.id {
            SecretId::StorageMinting(_) => "the credential of a storage".into(),
            SecretId::DomainIndex(_) => "the index key of a domain".into(),
        },
        Payload::Policies(index) => {
            format!("the policies of number {}: look at `nuthatch policy history`", index.number)
        }
        Payload::Target(target) => format!("the target {} of alerts", text::safe(&target.name)),
        Payload::Person(person) => format!("{} as {}", text::safe(&person.name), super::people::role(person)),
        Payload::Keyset(_) | Payload::Address(_) | Payload::Policy(_) | Payload::Order(_) | Payload::Unknown(..) => {
            "something".into()
        }
    }
}

/// `admin list`.
pub async fn list(home: &HomeArgs, output: Output) -> Result<(), CliError> {
    let session = OperatorSession::open(&home.path()?).await?;
    let keyset = session.operator.keyset().await.map_err(CliError::from);
    let (me, Trust { root, later_root, .. }) = (session.operator.key(), session.operator.trust());
    let (number, keyset) = session.close(keyset).await?;
    let admins = keyset
        .admins
        .iter()
        .map(|admin| json!({ "name": admin.name, "key": admin.key.to_string(), "me": admin.key == me }));
    let object = json!({ "keyset": number, "root": root.to_string(), "later_root": later_root.map(|key| key.to_string()), "admins": admins.collect::<Vec<_>>() });
    output.result(object, || {
        let mut rows = vec![["NAME", "KEY", ""].map(String::from).to_vec()];
        rows.extend(keyset.admins.iter().map(|admin| {
            let me = if admin.key == me { "this directory" } else { "" };
            vec![text::safe(&admin.name).into_owned(), admin.key.to_string(), me.to_owned()]
        }));
        let later =
            later_root.map(|key| format!("\nIt names the cluster, and was followed by: {key}")).unwrap_or_default();
        format!("{}\n\nRoot key: {root}{later}", human::columns(&rows, &[]))
    });
    Ok(())
}
