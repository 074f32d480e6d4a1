//! Process set-up around a command: the runtime, logging, core dumps and the exit code.

use std::process::ExitCode;

use node_host::human;
use node_session::{error::CliError, settings::LogLevel, terminal::output::CommandOutput};
#[cfg(unix)]
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing_subscriber::EnvFilter;

use super::{
    Cli,
    commands::{Command, node},
};

/// Runs a parsed command line.
pub fn run(cli: Cli) -> ExitCode {
    let output = CommandOutput::new(cli.global.json);
    #[cfg(windows)]
    let has_no_console = is_menu_entry() && node_sys::windows::desktop::close_own_console();
    if !cli.global.json {
        human::use_local_time();
    }
    #[cfg(unix)]
    disable_core_dumps();
    // A node's log follows its configuration.
    let is_node = matches!(cli.command, Command::Node(node::NodeCommand::Run(_)));
    if !is_node {
        log_warnings();
    }
    // `node run` and `setup` start the server themselves, so they need no advice to start it.
    #[cfg(target_os = "linux")]
    let uses_server = !is_node && !matches!(cli.command, Command::Setup(_));
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let done = match runtime {
        Ok(runtime) => {
            let done = runtime.block_on(Box::pin(cli.command.run(output)));
            // A thread may be blocked on a pipe that a hook's child still holds.
            if cfg!(windows) {
                runtime.shutdown_background();
            }
            done
        }
        Err(error) => Err(CliError::internal(format!("cannot start threads: {error}"))),
    };
    match done {
        // A node's work is not its output, so a full log disk does not turn a clean stop into a failure.
        Ok(exit) if is_node => exit.into(),
        Ok(exit) => output.finish(exit).into(),
        Err(error) => {
            #[cfg(target_os = "linux")]
            let error = if uses_server { super::commands::setup::advise_start(error) } else { error };
            #[cfg(windows)]
            if has_no_console && error.code != node_session::error::ErrorCode::Cancelled {
                node_sys::windows::desktop::show_error(&error.to_string());
            }
            output.error(&error);
            output.finish(error.exit()).into()
        }
    }
}

/// Whether the command is one that the Start menu runs. It shows a web page, and needs no console window.
#[cfg(windows)]
fn is_menu_entry() -> bool {
    let words: Vec<_> = std::env::args_os().skip(1).take(2).collect();
    words == ["web", "--open"] || words == ["enroll", "--web"]
}

/// Disables core dumps, because memory holds keys.
#[cfg(unix)]
fn disable_core_dumps() {
    // A limit of exactly 1 also stops the kernel from piping a dump to a collector program (core(5)).
    let limit = Rlimit { current: Some(1), ..getrlimit(Resource::Core) };
    // This fails if the hard limit is 0, which then stays in force.
    let _ = setrlimit(Resource::Core, limit);
}

/// Starts logging to stderr, at the level in `NUTHATCH_LOG` or else at `warn`.
fn log_warnings() {
    // A cache failure costs only time, and foyer's messages about it concern its internals.
    const QUIET: &str = "quinn=error,foyer=off,foyer_memory=off,foyer_storage=off";
    let requested_level = std::env::var("NUTHATCH_LOG").ok().filter(|requested_level| !requested_level.is_empty());
    let LogLevel { directives, mut warning } = LogLevel::read(requested_level.as_deref().unwrap_or_default(), "warn");
    let filter = EnvFilter::try_new(format!("{QUIET},{directives}")).unwrap_or_else(|error| {
        warning = Some(format!("NUTHATCH_LOG cannot be used, so warn is used: {error}"));
        EnvFilter::new(format!("{QUIET},warn"))
    });
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .fmt_fields(node_host::text::SafeFields)
        // The classic Windows console would print the escape sequences.
        .with_ansi(cfg!(unix) && std::io::IsTerminal::is_terminal(&std::io::stderr()))
        // Module names are shown only to users who set NUTHATCH_LOG.
        .with_target(requested_level.is_some())
        .without_time()
        // A failure to write to stderr cannot be reported there.
        .log_internal_errors(false)
        .init();
    warning.inspect(|warning| tracing::warn!("{warning}"));
}
