//! The `admin recover` command.

use std::path::PathBuf;

use node_host::text;
use node_session::{
    command,
    error::CliError,
    home::OperatorHome,
    keys::root::RootKeyCopy,
    options::{
        args::{HomeArgs, RootKeyArgs},
        value_parsers,
    },
    session::{OperatorSession, operator_env, resumable_error},
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Regain admin access with a copy of the root key.
///
/// Use this if the operator's machine is lost. It creates a new operator's directory and adds its key as an admin. The
/// new admin can do everything that the old one could, because the cluster keeps the domains' secrets encrypted for the
/// root key. Remove the old admin afterwards.
///
/// If the orchestrators are lost too, use `nuthatch cluster rebuild --root-key` instead.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<AdminRecoverReport<'_>>("\
Example:
  nuthatch admin recover ann --root-key root.json \\
    --orchestrator one.example.org:7300"))]
pub struct AdminRecoverArgs {
    /// The new admin's name, which must differ from the old one's.
    #[arg(value_parser = value_parsers::label)]
    name: String,
    /// The recovery sheet, a copy of root.json, or - to type the key from the sheet.
    #[arg(long, value_name = "FILE")]
    root_key: PathBuf,
    /// The address of an orchestrator. Can be repeated. If they have moved, name a majority of them.
    #[arg(long = "orchestrator", value_name = "HOST:PORT", required = true, value_parser = value_parsers::address_or_url)]
    orchestrators: Vec<String>,
    #[command(flatten)]
    root: RootKeyArgs,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct AdminRecoverReport<'a> {
    name: &'a str,
    key: String,
    keyset: u64,
    others: &'a [&'a str],
}

pub(super) async fn run(args: AdminRecoverArgs, output: CommandOutput) -> Result<(), CliError> {
    let home_path = args.home.path()?;
    let passphrase = args.root.passphrase()?;
    let real_env = operator_env(&home_path).await?;
    let home = OperatorHome::of(real_env.env());
    // An existing key is kept, so that an interrupted run can be repeated.
    let had_key = home.admin_key_and_cluster().is_ok();
    let root_copy = home.lock().map_err(CliError::from).and_then(|_guard| {
        let root_copy = RootKeyCopy::open(&home, &args.root_key, &passphrase, &args.orchestrators)?;
        root_copy.create_home(real_env.env(), &home_path, &args.name).map(|()| root_copy)
    });
    real_env.close().await;
    let RootKeyCopy { root, encrypted: encrypted_root, .. } = root_copy?;
    let (changed, keyset) = OperatorSession::with(&args.home, async |session| {
        let _guard = session.home.lock()?;
        let changed = session.operator.regain_admin_access(&args.name, &root).await.map_err(resumable_error)?;
        session.home.put_root_key(&encrypted_root)?;
        let (_, keyset) = session.operator.keyset().await?;
        session.home.save_cluster(&keyset.name, &session.operator.trust())?;
        Ok((changed, keyset))
    })
    .await?;
    let admin = &changed.admin;
    let how_to_replace = "For a new key, see \"Replace an exposed admin key\" in docs/emergencies/lost-admin.md.";
    if admin.name != args.name {
        let message = format!(
            "{} already has the key of the admin {}, so no admin {} was created",
            home_path.display(),
            text::escape_controls(&admin.name),
            text::escape_controls(&args.name)
        );
        return Err(CliError::invalid(message).hint(how_to_replace));
    }

    let other_admins: Vec<&str> =
        keyset.admins.iter().filter(|other| other.key != admin.key).map(|other| &*other.name).collect();
    let report = AdminRecoverReport {
        name: &admin.name,
        key: admin.key.to_string(),
        keyset: changed.keyset,
        others: &other_admins,
    };
    output.result(report, || {
        format!(
            "{} is now an admin of {:?} and all its domains. The keys are in {}.",
            text::escape_controls(&admin.name),
            keyset.name,
            home_path.display()
        )
    });
    if had_key {
        output.note(&format!("The directory already had an admin key, which is unchanged. {how_to_replace}"));
    }
    if !other_admins.is_empty() {
        output.note(&format!(
            "Other admins: {}. Remove the one whose machine is lost with {}.",
            text::escape_controls(&other_admins.join(", ")),
            command!("nuthatch admin remove NAME")
        ));
    }
    Ok(())
}
