//! The optional step that sets up the fleet page as a service.

use std::path::{Path, PathBuf};

use node_session::{
    error::CliError,
    options::value_parsers::keyword,
    session::OperatorSession,
    terminal::{input, output::Output},
};
use node_web::service::{DEFAULT_PORT, NewService, Prepared, SYSTEM_DIRECTORY, Settings, new_password};
use protocol::record::{Person, Role};

use super::{
    prompt::{Rejected, until_valid},
    state::{Stage, State},
};

/// The options of `setup` for the fleet page.
#[derive(Debug, clap::Args)]
pub struct WebArgs {
    /// Serve the fleet page over HTTPS, behind a password. A viewer only watches; an operator can also order and pause
    /// backups.
    #[arg(long, value_name = "ROLE", help_heading = "Fleet page")]
    #[arg(value_parser = keyword(["viewer", "operator", "none"]), ignore_case = true)]
    web: Option<String>,
    /// Read the page's password from the first line of this file, instead of asking for it.
    #[arg(long, value_name = "FILE", help_heading = "Fleet page")]
    web_password_file: Option<PathBuf>,
    /// The TCP port of the page; 0 picks a free one. Default: 8600.
    #[arg(long, value_name = "PORT", help_heading = "Fleet page")]
    web_port: Option<u16>,
}

/// Whether the fleet page among these people could order backups, if there is one.
pub fn former_role<'a>(people: impl Iterator<Item = &'a Person>) -> Option<bool> {
    let pages = people.filter(|person| person.name == "web" || person.name.starts_with("web-"));
    pages.max_by_key(|page| page.expires).map(|page| page.role == Some(Role::Operator))
}

/// Returns the service to set up: that of the flags, or that which a lost server had. It changes nothing.
pub async fn ask(args: &WebArgs, state: &State, home: &Path, output: Output) -> Result<Option<NewService>, CliError> {
    let directory = if state.is_service { SYSTEM_DIRECTORY.into() } else { home.join("web") };
    let present = Settings::load(&directory).ok();
    let can_ask = input::can_ask(output);
    let file = args.web_password_file.as_deref();
    let former = state.rebuild.as_ref().and_then(|rebuild| rebuild.page_may_order);
    let may_order = match (args.web.as_deref(), former) {
        (Some("none"), _) => return Ok(None),
        (Some(role), _) => role == "operator",
        (None, Some(may_order)) if file.is_some() => may_order,
        (None, Some(may_order)) if present.is_none() && can_ask && state.stage < Stage::Done => {
            output.status("The lost server had a fleet page. Its password was lost with it.");
            may_order
        }
        (None, Some(may_order)) if present.is_none() => {
            let role = if may_order { "operator" } else { "viewer" };
            output.note(&format!(
                "Note: The lost server had a fleet page. To bring it back with a new password, run `nuthatch setup \
                 --web {role}`."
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
    let password = until_valid(file.is_none(), async || {
        new_password(file)
            .map_err(|error| if error.code == "usage" { Rejected::Answer(error) } else { Rejected::Fatal(error) })
    });
    let password = Some(password.await?);
    let new = NewService { directory, settings, may_order: Some(may_order), password, certificate: None };
    new.check()?;
    Ok(Some(new))
}

fn new_settings(state: &State, port: u16) -> Result<Settings, CliError> {
    let listener = state.listen(port).parse().map_err(std::io::Error::other).and_then(node_host::sockets::tcp_listener);
    let free = listener.and_then(|listener| listener.local_addr()).map_err(|error| {
        CliError::invalid(format!("the fleet page cannot use TCP port {port}: {error}"))
            .hint("Choose another with --web-port.")
    })?;
    let url = format!("https://{}", state.socket(free.port())).parse().map_err(|why: String| CliError::usage(why))?;
    Ok(Settings { url, listen: Some(free), behind_proxy: false, allow_http: false })
}

/// Sets the service up, if one is wanted. The cluster must be running.
pub async fn configure(new: Option<NewService>, home: &Path) -> Result<Option<Prepared>, CliError> {
    let Some(new) = new else { return Ok(None) };
    let session = OperatorSession::open(home).await?;
    let prepared = Box::pin(new.prepare(&session)).await;
    session.close(prepared).await.map(Some)
}

/// The paragraph about the page in the final report.
pub fn text(prepared: Option<&Prepared>, state: &State) -> String {
    match prepared {
        Some(prepared) => prepared.text(),
        None => format!(
            "To watch the backups in a browser, run `nuthatch web init https://{}`.",
            state.socket(DEFAULT_PORT)
        ),
    }
}
