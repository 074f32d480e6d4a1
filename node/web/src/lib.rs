//! The `web` command: a web page for the fleet and for this machine's snapshots, served on loopback.
//!
//! `security` admits requests, `page`, `error` and `command` are the parts that all pages share, and `fleet` and
//! `restore` hold the pages. `service` serves the fleet pages behind a password instead.
//! Templates are in `node/web/templates`, and the stylesheet and scripts in `node/web/assets`.
//!
//! The fleet pages are a second front end to the code in `node_admin`.
//!
//! Dependencies run one way. Each module imports only modules that come before it.
//!
//! ```text
//! command, error ◀── page ◀── routes, security ◀── loopback, my_backups, restore ◀── enroll ◀── fleet
//! ◀── server, service
//! ```

mod command;
mod enroll;
mod error;
mod fleet;
mod loopback;
mod my_backups;
mod page;
mod restore;
mod routes;
mod security;
mod server;
pub mod service;

use std::{
    io::{self, IsTerminal as _},
    path::PathBuf,
};

use node_session::{
    command,
    error::{CliError, CommandExit},
    options::args::{DataArgs, HomeArgs},
    reader::KitArgs,
    terminal::{json_help, output, output::CommandOutput, signals::StopSignals},
};
use schemars::JsonSchema;
use serde::Serialize;
use tokio::sync::mpsc;

pub use self::{
    enroll::EnrollServer,
    fleet::{SampleHistory, fleet_html},
    server::{WebServer, WebServerOptions},
};

/// Open a web page for the fleet and for restoring files.
///
/// The page shows the fleet if the operator's directory holds a cluster, and this machine's snapshots if it is
/// enrolled. It is served on 127.0.0.1 until you press Ctrl-C, and can do what you can do on the command line.
///
/// On a machine that root has enrolled, an ordinary user gets the page "My backups" instead.
///
/// With --kit-file, it shows only the snapshots of the machine that the kit belongs to.
///
/// The printed link works once, within 15 minutes. Press Enter for another. To use the page from a different machine,
/// choose a port and forward it with SSH. For a fleet page that is always there, see `nuthatch web init`.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<WebLinkReport>("\
Examples:
  nuthatch web
  nuthatch web --open
  nuthatch web --kit-file - --orchestrator nas.lan:7300
  ssh -t -L 8600:127.0.0.1:8600 backup-admin nuthatch web --port 8600"))]
#[command(args_conflicts_with_subcommands = true)]
pub struct WebPageArgs {
    #[command(subcommand)]
    command: Option<service::commands::WebServiceCommand>,
    /// The port on 127.0.0.1. Default: any free port.
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Open the page in the browser, and stop after half an hour without use. The menu entry "My backups" runs this.
    #[arg(long)]
    open: bool,
    #[command(flatten)]
    home: HomeArgs,
    #[command(flatten)]
    data: DataArgs,
    #[command(flatten)]
    kit: KitArgs,
}

/// Printed at the start, and again for each line on standard input.
#[derive(Serialize, JsonSchema)]
struct WebLinkReport {
    url: String,
    port: u16,
    fleet: bool,
    restore: bool,
}

/// Runs `web` until it is interrupted.
pub async fn run(args: WebPageArgs, output: CommandOutput) -> Result<CommandExit, CliError> {
    if let Some(command) = args.command {
        return service::commands::run(command, output).await.map(|()| CommandExit::Success);
    }
    let server = match args.kit.open(&args.data, output).await? {
        Some(source) => WebServer::start_with_kit(args.port, source, &args.kit, &args.data).await?,
        None if serves_my_backups(&args) => WebServer::start_for_user(args.port, args.data.agent()).await?,
        None => WebServer::start(find_directories(&args)?).await?,
    };
    let mut signals = StopSignals::listen()?;
    if args.open {
        open_in_browser(server, output, signals.next()).await?;
    } else {
        serve(server, output, signals.next()).await?;
    }
    Ok(CommandExit::Success)
}

/// Whether to serve the page "My backups". That is the fallback on a machine with an agent if the user has no cluster
/// or client directory. With `--open`, as from the menu entry, either of the two conditions is enough.
fn serves_my_backups(args: &WebPageArgs) -> bool {
    if args.home.home.is_some() || args.data.data_dir.is_some() {
        return false;
    }
    let has_own_pages = find_directories(args).is_ok();
    let has_agent = args.data.agent().is_some();
    if args.open { has_agent || !has_own_pages } else { has_agent && !has_own_pages }
}

/// Opens the browser, and serves until the page is idle or `stop` completes. Then closes the server.
async fn open_in_browser(
    server: WebServer,
    output: CommandOutput,
    stop: impl Future<Output = ()>,
) -> Result<(), CliError> {
    if output.is_json() {
        print_link(&server, output);
    }
    output.status("The page opens in your browser. Press Ctrl-C to stop.");
    let served = tokio::select! {
        () = stop => Ok(()),
        served = server::browser::open_until_idle(&server) => served,
    };
    server.close().await.and(served)
}

/// Finds the directories to show.
fn find_directories(args: &WebPageArgs) -> Result<WebServerOptions, CliError> {
    let home = args.home.path()?;
    let data_dir = args.data.path()?;
    let options = WebServerOptions {
        home: directory_if_used(home.clone(), "cluster.json", args.home.home.is_some()),
        data_dir: directory_if_used(data_dir.clone(), "client", args.data.data_dir.is_some()),
        port: args.port,
        sample: SampleHistory::default(),
    };
    if options.home.is_none() && options.data_dir.is_none() {
        let home = home.display();
        let data_dir = data_dir.display();
        let sudo = if node_host::os::is_elevated() {
            ""
        } else if cfg!(windows) {
            "If this machine is enrolled, open the terminal with Run as administrator. "
        } else {
            "If root set up or enrolled this machine, run `sudo nuthatch web`. "
        };
        let demo = if cfg!(target_os = "linux") {
            format!(" To try the page, run {}.", command!("nuthatch demo --web"))
        } else {
            String::new()
        };
        return Err(CliError::not_found(format!(
            "there is nothing to show: {home} holds no cluster, and no machine is enrolled in {data_dir}"
        ))
        .hint(format!("{sudo}Name other directories with --home or --data-dir.{demo}")));
    }
    Ok(options)
}

/// Returns the directory if it has the file that marks it as in use.
///
/// A directory that the user named and that cannot be examined is returned too, so that opening it reports why.
fn directory_if_used(directory: PathBuf, marker: &str, is_named: bool) -> Option<PathBuf> {
    directory.join(marker).try_exists().unwrap_or(is_named).then_some(directory)
}

/// Prints a link, and another for each line on standard input, until `stop` completes. Then closes the server.
pub async fn serve(server: WebServer, output: CommandOutput, stop: impl Future<Output = ()>) -> Result<(), CliError> {
    let mut lines = input_lines();
    print_link(&server, output);
    output.status("The link works once. Press Enter for another, or Ctrl-C to stop.");
    let links = async {
        while lines.recv().await.is_some() {
            print_link(&server, output);
        }
        std::future::pending::<()>().await;
    };
    tokio::select! {
        () = stop => {}
        () = links => {}
    }
    server.close().await
}

fn print_link(server: &WebServer, output: CommandOutput) {
    let (fleet, restore) = server.sections();
    let report = WebLinkReport { url: server.new_link(), port: server.port(), fleet, restore };
    if output.is_json() {
        // `CommandOutput` would hold the object back until the command ends.
        let mut object = serde_json::json!(report);
        object["ok"] = true.into();
        output::print_line(&object.to_string());
    } else {
        output::print_line(&format!("Open {}", report.url));
    }
}

/// Signals each line on standard input. A background job reads none, because the terminal would suspend it.
fn input_lines() -> mpsc::Receiver<()> {
    let (sender, receiver) = mpsc::channel(1);
    let stdin = io::stdin();
    // In a PID namespace, a process without a terminal may have the group 0, which `getpgrp` cannot return.
    #[cfg(unix)]
    let is_foreground = || rustix::termios::tcgetpgrp(&stdin) == Ok(rustix::process::getpgrp());
    #[cfg(windows)]
    let is_foreground = || true;
    if !stdin.is_terminal() || is_foreground() {
        // A read cannot be cancelled, so the thread is detached. Without it, the first link still works.
        let _ = std::thread::Builder::new()
            .name("stdin".into())
            .spawn(move || stdin.lines().map_while(Result::ok).try_for_each(|_| sender.blocking_send(())));
    }
    receiver
}
