//! The optional step that sets up the fleet page as a service.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use node_host::{DataDir, passphrase::Passphrase};
use node_session::{
    command,
    error::{CliError, ErrorCode},
    home::OperatorHome,
    options::value_parsers::keyword,
    session::OperatorSession,
    terminal::{input, output::CommandOutput},
};
use node_web::service::{
    AdminGrant, DEFAULT_PORT, NewWebService, PreparedService, SYSTEM_DIRECTORY, WebServiceSettings, new_password,
    new_unlock_passphrase,
};
use protocol::record::{Person, Role};

use super::{
    SetupArgs,
    prompt::{PromptError, until_valid},
    state::{SetupStage, SetupState},
};

/// The options of `setup` for the fleet page.
#[derive(Debug, clap::Args)]
pub struct WebArgs {
    /// Serve the fleet page over HTTPS, behind a password. A viewer only watches, an operator can also order and pause
    /// backups, and an admin can be unlocked with a passphrase to change settings. A household's page is an admin's
    /// with one password for both.
    #[arg(long, value_name = "ROLE", help_heading = "Fleet page")]
    #[arg(value_parser = keyword(["viewer", "operator", "admin", "household", "none"]), ignore_case = true)]
    web: Option<String>,
    /// Read the page's password from the first line of this file, instead of asking for it.
    #[arg(long, value_name = "FILE", help_heading = "Fleet page")]
    web_password_file: Option<PathBuf>,
    /// Read the page's unlock passphrase from the first line of this file, instead of asking for it.
    #[arg(long, value_name = "FILE", help_heading = "Fleet page")]
    web_unlock_passphrase_file: Option<PathBuf>,
    /// The TCP port of the page; 0 picks a free one. Default: 8600.
    #[arg(long, value_name = "PORT", help_heading = "Fleet page")]
    web_port: Option<u16>,
}

impl WebArgs {
    /// Whether they ask for a household's page.
    pub fn is_household(&self) -> bool {
        self.web.as_deref() == Some("household")
    }

    /// Whether a household's page may be offered. Files of secrets and lesser roles ask for something else.
    pub fn allows_household(&self) -> bool {
        let has_secret_file = self.web_password_file.is_some() || self.web_unlock_passphrase_file.is_some();
        !has_secret_file && matches!(self.web.as_deref(), None | Some("admin"))
    }
}

/// Whether the lost server's fleet page could order backups, or `None` if it had no page. A page is a person named
/// `web` or `web-*`, and the one that expires last counts.
pub fn former_page_may_order<'a>(people: impl Iterator<Item = &'a Person>) -> Option<bool> {
    let pages = people.filter(|person| person.name == "web" || person.name.starts_with("web-"));
    pages.max_by_key(|page| page.expires).map(|page| page.role == Some(Role::Operator))
}

/// Returns the service to set up: that of the flags, or that which a lost server had. It changes nothing.
///
/// `root` is the passphrase of the root key, if the setup has asked for it already.
pub async fn ask(
    setup: &SetupArgs,
    state: &SetupState,
    home: &Path,
    root: Option<&Passphrase>,
    output: CommandOutput,
) -> Result<Option<NewWebService>, CliError> {
    let args = &setup.web;
    let role = if state.is_household && !state.has_page { Some("household") } else { args.web.as_deref() };
    let is_admin = role == Some("admin");
    if args.web_unlock_passphrase_file.is_some() && !is_admin {
        return Err(CliError::usage("--web-unlock-passphrase-file needs --web admin"));
    }
    let directory = page_directory(state, home);
    let present = WebServiceSettings::load(&directory).ok();
    let can_ask = input::can_ask(output);
    let file = args.web_password_file.as_deref();
    let former_may_order = state.rebuild.as_ref().and_then(|rebuild| rebuild.page_may_order);
    let may_order = match (role, former_may_order) {
        (Some("none"), _) => return Ok(None),
        (Some(role), _) => role != "viewer",
        (None, Some(may_order)) if file.is_some() => may_order,
        (None, Some(may_order)) if present.is_none() && can_ask && state.stage < SetupStage::Done => {
            output.status("The lost server had a fleet page. Its password was lost with it.");
            if may_order {
                output.status(&format!(
                    "If it could be unlocked, run {} afterwards, or for a household's page {}.",
                    command!("nuthatch setup --web admin"),
                    command!("nuthatch setup --web household")
                ));
            }
            may_order
        }
        (None, Some(may_order)) if present.is_none() => {
            let role = if may_order { "operator" } else { "viewer" };
            output.note(&format!(
                "Note: The lost server had a fleet page. To bring it back with a new password, run {}. For one that \
                 can be unlocked, give `--web admin`.",
                command!("nuthatch setup --web {}", role)
            ));
            return Ok(None);
        }
        (None, None) if file.is_some() => return Err(CliError::usage("--web-password-file needs --web ROLE")),
        (None, _) => return Ok(None),
    };
    let settings = match present {
        Some(present) if args.web_port.is_none_or(|port| port == 0 || port == present.socket().port()) => present,
        _ => new_settings(state, args.web_port.unwrap_or(DEFAULT_PORT))?,
    };
    if file.is_none() && !can_ask {
        return Err(CliError::usage("the fleet page needs a password").hint("Give it with --web-password-file FILE."));
    }
    let password = until_valid(file.is_none(), async || new_password(file).map_err(to_prompt_error)).await?;
    let root = || root.cloned().map_or_else(|| root_passphrase(setup, home), Ok);
    if role == Some("household") {
        let new_service = NewWebService::household(directory, settings, password, root()?);
        new_service.check()?;
        new_service.check_for_admin()?;
        return Ok(Some(new_service));
    }
    let password = Some(password);
    let mut new_service = NewWebService {
        directory,
        settings,
        may_order: Some(may_order),
        admin_grant: None,
        password,
        certificate: None,
        is_household: false,
    };
    new_service.check()?;
    if is_admin {
        new_service.check_for_admin()?;
        new_service.admin_grant =
            Some(ask_unlock_passphrase(args, root()?, new_service.password.as_ref(), output).await?);
    }
    Ok(Some(new_service))
}

fn page_directory(state: &SetupState, home: &Path) -> PathBuf {
    if state.is_service { SYSTEM_DIRECTORY.into() } else { home.join("web") }
}

/// The port of this server's page, if it has one that other machines cannot reach.
pub fn loopback_port(state: &SetupState, home: &Path) -> Option<u16> {
    let settings = WebServiceSettings::load(&page_directory(state, home)).ok()?;
    (settings.socket().ip().is_loopback() && !settings.behind_proxy).then(|| settings.socket().port())
}

fn to_prompt_error(error: CliError) -> PromptError {
    if error.code == ErrorCode::Usage { PromptError::WrongAnswer(error) } else { PromptError::Fatal(error) }
}

/// Asks for the passphrase of an existing root key. A rebuild has not stored that key yet, so it is checked later.
fn root_passphrase(setup: &SetupArgs, home: &Path) -> Result<Passphrase, CliError> {
    let passphrase = setup.root.passphrase()?;
    if home.is_dir() {
        let home =
            OperatorHome::on_disk(Arc::new(DataDir::open(home).map_err(|error| CliError::file("use", home, &error))?));
        if home.has_root_key() {
            home.open_root_key(&passphrase)?;
        }
    }
    Ok(passphrase)
}

async fn ask_unlock_passphrase(
    args: &WebArgs,
    root: Passphrase,
    password: Option<&Passphrase>,
    output: CommandOutput,
) -> Result<AdminGrant, CliError> {
    let file = args.web_unlock_passphrase_file.as_deref();
    let is_typed = file.is_none() && input::can_ask(output);
    if is_typed {
        output.status("The password signs a browser in. A second secret unlocks the page for changes.");
    } else if file.is_none() {
        return Err(CliError::usage("the fleet page needs an unlock passphrase")
            .hint("Give it with --web-unlock-passphrase-file FILE."));
    }
    until_valid(is_typed, async || {
        let unlock = new_unlock_passphrase(file, "--web-unlock-passphrase-file").map_err(to_prompt_error)?;
        let grant = AdminGrant { root_passphrase: root.clone(), unlock_passphrase: Some(unlock) };
        grant.check(password).map_err(to_prompt_error)?;
        Ok(grant)
    })
    .await
}

fn new_settings(state: &SetupState, port: u16) -> Result<WebServiceSettings, CliError> {
    let listener =
        state.listen_address(port).parse().map_err(std::io::Error::other).and_then(node_host::sockets::tcp_listener);
    let free = listener.and_then(|listener| listener.local_addr()).map_err(|error| {
        CliError::invalid(format!("the page cannot use TCP port {port}: {error}"))
            .hint("Choose another with --web-port.")
    })?;
    let url =
        format!("https://{}", state.host_port(free.port())).parse().map_err(|why: String| CliError::usage(why))?;
    Ok(WebServiceSettings { url, listen: Some(free), behind_proxy: false, proxy_login: false, allow_http: false })
}

/// Sets the service up, if one is wanted. The cluster must be running.
pub async fn configure(new_service: Option<NewWebService>, home: &Path) -> Result<Option<PreparedService>, CliError> {
    let Some(new_service) = new_service else { return Ok(None) };
    let session = OperatorSession::open(home).await?;
    let prepared = Box::pin(new_service.prepare(&session)).await;
    session.close(prepared).await.map(Some)
}

/// The address of this server's page, if it has one.
pub fn url(state: &SetupState, home: &Path) -> Option<String> {
    WebServiceSettings::load(&page_directory(state, home)).ok().map(|settings| settings.url.to_string())
}

/// The paragraph about the page in the final report.
pub fn text(prepared: Option<&PreparedService>, state: &SetupState, home: &Path) -> String {
    match (prepared, url(state, home)) {
        (Some(prepared), _) => prepared.text(),
        (None, Some(url)) => format!("The fleet page is at {url}."),
        (None, None) => format!(
            "To manage the backups in a browser, run {}.",
            command!("nuthatch web init {} --role admin", format!("https://{}", state.host_port(DEFAULT_PORT)))
        ),
    }
}
