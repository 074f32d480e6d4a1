//! Does what a command line asks.

use std::process::ExitCode;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tracing_subscriber::EnvFilter;

use crate::{
    cli::{
        Cli, admins, alert,
        args::{
            AdminCommand, AlertCommand, ClientCommand, ClusterCommand, Command, DomainCommand, EscrowCommand,
            KeyCommand, NodeCommand, OrchestratorCommand, PersonCommand, StorageCommand, TokenCommand,
        },
        audit, clients, cluster, commands, domain, enroll, escrow, generate, key, orchestrators, order, people, policy,
        rebuild, reconnect, recover, release, root, schedule, separate, storage, time, token, tokens,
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
        Command::Storage(StorageCommand::Add(args)) => Box::pin(storage::add(*args, output)).await?,
        Command::Storage(StorageCommand::Policy(args)) => storage::policy(args, output).await?,
        Command::Storage(StorageCommand::Remove(args)) => storage::remove(args, output).await?,
        Command::Storage(StorageCommand::Check(args)) => return storage::check(args, output).await,
        Command::Storage(StorageCommand::Undelete(args)) => return storage::undelete(args, output).await,
        Command::Storage(StorageCommand::List(home)) => storage::list(&home, output).await?,
        Command::Storage(StorageCommand::Usage(args)) => storage::usage::usage(args, output).await?,
        Command::Storage(StorageCommand::Prune(args)) => storage::prune::prune(args, output).await?,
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
        Command::Client(ClientCommand::Tag(args)) => policy::tag(args, output).await?,
        Command::Policy(command) => policy::run(command, output).await?,
        Command::Order(command) => return order::run(command, output).await,
        Command::Release(command) => release::run(command, output).await?,
        Command::Schedule(command) => schedule::run(command, output).await?,
        Command::Alert(AlertCommand::Add(args)) => alert::add(*args, output).await?,
        Command::Alert(AlertCommand::Remove(args)) => alert::remove(args, output).await?,
        Command::Alert(AlertCommand::Targets(home)) => alert::targets(&home, output).await?,
        Command::Alert(AlertCommand::List(home)) => alert::list(&home, output).await?,
        Command::Alert(AlertCommand::Test(args)) => return alert::test(args, output).await,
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
        Command::Snapshot(command) => return commands::snapshot::run(command, output).await,
        Command::Restore(args) => return commands::restore::run(args, output).await,
        Command::Share(command) => return commands::share::run(command, output).await,
        Command::Completions(args) => generate::completions(&args)?,
        Command::Man(args) => generate::man(&args, output)?,
        Command::Verify(args) => return commands::verify::run(args, output).await,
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
