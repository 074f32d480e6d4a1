//! The subcommands of `web` that set up, run and manage the service.

use std::{path::PathBuf, sync::Arc};

use actors_client::folder_grant::FolderGrant;
use env::Clock as _;
use node_host::{SystemClock, human, text};
use node_session::{
    command,
    error::CliError,
    home::OperatorHome,
    lookup::choose,
    options::{
        args::{DataArgs, HomeArgs, RootKeyArgs},
        value_parsers,
    },
    session::{OperatorSession, absolute_path},
    terminal::{json_help, output::CommandOutput},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::{
    AdminGrant, NewWebService, PAGE_ACCOUNT, PreparedService, WebServiceSettings, admin_key, household,
    login_file::{self, LoginFile, Logins},
    new_password, new_unlock_passphrase, open_directory,
};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum WebServiceCommand {
    /// Set up the fleet page as a service with a password.
    ///
    /// The service gets a key of its own, and cannot read backups. For root, the command also starts the systemd unit
    /// nuthatch-web, if that is installed.
    ///
    /// With the role admin, which needs the root key, the service also gets an admin key that is stored only under an
    /// unlock passphrase. A signed-in browser is an operator, and that passphrase makes it an admin for up to an hour.
    /// `nuthatch admin remove web-admin` withdraws the key.
    ///
    /// With --household, one password does both. Once unlocked, that page can also order restores, replace a lost
    /// machine, and show the folders that `nuthatch web files` has granted.
    ///
    /// Run it again to change the address, the role or the certificate. The password and the sessions are kept, unless
    /// you give --password-file.
    #[command(after_long_help = json_help::with_keys::<PreparedService>("\
Examples:
  nuthatch web init https://nas.lan:8600 --role admin
  nuthatch web init https://nas.lan:8600 --household
  nuthatch web init https://backup.example.org --behind-proxy"))]
    Init(Box<WebInitArgs>),
    /// Run the service that `web init` has set up.
    #[command(after_long_help = "\
Example:
  nuthatch web serve

With --json, it prints one object with url and listen once it is ready.")]
    Serve(ServiceDirArgs),
    /// Change the service's password, and sign out all browsers.
    ///
    /// A household's page also gets a new admin key, which needs the passphrase of the root key.
    #[command(after_long_help = json_help::with_keys::<WebPasswordReport>("\
Example:
  nuthatch web password"))]
    Password(WebPasswordArgs),
    /// Choose the folders of this machine whose backups a household's page shows.
    ///
    /// The list replaces the earlier one. Without folders, the command prints it. Names that start with a dot are never
    /// shown, and a folder may not overlap /etc, /root or the directory of ordered restores.
    #[command(after_long_help = json_help::with_keys::<WebFilesReport>("\
Examples:
  sudo nuthatch web files /srv/photos /srv/documents
  sudo nuthatch web files --none"))]
    Files(WebFilesArgs),
    /// List the browsers that are signed in to the service, or sign them out.
    #[command(after_long_help = json_help::with_keys::<WebSessionsReport<'_>>("\
Examples:
  nuthatch web sessions
  nuthatch web sessions --revoke 3fa9"))]
    Sessions(WebSessionsArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct ServiceDirArgs {
    /// The service's directory. Default: /var/lib/nuthatch-web for root, and otherwise ~/.local/share/nuthatch-web.
    #[arg(long, value_name = "DIR", help_heading = "Location")]
    dir: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct PasswordFileArgs {
    /// Read the new password from the first line of this file, instead of asking for it.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    #[command(flatten)]
    dir: ServiceDirArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct WebPasswordArgs {
    #[command(flatten)]
    root: RootKeyArgs,
    #[command(flatten)]
    login: PasswordFileArgs,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct WebFilesArgs {
    /// The folders.
    #[arg(value_name = "FOLDER")]
    folders: Vec<PathBuf>,
    /// Show no folder.
    #[arg(long, conflicts_with = "folders")]
    none: bool,
    /// The name or number of the account that runs the page. Default: the present one, or nuthatch-web.
    #[arg(long, value_name = "USER", requires = "folders")]
    account: Option<String>,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct WebInitArgs {
    #[command(flatten)]
    settings: WebServiceSettings,
    /// A viewer only watches, an operator can also order and pause backups, and an admin can be unlocked to change
    /// settings. Default: the present role, or viewer.
    #[arg(long, value_parser = value_parsers::keyword(["viewer", "operator", "admin"]), ignore_case = true)]
    role: Option<String>,
    /// Set a new password that both signs in and unlocks, and let the unlocked page restore files and replace machines.
    #[arg(long, conflicts_with_all = ["role", "unlock_passphrase_file"])]
    household: bool,
    /// Read the new unlock passphrase from the first line of this file, instead of asking for it.
    #[arg(long, value_name = "FILE")]
    unlock_passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    root: RootKeyArgs,
    /// A certificate with its chain, in PEM. Default: the present certificate, or a self-signed one.
    #[arg(long, value_name = "FILE", requires = "key")]
    certificate: Option<PathBuf>,
    /// The certificate's private key, in PEM.
    #[arg(long, value_name = "FILE", requires = "certificate")]
    key: Option<PathBuf>,
    #[command(flatten)]
    login: PasswordFileArgs,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct WebSessionsArgs {
    /// Sign out the session whose id starts with these digits.
    #[arg(long, value_name = "ID")]
    revoke: Option<String>,
    /// Sign out all sessions.
    #[arg(long, conflicts_with = "revoke")]
    revoke_all: bool,
    #[command(flatten)]
    dir: ServiceDirArgs,
}

#[derive(Serialize, JsonSchema)]
struct WebPasswordReport {
    acted: bool,
}

#[derive(Serialize, JsonSchema)]
struct WebFilesReport {
    acted: bool,
    account: String,
    folders: Vec<String>,
}

#[derive(Serialize, JsonSchema)]
struct WebSessionsReport<'a> {
    revoked: usize,
    sessions: Vec<WebSessionJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct WebSessionJson<'a> {
    id: &'a str,
    /// The name that the proxy has sent, with --proxy-login.
    person: Option<&'a str>,
    browser: &'a str,
    address: String,
    created_ms: u64,
    used_ms: u64,
}

impl ServiceDirArgs {
    fn path(&self) -> Result<PathBuf, CliError> {
        match &self.dir {
            Some(path) => absolute_path(path),
            None => match (DataArgs { data_dir: None }).path() {
                Ok(client) => Ok(client.with_file_name("nuthatch-web")),
                Err(error) => Err(error.hint("Give the service's directory with --dir DIR.")),
            },
        }
    }

    fn open_login_file(&self) -> Result<LoginFile, CliError> {
        let path = self.path()?;
        Ok(LoginFile::new(open_directory(&path)?, &path))
    }
}

pub(crate) async fn run(command: WebServiceCommand, output: CommandOutput) -> Result<(), CliError> {
    match command {
        WebServiceCommand::Init(args) => Box::pin(init(*args, output)).await,
        WebServiceCommand::Serve(dir) => Box::pin(super::serve(&dir.path()?, output)).await,
        WebServiceCommand::Password(args) => Box::pin(change_password(args, output)).await,
        WebServiceCommand::Files(args) => Box::pin(grant_files(&args, output)).await,
        WebServiceCommand::Sessions(args) => list_or_revoke_sessions(args, output).await,
    }
}

async fn init(args: WebInitArgs, output: CommandOutput) -> Result<(), CliError> {
    let directory = args.login.dir.path()?;
    let is_admin = args.household || args.role.as_deref() == Some("admin");
    let unlock_file = args.unlock_passphrase_file.as_deref();
    if unlock_file.is_some() && !is_admin {
        return Err(CliError::usage("--unlock-passphrase-file needs --role admin"));
    }
    let mut service = NewWebService {
        settings: args.settings.or_saved(&directory),
        directory,
        may_order: args.role.map(|role| role != "viewer").or(args.household.then_some(true)),
        admin_grant: None,
        password: None,
        certificate: args.certificate.zip(args.key),
        is_household: args.household,
    };
    if is_admin {
        service.check_for_admin()?;
    }
    service.check()?;
    let password_file = args.login.password_file.as_deref();
    let prepared = OperatorSession::with(&args.home, async |session| {
        let mut root = None;
        if is_admin {
            // A wrong passphrase should show before two new secrets have been typed twice.
            let passphrase = args.root.passphrase()?;
            session.home.open_root_key(&passphrase)?;
            root = Some(passphrase);
        }
        // Whoever knows the shared password could otherwise claim any name.
        let turns_on_proxy_login = service.settings.proxy_login
            && !WebServiceSettings::load(&service.directory).is_ok_and(|saved| saved.proxy_login);
        let has_password = service.directory.join(login_file::FILE).exists();
        if args.household || password_file.is_some() || !has_password || turns_on_proxy_login {
            let password = new_password(password_file)?;
            service.settings.check_password(&password)?;
            service.password = Some(password);
        }
        if let Some(root) = root {
            let unlock = if args.household {
                service.password.clone()
            } else if unlock_file.is_some() || service.listed_admin_key(session).await?.is_none() {
                Some(new_unlock_passphrase(unlock_file, "--unlock-passphrase-file")?)
            } else {
                None
            };
            service.admin_grant = Some(AdminGrant { root_passphrase: root, unlock_passphrase: unlock });
        }
        Box::pin(service.prepare(session)).await
    })
    .await?;
    output.result(&prepared, || prepared.text());
    Ok(())
}

async fn change_password(args: WebPasswordArgs, output: CommandOutput) -> Result<(), CliError> {
    let directory = args.login.dir.path()?;
    let login_file = args.login.dir.open_login_file()?;
    let password = new_password(args.login.password_file.as_deref())?;
    if household::is_household(&directory) {
        let settings = WebServiceSettings::load(&directory)?;
        let service = NewWebService::household(directory, settings, password, args.root.passphrase()?);
        OperatorSession::with(&args.home, async |session| {
            // A change of the password must not undo a withdrawal.
            if service.listed_admin_key(session).await?.is_none() {
                let init = command!("nuthatch web init {} --household", service.settings.url);
                return Err(CliError::invalid("the page's admin key was withdrawn")
                    .hint(format!("To give it a new key and a new password, run {init}.")));
            }
            Box::pin(service.prepare(session)).await.map(drop)
        })
        .await?;
        output.note(&format!(
            "Tokens, policies and alert targets that were made with the old password stay in force. If it was stolen, \
             look for changes by the page in {}.",
            command!("nuthatch audit")
        ));
    } else {
        if let Ok(settings) = WebServiceSettings::load(&directory) {
            settings.check_password(&password)?;
        }
        admin_key::check_password(&OperatorHome::on_disk(Arc::new(open_directory(&directory)?)), &password)?;
        login_file.set_password(&SystemClock::new(), &password).await?;
    }
    output.result(WebPasswordReport { acted: true }, || "Changed the password, and signed out all browsers.".into());
    Ok(())
}

async fn grant_files(args: &WebFilesArgs, output: CommandOutput) -> Result<(), CliError> {
    let data_dir = args.data.path()?;
    let disk = household::open_data_dir(&data_dir)?;
    let acted = args.none || !args.folders.is_empty();
    if acted {
        let present = Some(FolderGrant::load(&disk).account).filter(|account| !account.is_empty());
        let account = args.account.clone().or(present).unwrap_or_else(|| PAGE_ACCOUNT.into());
        let granted = household::grant_folders(&data_dir, &account, &args.folders)?;
        if let Err(error) = Box::pin(household::record_grant(&args.home, &disk, &granted)).await {
            output.note(&format!("Note: The grant is in force, but a rebuild will not propose it: {}", error.message));
        }
    }

    let FolderGrant { account, folders } = FolderGrant::load(&disk);
    let lines: String = folders.iter().map(|folder| format!("\n  {}", text::escape_controls(folder))).collect();
    let text = if folders.is_empty() {
        "The page shows none of this machine's files.".into()
    } else {
        format!("The page, as the account {}, shows the backups of:{lines}", text::escape_controls(&account))
    };
    output.result(WebFilesReport { acted, account, folders }, || text);
    Ok(())
}

async fn list_or_revoke_sessions(args: WebSessionsArgs, output: CommandOutput) -> Result<(), CliError> {
    let login_file = args.dir.open_login_file()?;
    let clock = SystemClock::new();
    let signed_in = login_file.read()?.live_sessions(clock.now());
    let revoked = if let Some(wanted) = &args.revoke {
        let chosen = choose::choose(
            &signed_in,
            wanted,
            "session",
            "nuthatch web sessions",
            |session| session.id(),
            |session| session.id().into(),
        )?;
        login_file
            .update(&clock, |logins: &mut Logins| logins.sessions.retain(|session| session.id() != chosen.id()))
            .await?;
        1
    } else if args.revoke_all {
        login_file.update(&clock, |logins: &mut Logins| logins.sessions.clear()).await?;
        signed_in.len()
    } else {
        0
    };
    let sessions = login_file.read()?.live_sessions(clock.now());
    let listed = sessions.iter().map(|session| WebSessionJson {
        id: session.id(),
        person: session.person.as_deref(),
        browser: &session.browser,
        address: session.address.to_string(),
        created_ms: session.created.0,
        used_ms: session.used.0,
    });
    output.result(WebSessionsReport { revoked, sessions: listed.collect() }, || {
        if revoked > 0 {
            let count = human::counted(revoked as u64, "browser");
            if signed_in.iter().any(|session| session.person.is_some()) {
                return format!(
                    "Ended {}. The proxy signs people in again until its own session ends.",
                    human::counted(revoked as u64, "session")
                );
            }
            return format!(
                "Signed out {count}. If the password may be known, run {}.",
                command!("nuthatch web password")
            );
        }
        if sessions.is_empty() {
            return "No browser is signed in.".into();
        }
        let mut rows = vec![["ID", "BROWSER", "ADDRESS", "SIGNED IN", "LAST USED"].map(String::from).to_vec()];
        for session in &sessions {
            let [created, used] = [session.created, session.used].map(human::time);
            rows.push(vec![session.id().into(), session.label(), session.address.to_string(), created, used]);
        }
        human::columns(&rows, &[])
    });
    Ok(())
}
