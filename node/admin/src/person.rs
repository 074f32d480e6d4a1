//! The `person` command: roles for people who are not admins.

use std::time::Duration;

use node_host::{human, text};
use node_session::{
    command,
    error::{CliError, CommandExit},
    lookup::{choose, clients},
    options::{args::HomeArgs, value_parsers},
    session::OperatorSession,
    settings::units,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    ids::PublicKey,
    record::{Payload, Person, Role},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Give people limited roles, such as read-only access.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each variant's arguments carry its help")]
pub enum PersonCommand {
    Add(PersonAddArgs),
    Remove(PersonRemoveArgs),
    List(PersonListArgs),
}

/// Runs a `person` subcommand.
pub async fn run(command: PersonCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        PersonCommand::Add(args) => add(args, output).await?,
        PersonCommand::Remove(args) => remove(args, output).await?,
        PersonCommand::List(args) => list(args, output).await?,
    }
    Ok(CommandExit::Success)
}

/// Give a person a role for a limited time, or renew it.
///
/// A viewer can see the cluster, its clients, its policies and its alerts. An operator can also give orders, but
/// cannot change any settings. An owner can see one machine and give it orders. No role has access to secrets.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PersonJson<'_>>("\
Examples:
  nuthatch person add helpdesk KEY --role operator --expires 90d
  nuthatch person add ada KEY --role owner --client ada-laptop"))]
pub struct PersonAddArgs {
    /// The person's name.
    #[arg(value_parser = value_parsers::label)]
    name: String,
    /// The public key that `nuthatch admin create` printed on the person's machine.
    key: PublicKey,
    /// The role to give.
    #[arg(long, value_parser = value_parsers::keyword(["viewer", "operator", "owner"]), ignore_case = true)]
    role: String,
    /// The machine that an owner owns.
    #[arg(long, required_if_eq("role", "owner"))]
    client: Option<String>,
    /// The time after which the role expires.
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = units::lifetime)]
    expires: Duration,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct PersonJson<'a> {
    name: &'a str,
    key: String,
    role: String,
    client: Option<String>,
    expires_ms: u64,
}

impl<'a> PersonJson<'a> {
    fn of(person: &'a Person) -> Self {
        let (role, client) = match person.role {
            Some(Role::Owner(client)) => ("owner".into(), Some(client.to_string())),
            _ => (role_text(person), None),
        };
        Self { name: &person.name, key: person.key.to_string(), role, client, expires_ms: person.expires.0 }
    }
}

async fn add(args: PersonAddArgs, output: CommandOutput) -> Result<(), CliError> {
    let person = OperatorSession::with(&args.home, async |session| {
        let role = match (args.role.as_str(), &args.client) {
            ("viewer", None) => Role::Viewer,
            ("operator", None) => Role::Operator,
            ("owner", Some(client)) => Role::Owner(clients::find(session, client).await?.enrollment.client),
            _ => return Err(CliError::usage("--client needs --role owner; the other roles cover all machines")),
        };
        let (_, keyset) = session.operator.keyset().await?;
        let admins = keyset.admins.iter().map(|admin| admin.key);
        let orchestrators = keyset.orchestrators.iter().map(|node| node.key);
        if admins.chain(orchestrators).any(|key| key == args.key) {
            return Err(CliError::invalid("this key is an admin's or an orchestrator's, so a role would not limit it"));
        }
        let people = session.operator.people().await?;
        let is_name_taken = people.iter().any(|other| other.name == args.name && other.key != args.key);
        if is_name_taken {
            return Err(CliError::invalid(format!("a person with another key is already called {:?}", args.name))
                .hint(format!("Choose another name, or run {} first.", command!("nuthatch person remove"))));
        }
        let expires = session.env().clock.now().plus_secs(args.expires.as_secs());
        let person = Person {
            key: args.key,
            name: args.name.clone(),
            role: Some(role),
            expires,
            page: None,
            more: Default::default(),
        };
        session.operator.submit(vec![Payload::Person(person.clone())]).await?;
        Ok(person)
    })
    .await?;
    output.result(PersonJson::of(&person), || {
        format!(
            "{} has the role {} until {}.",
            text::escape_controls(&person.name),
            role_text(&person),
            human::time(person.expires)
        )
    });
    Ok(())
}

/// Take away a person's role.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PersonRemoveReport<'_>>("\
Example:
  nuthatch person remove ada"))]
pub struct PersonRemoveArgs {
    /// The person's name, or a prefix of their key.
    person: String,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct PersonRemoveReport<'a> {
    name: &'a str,
    key: String,
}

async fn remove(args: PersonRemoveArgs, output: CommandOutput) -> Result<(), CliError> {
    let person = OperatorSession::with(&args.home, async |session| {
        let people = session.operator.people().await?;
        let list_command = "nuthatch person list";
        let person = choose::choose(
            &people,
            &args.person,
            "person",
            list_command,
            |person| &person.name,
            |person| person.key.to_string(),
        )?;
        session.operator.submit(vec![Payload::Person(Person { role: None, ..person.clone() })]).await?;
        let (_, keyset) = session.operator.keyset().await?;
        // A web service has a role, and may also have an admin key under this name.
        let admin_name = format!("{}-admin", person.name);
        if keyset.admins.iter().any(|listed| listed.name == admin_name) {
            let quoted = text::shell_word(&admin_name);
            output.note(&format!(
                "Note: The admin key {quoted} stays valid until {}.",
                command!("nuthatch admin remove {}", admin_name)
            ));
        }
        Ok(person.clone())
    })
    .await?;
    output.result(PersonRemoveReport { name: &person.name, key: person.key.to_string() }, || {
        format!(
            "Removed the role of {}. Their pending orders will not be carried out.",
            text::escape_controls(&person.name)
        )
    });
    Ok(())
}

/// List the people who have a role.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PersonListReport<'_>>("\
Example:
  nuthatch person list"))]
pub struct PersonListArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct PersonListReport<'a> {
    people: Vec<PersonJson<'a>>,
}

async fn list(args: PersonListArgs, output: CommandOutput) -> Result<(), CliError> {
    let mut people = OperatorSession::with(&args.home, async |session| Ok(session.operator.people().await?)).await?;
    people.sort_by(|one, other| one.name.cmp(&other.name));
    output.result(PersonListReport { people: people.iter().map(PersonJson::of).collect() }, || {
        if people.is_empty() {
            return format!("Nobody has a role. To see the admins, run {}.", command!("nuthatch admin list"));
        }
        let mut rows = vec![["NAME", "KEY", "ROLE", "EXPIRES"].map(String::from).to_vec()];
        rows.extend(people.iter().map(|person| {
            vec![person.name.clone(), person.key.short(), role_text(person), human::time(person.expires)]
        }));
        human::columns(&rows, &[])
    });
    Ok(())
}

/// A person's role in words.
pub fn role_text(person: &Person) -> String {
    match person.role {
        Some(Role::Viewer) => "viewer".into(),
        Some(Role::Operator) => "operator".into(),
        Some(Role::Owner(client)) => format!("owner of {}", client.short()),
        None => "without a role".into(),
    }
}
