//! The `admin` command: creating keys for admins, and adding and listing admins.

mod recover;
mod remove;

use std::path::Path;

use actors_net::TrustAnchors;
use node_host::{human, text};
use node_session::{
    command,
    error::{CliError, CommandExit},
    home::OperatorHome,
    options::{
        args::{HomeArgs, RootKeyArgs},
        value_parsers,
    },
    session::{OperatorSession, operator_env, resumable_error},
    terminal::{json_help, output::CommandOutput},
};
use protocol::{crypto::sign::Signer, ids::PublicKey, record::Admin};
use schemars::JsonSchema;
use serde::Serialize;

/// Add, remove and list administrators.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each variant's arguments carry its help")]
pub enum AdminCommand {
    Create(AdminCreateArgs),
    Add(AdminAddArgs),
    Remove(remove::AdminRemoveArgs),
    Recover(recover::AdminRecoverArgs),
    List(AdminListArgs),
}

/// Runs an `admin` subcommand.
pub async fn run(command: AdminCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        AdminCommand::Create(args) => create(args, output).await?,
        AdminCommand::Add(args) => add(args, output).await?,
        AdminCommand::Remove(args) => remove::run(args, output).await?,
        AdminCommand::Recover(args) => recover::run(args, output).await?,
        AdminCommand::List(args) => list(args, output).await?,
    }
    Ok(CommandExit::Success)
}

/// Create an operator's directory and a key for another person.
///
/// Run this on that person's machine. It prints a public key. The holder of the root key then makes the person an
/// admin with `nuthatch admin add`, or any admin gives them a role with `nuthatch person add`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AdminCreateReport<'_>>("\
Example:
  nuthatch admin create bob --root 4be1... --orchestrator 10.0.0.1:7300"))]
pub struct AdminCreateArgs {
    /// The person's name.
    #[arg(value_parser = value_parsers::label)]
    name: String,
    /// The cluster's public root key, as `nuthatch admin list` shows it.
    #[arg(long, value_name = "KEY")]
    root: PublicKey,
    /// The address of an orchestrator. Can be repeated.
    #[arg(long = "orchestrator", value_name = "HOST:PORT", required = true)]
    orchestrators: Vec<String>,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct AdminCreateReport<'a> {
    name: &'a str,
    key: String,
    home: &'a Path,
}

async fn create(args: AdminCreateArgs, output: CommandOutput) -> Result<(), CliError> {
    let home_path = args.home.path()?;
    let real_env = operator_env(&home_path).await?;
    let create_key = || -> Result<PublicKey, CliError> {
        let home = OperatorHome::of(real_env.env());
        let _guard = home.lock()?;
        home.check_vacant()?;
        home.make_private(&home_path)?;
        let seed = home.create_admin_key(&args.name, &*real_env.env().rng)?;
        home.save_cluster("cluster", &TrustAnchors::new(args.root, 0, args.orchestrators.clone()))?;
        Ok(Signer::from_seed(&seed).public())
    };
    let key_result = create_key();
    real_env.close().await;
    let key = key_result?;
    output.result(AdminCreateReport { name: &args.name, key: key.to_string(), home: &home_path }, || {
        format!(
            "Created a key for {} in {}.\n\
             To make this person an admin, the holder of the root key runs: {}\n\
             To give them a role instead, an admin runs: {}",
            text::escape_controls(&args.name),
            home_path.display(),
            command!("nuthatch admin add {} {}", args.name, key).as_written().line(),
            command!("nuthatch person add {} {} --role viewer", args.name, key).as_written().line()
        )
    });
    Ok(())
}

/// Add an admin.
///
/// An admin can change policies, domains, storages and tokens, can revoke clients, and can decrypt the domains'
/// secrets. This command needs the root key.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AdminAddReport<'_>>("\
Example:
  nuthatch admin add bob 91d3..."))]
pub struct AdminAddArgs {
    /// The admin's name.
    #[arg(value_parser = value_parsers::label)]
    name: String,
    /// The public key that `nuthatch admin create` printed.
    key: PublicKey,
    #[command(flatten)]
    root: RootKeyArgs,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct AdminAddReport<'a> {
    name: &'a str,
    key: String,
    keyset: u64,
}

async fn add(args: AdminAddArgs, output: CommandOutput) -> Result<(), CliError> {
    let changed = OperatorSession::with(&args.home, async |session| {
        let _guard = session.home.lock()?;
        let root = args.root.unlock(session)?;
        session.operator.add_admin(Admin::new(&args.name, args.key), &root).await.map_err(resumable_error)
    })
    .await?;
    let name = &changed.admin.name;
    let keyset = changed.keyset;
    output.result(AdminAddReport { name, key: changed.admin.key.to_string(), keyset }, || {
        format!("{} is now an admin (keyset {keyset}).", text::escape_controls(name))
    });
    Ok(())
}

/// List the admins and show the public root key.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AdminListReport<'_>>("\
Example:
  nuthatch admin list"))]
pub struct AdminListArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct AdminListReport<'a> {
    keyset: u64,
    root: String,
    later_root: Option<String>,
    admins: Vec<AdminJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct AdminJson<'a> {
    name: &'a str,
    key: String,
    me: bool,
}

async fn list(args: AdminListArgs, output: CommandOutput) -> Result<(), CliError> {
    let ((keyset_number, keyset), own_key, TrustAnchors { root, later_root, .. }) =
        OperatorSession::with(&args.home, async |session| {
            Ok((session.operator.keyset().await?, session.operator.key(), session.operator.trust()))
        })
        .await?;
    let admins = keyset.admins.iter().map(|admin| AdminJson {
        name: &admin.name,
        key: admin.key.to_string(),
        me: admin.key == own_key,
    });
    let listing = AdminListReport {
        keyset: keyset_number,
        root: root.to_string(),
        later_root: later_root.map(|key| key.to_string()),
        admins: admins.collect(),
    };
    output.result(listing, || {
        let mut rows = vec![["NAME", "KEY", ""].map(String::from).to_vec()];
        rows.extend(keyset.admins.iter().map(|admin| {
            let own_key = if admin.key == own_key { "this directory" } else { "" };
            vec![admin.name.clone(), admin.key.to_string(), own_key.to_owned()]
        }));
        let replacement_line =
            later_root.map(|key| format!("\nThat key still identifies the cluster. It was replaced by: {key}"));
        format!("{}\n\nRoot key: {root}{}", human::columns(&rows, &[]), replacement_line.unwrap_or_default())
    });
    Ok(())
}
