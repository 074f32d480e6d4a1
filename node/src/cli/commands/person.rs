//! People who are no admins.

use protocol::record::{Payload, Person, Role};
use serde_json::{Value, json};

use super::{
    args::{HomeArgs, PersonAdd, PersonRemove},
    choose, clients,
    session::OperatorSession,
};
use crate::{
    error::CliError,
    terminal::{human, output::Output, text},
};

/// `person add`.
pub async fn add(args: PersonAdd, output: Output) -> Result<(), CliError> {
    let person = OperatorSession::with(&args.home, async |session| {
        let role = match (args.role.as_str(), &args.client) {
            ("viewer", None) => Role::Viewer,
            ("operator", None) => Role::Operator,
            ("owner", Some(client)) => Role::Owner(clients::find(session, client).await?.enrollment.client),
            _ => return Err(CliError::usage("--client is for an owner: the other roles are about all machines")),
        };
        let (_, keyset) = session.operator.keyset().await?;
        if keyset
            .admins
            .iter()
            .map(|admin| admin.key)
            .chain(keyset.orchestrators.iter().map(|node| node.key))
            .any(|key| key == args.key)
        {
            return Err(CliError::invalid(
                "this key is an admin's or an orchestrator's, and a role would take nothing from it",
            ));
        }
        if session.operator.people().await?.iter().any(|other| other.name == args.name && other.key != args.key) {
            return Err(CliError::invalid(format!("somebody with another key is called {:?}", args.name))
                .hint("Remove that one first."));
        }
        let expires = session.env().clock.now().plus_secs(args.expires.as_secs());
        let person =
            Person { key: args.key, name: args.name.clone(), role: Some(role), expires, more: Default::default() };
        session.operator.submit(vec![Payload::Person(person.clone())]).await?;
        Ok(person)
    })
    .await?;
    output.result(object(&person), || {
        format!("{} is {} until {}.", text::safe(&person.name), role(&person), human::time(person.expires))
    });
    Ok(())
}

/// `person remove`.
pub async fn remove(args: PersonRemove, output: Output) -> Result<(), CliError> {
    let person = OperatorSession::with(&args.home, async |session| {
        let all = session.operator.people().await?;
        let person = choose::choose(
            &all,
            &args.person,
            "person",
            "nuthatch person list",
            |it| &it.name,
            |it| it.key.to_string(),
        )?;
        session.operator.submit(vec![Payload::Person(Person { role: None, ..person.clone() })]).await?;
        Ok(person.clone())
    })
    .await?;
    output.result(json!({ "name": person.name, "key": person.key.to_string() }), || {
        format!(
            "{} has no role any more, and orders of theirs that wait are not carried out.",
            text::safe(&person.name)
        )
    });
    Ok(())
}

/// `person list`.
pub async fn list(home: &HomeArgs, output: Output) -> Result<(), CliError> {
    let mut all = OperatorSession::with(home, async |session| Ok(session.operator.people().await?)).await?;
    all.sort_by(|one, other| one.name.cmp(&other.name));
    output.result(json!({ "people": all.iter().map(object).collect::<Vec<_>>() }), || {
        let mut rows = vec![["NAME", "KEY", "ROLE", "UNTIL"].map(String::from).to_vec()];
        rows.extend(
            all.iter().map(|it| vec![text::safe(&it.name).into(), it.key.short(), role(it), human::time(it.expires)]),
        );
        if all.is_empty() { "Nobody but the admins: nuthatch admin list".into() } else { human::columns(&rows, &[]) }
    });
    Ok(())
}

/// What somebody is.
pub fn role(person: &Person) -> String {
    match person.role {
        Some(Role::Viewer) => "viewer".into(),
        Some(Role::Operator) => "operator".into(),
        Some(Role::Owner(client)) => format!("owner of {}", client.short()),
        None => "without a role".into(),
    }
}

fn object(person: &Person) -> Value {
    let client = if let Some(Role::Owner(client)) = person.role { Some(client.to_string()) } else { None };
    let role = if client.is_some() { "owner".into() } else { role(person) };
    json!({ "name": person.name, "key": person.key.to_string(), "role": role, "client": client, "expires_ms": person.expires.0 })
}
