//! Does what a command line asks.

use std::process::ExitCode;

use protocol::decided::MarkAction;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing_subscriber::EnvFilter;

use crate::{
    cli::{
        Cli, admins,
        args::{
            AdminCommand, ClientCommand, ClusterCommand, Command, DomainCommand, EscrowCommand, KeyCommand,
            NodeCommand, OrchestratorCommand, PersonCommand, ShareCommand, SnapshotCommand, TokenCommand,
        },
        audit, backup, clients, cluster,
        commands::{alert, order, policy, release, schedule, storage},
        diff, domain, enroll, escrow, generate, key, orchestrators, people, rebuild, reconnect, recover, restore,
        retention, root, separate, share, snapshot, time, token, tokens, verify,
    },
    demo,
    error::{CliError, Exit},
    service,
    settings::LogLevel,
    setup,
    terminal::output::Output,
};

/// Does what was asked.
pub fn run(cli: Cli) -> ExitCode {
    let output = Output::new(cli.json);
    leave_no_dump();
    // A node's log follows its configuration.
    let is_node = matches!(cli.command, Command::Node(NodeCommand::Run(_)));
    if !is_node {
        log_warnings();
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let done = match runtime {
        Ok(runtime) => runtime.block_on(Box::pin(execute(cli.command, output))),
        Err(error) => Err(CliError::new("internal", format!("cannot start threads: {error}"))),
    };
    match done {
        // A node's work is not its output, so a full log disk does not turn a clean stop into a failure.
        Ok(exit) if is_node => exit.into(),
        Ok(exit) => output.finish(exit).into(),
        Err(trouble) => {
            output.error(&trouble);
            output.finish(trouble.exit()).into()
        }
    }
}

/// Whatever dies here leaves no copy of its memory on a disk: that has keys in it.
fn leave_no_dump() {
    // At exactly 1 the kernel gives nothing to a program that gathers dumps, either (core(5)).
    let limit = Rlimit { current: Some(1), ..getrlimit(Resource::Core) };
    // Where none at all is allowed, that stays so.
    let _ = setrlimit(Resource::Core, limit);
}

async fn execute(command: Command, output: Output) -> Result<Exit, CliError> {
    match command {
        Command::Demo(args) => return Box::pin(demo::run(args, output)).await,
        Command::Setup(args) => Box::pin(setup::run(*args, output)).await?,
        Command::Node(NodeCommand::Run(args)) => service::run(args).await?,
        Command::Node(NodeCommand::Vouch(args)) => service::vouch(args, output).await?,
        Command::Node(NodeCommand::EmptyTrash(args)) => crate::cli::trash::empty(&args, output)?,
        Command::Node(NodeCommand::RestoreTrash(args)) => crate::cli::trash::restore(&args, output)?,
        Command::Cluster(ClusterCommand::Init(args)) => cluster::init(args, output).await?,
        Command::Cluster(ClusterCommand::Status(home)) => return cluster::status(&home, output).await,
        Command::Cluster(ClusterCommand::Reconnect(args)) => reconnect::operator(args, output).await?,
        Command::Cluster(ClusterCommand::Rebuild(args)) => rebuild::rebuild(*args, output).await?,
        Command::Cluster(ClusterCommand::SetTime(args)) => time::set(args, output).await?,
        Command::Cluster(ClusterCommand::RotateRoot(args)) => root::rotate(args, output).await?,
        Command::Orchestrator(OrchestratorCommand::Add(args)) => orchestrators::add(args, output).await?,
        Command::Orchestrator(OrchestratorCommand::Remove(args)) => orchestrators::remove(args, output).await?,
        Command::Orchestrator(OrchestratorCommand::List(home)) => orchestrators::list(&home, output).await?,
        Command::Admin(AdminCommand::Create(args)) => admins::create(args, output).await?,
        Command::Admin(AdminCommand::Add(args)) => admins::add(args, output).await?,
        Command::Admin(AdminCommand::Remove(args)) => admins::remove(args, output).await?,
        Command::Admin(AdminCommand::Recover(args)) => root::recover(args, output).await?,
        Command::Admin(AdminCommand::List(home)) => admins::list(&home, output).await?,
        Command::Audit(home) => audit::audit(&home, output).await?,
        Command::Domain(DomainCommand::Create(args)) => domain::create(args, output).await?,
        Command::Domain(DomainCommand::List(home)) => domain::list(&home, output).await?,
        Command::Domain(DomainCommand::Explain(args)) => domain::explain(args, output).await?,
        Command::Domain(DomainCommand::Remove(args)) => domain::remove(args, output).await?,
        Command::Domain(DomainCommand::Rotate(args)) => domain::rotate(args, output).await?,
        Command::Domain(DomainCommand::Deliver(args)) => domain::deliver(args, output).await?,
        Command::Token(TokenCommand::Create(args)) => token::create(args, output).await?,
        Command::Token(TokenCommand::List(home)) => tokens::list(&home, output).await?,
        Command::Token(TokenCommand::Revoke(args)) => tokens::revoke(args, output).await?,
        Command::Client(ClientCommand::Show(args)) => clients::show(args, output).await?,
        Command::Client(ClientCommand::Rename(args)) => clients::rename(args, output).await?,
        Command::Client(ClientCommand::Revoke(args)) => clients::revoke(args, output).await?,
        Command::Client(ClientCommand::List(home)) => clients::list(&home, output).await?,
        Command::Client(ClientCommand::Tag(args)) => return policy::tag::run(args, output).await,
        Command::Storage(command) => return storage::run(command, output).await,
        Command::Policy(command) => return policy::run(command, output).await,
        Command::Order(command) => return order::run(command, output).await,
        Command::Release(command) => return release::run(command, output).await,
        Command::Schedule(command) => return schedule::run(command, output).await,
        Command::Alert(command) => return alert::run(command, output).await,
        Command::Person(PersonCommand::Add(args)) => people::add(args, output).await?,
        Command::Person(PersonCommand::Remove(args)) => people::remove(args, output).await?,
        Command::Person(PersonCommand::List(home)) => people::list(&home, output).await?,
        Command::Escrow(EscrowCommand::Create(args)) => escrow::create(&args, output)?,
        Command::Escrow(EscrowCommand::Set(args)) => escrow::set(args, output).await?,
        Command::Escrow(EscrowCommand::Consent(args)) => escrow::consent(args, output).await?,
        Command::Escrow(EscrowCommand::Request(args)) => escrow::request(args, output).await?,
        Command::Escrow(EscrowCommand::Recover(args)) => escrow::recover(&args, output)?,
        Command::Enroll(args) => enroll::enroll(args, output).await?,
        Command::Recover(args) => return Box::pin(recover::recover(args, output)).await,
        Command::Reconnect(args) => reconnect::client(args, output).await?,
        Command::Separate(args) => separate::separate(args, output).await?,
        Command::Key(KeyCommand::Export(args)) => key::export(args, output).await?,
        Command::Key(KeyCommand::Check(args)) => key::check(args, output).await?,
        Command::Key(KeyCommand::Rotate(args)) => recover::rotate(args, output).await?,
        Command::Key(KeyCommand::ChangePassphrase(args)) => key::change_passphrase(&args, output)?,
        Command::Snapshot(SnapshotCommand::Create(args)) => return backup::create(args, output).await,
        Command::Snapshot(SnapshotCommand::List(args)) if args.forgotten => {
            retention::list_forgotten(args.read, output).await?
        }
        Command::Snapshot(SnapshotCommand::List(args)) => return snapshot::list(args.read, output).await,
        Command::Snapshot(SnapshotCommand::Forget(args)) => retention::forget(args, output).await?,
        Command::Snapshot(SnapshotCommand::Undelete(args)) => {
            retention::mark(args, MarkAction::Undelete, output).await?
        }
        Command::Snapshot(SnapshotCommand::Pin(args)) => retention::mark(args, MarkAction::Pin, output).await?,
        Command::Snapshot(SnapshotCommand::Unpin(args)) => retention::mark(args, MarkAction::Unpin, output).await?,
        Command::Snapshot(SnapshotCommand::Retention(args)) => retention::preview(args, output).await?,
        Command::Snapshot(SnapshotCommand::Show(args)) => snapshot::show(args, output).await?,
        Command::Snapshot(SnapshotCommand::Ls(args)) => snapshot::ls(args, output).await?,
        Command::Snapshot(SnapshotCommand::Diff(args)) => diff::diff(args, output).await?,
        Command::Restore(args) => return restore::restore(args, output).await,
        Command::Share(ShareCommand::Create(args)) => share::create(args, output).await?,
        Command::Share(ShareCommand::List(data)) => share::list(&data, output).await?,
        Command::Share(ShareCommand::End(args)) => share::end(args, output).await?,
        Command::Completions(args) => generate::completions(&args)?,
        Command::Man(args) => generate::man(&args, output)?,
        Command::Verify(args) => return verify::verify(args, output).await,
    }
    Ok(Exit::Success)
}

fn log_warnings() {
    // A cache that fails costs time and nothing else, and what foyer says of it is for
    // those who know its insides.
    const QUIET: &str = "quinn=error,foyer=off,foyer_memory=off,foyer_storage=off";
    let asked = std::env::var("NUTHATCH_LOG").ok().filter(|asked| !asked.is_empty());
    let LogLevel { directives, mut warning } = LogLevel::read(asked.as_deref().unwrap_or_default(), "warn");
    let filter = EnvFilter::try_new(format!("{QUIET},{directives}")).unwrap_or_else(|error| {
        warning = Some(format!("NUTHATCH_LOG cannot be used, so warn is used: {error}"));
        EnvFilter::new(format!("{QUIET},warn"))
    });
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .fmt_fields(crate::terminal::text::SafeFields)
        .with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr()))
        // Where in the program a warning was written is of use to those who ask for more.
        .with_target(asked.is_some())
        .without_time()
        // To where it cannot be written, nothing can be said of that.
        .log_internal_errors(false)
        .init();
    warning.inspect(|warning| tracing::warn!("{warning}"));
}
