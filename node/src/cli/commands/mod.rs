//! The commands. Each module holds a command's arguments, its handler and the type of its JSON output.

#[cfg(target_os = "linux")]
pub mod boot;
pub mod completions;
#[cfg(target_os = "linux")]
pub mod demo;
pub mod dump;
pub mod enroll;
#[cfg(windows)]
mod enroll_elevated;
mod enroll_page;
pub mod find;
pub mod help;
#[cfg(target_os = "linux")]
pub mod hook;
#[cfg(target_os = "linux")]
pub mod import;
pub mod key;
mod local_user;
pub mod man;
#[cfg(target_os = "linux")]
pub mod mount;
pub mod node;
pub mod reconnect;
pub mod recover;
pub mod restore;
mod running_system;
pub mod schedule;
mod schedule_status;
pub mod self_test;
pub mod separate;
#[cfg(target_os = "linux")]
pub mod setup;
pub mod share;
pub mod snapshot;
pub mod status;
#[cfg(test)]
mod testing;
pub mod verify;
pub mod version;
pub mod versions;

use clap::Subcommand;
use node_admin::{
    admin, alert, audit, client, cluster, domain, escrow, orchestrator, order, person, policy, release, report, sheet,
    storage, token,
};
use node_session::{
    error::{CliError, CommandExit},
    terminal::output::CommandOutput,
};

/// Declares the enum of the commands, and a function that defines only one of them. clap's own `defer` would leave the
/// summaries out of the help, because they are at each command's arguments.
macro_rules! commands {
    ($($(#[$($attribute:tt)*])* $variant:ident $fields:tt,)*) => {
        /// The top-level commands.
        #[derive(Debug, Subcommand)]
        #[allow(missing_docs, reason = "each command's help is at its arguments")]
        pub enum Command {
            $($(#[$($attribute)*])* $variant $fields,)*
        }

        /// Adds only the named command to a program. Returns `None` for any other word, including an alias.
        pub(super) fn define_only(name: &str, program: clap::Command) -> Option<clap::Command> {
            $({
                #[derive(Subcommand)]
                enum Only {
                    $(#[$($attribute)*])* $variant $fields,
                }
                if Only::has_subcommand(name) {
                    return Some(Only::augment_subcommands(program));
                }
            })*
            None
        }
    };
}

commands! {
    #[cfg(target_os = "linux")]
    Demo(demo::DemoArgs),
    #[cfg(target_os = "linux")]
    Setup(Box<setup::SetupArgs>),
    Enroll(enroll::EnrollArgs),
    Web(node_web::WebPageArgs),
    #[command(about = "Back up now. Short for `snapshot create`")]
    Backup(snapshot::create::SnapshotCreateArgs),
    #[command(about = "List this machine's snapshots. Short for `snapshot list`")]
    Snapshots(snapshot::list::SnapshotListArgs),
    #[command(about = "List the files in a snapshot. Short for `snapshot ls`")]
    Ls(snapshot::ls::SnapshotLsArgs),
    #[command(about = "Show what changed between two snapshots. Short for `snapshot diff`")]
    Diff(snapshot::diff::SnapshotDiffArgs),
    Find(find::FindArgs),
    Versions(versions::VersionsArgs),
    Restore(restore::RestoreArgs),
    Dump(dump::DumpArgs),
    #[cfg(target_os = "linux")]
    Mount(mount::MountArgs),
    #[cfg(target_os = "linux")]
    Boot(boot::BootArgs),
    #[command(alias = "check")]
    Verify(verify::VerifyCommandArgs),
    #[command(about = "Forget snapshots. Short for `snapshot forget`")]
    Forget(snapshot::forget::SnapshotForgetArgs),
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    #[command(subcommand)]
    #[cfg(target_os = "linux")]
    Import(import::ImportCommand),
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    #[command(subcommand)]
    #[cfg(target_os = "linux")]
    Hook(hook::HookCommand),
    #[command(subcommand)]
    Share(share::ShareCommand),
    #[command(subcommand)]
    Key(key::KeyCommand),
    Recover(recover::RecoverArgs),
    Reconnect(reconnect::ReconnectArgs),
    Separate(separate::SeparateArgs),
    #[command(about = "Show what needs attention. Short for `cluster status`")]
    Status {
        #[command(flatten)]
        args: cluster::status::ClusterStatusArgs,
        /// Print nothing, and show a desktop notification if this machine has a critical issue or its agent is not
        /// running. It notifies once a day at most.
        #[arg(long)]
        notify: bool,
    },
    #[command(subcommand)]
    Client(client::ClientSubcommand),
    #[command(subcommand)]
    Token(token::TokenCommand),
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    #[command(subcommand)]
    Order(order::OrderCommand),
    #[command(subcommand)]
    Alert(alert::AlertCommand),
    #[command(subcommand)]
    Storage(storage::StorageCommand),
    #[command(about = "Free unneeded space. Short for `storage prune`")]
    Prune(storage::prune::StoragePruneArgs),
    Sheet(sheet::SheetArgs),
    #[command(subcommand)]
    Domain(domain::DomainCommand),
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    #[command(subcommand)]
    Orchestrator(orchestrator::OrchestratorCommand),
    #[command(subcommand)]
    Node(node::NodeCommand),
    #[command(subcommand)]
    Admin(admin::AdminCommand),
    #[command(subcommand)]
    Person(person::PersonCommand),
    Audit(audit::AuditArgs),
    Report(report::PeriodReportArgs),
    #[command(subcommand)]
    Release(release::ReleaseCommand),
    #[command(subcommand)]
    Escrow(escrow::EscrowCommand),
    SelfTest(self_test::SelfTestArgs),
    Help(help::HelpArgs),
    Version(version::VersionArgs),
    Completions(completions::CompletionsArgs),
    Man(man::ManArgs),
}

impl Command {
    /// Runs the command.
    pub async fn run(self, output: CommandOutput) -> Result<CommandExit, CliError> {
        match self {
            #[cfg(target_os = "linux")]
            Self::Demo(args) => Box::pin(demo::run(args, output)).await,
            #[cfg(target_os = "linux")]
            Self::Setup(args) => Box::pin(setup::run(*args, output)).await,
            Self::Enroll(args) => Box::pin(enroll::run(args, output)).await,
            Self::Web(args) => Box::pin(node_web::run(args, output)).await,
            Self::Backup(args) => Box::pin(snapshot::create::run(args, output)).await,
            Self::Snapshots(args) => Box::pin(snapshot::list::run(args, output)).await,
            Self::Ls(args) => Box::pin(snapshot::ls::run(args, output)).await,
            Self::Diff(args) => Box::pin(snapshot::diff::run(args, output)).await,
            Self::Find(args) => Box::pin(find::run(args, output)).await,
            Self::Versions(args) => Box::pin(versions::run(args, output)).await,
            Self::Restore(args) => Box::pin(restore::run(args, output)).await,
            Self::Dump(args) => Box::pin(dump::run(args, output)).await,
            #[cfg(target_os = "linux")]
            Self::Mount(args) => Box::pin(mount::run(args, output)).await,
            #[cfg(target_os = "linux")]
            Self::Boot(args) => Box::pin(boot::run(args, output)).await,
            Self::Verify(args) => Box::pin(verify::run(args, output)).await,
            Self::Forget(args) => Box::pin(snapshot::forget::run(args, output)).await,
            Self::Snapshot(command) => Box::pin(snapshot::run(command, output)).await,
            #[cfg(target_os = "linux")]
            Self::Import(command) => Box::pin(import::run(command, output)).await,
            Self::Schedule(command) => Box::pin(schedule::run(command, output)).await,
            #[cfg(target_os = "linux")]
            Self::Hook(command) => Box::pin(hook::run(command, output)).await,
            Self::Share(command) => Box::pin(share::run(command, output)).await,
            Self::Key(command) => Box::pin(key::run(command, output)).await,
            Self::Recover(args) => Box::pin(recover::run(args, output)).await,
            Self::Reconnect(args) => Box::pin(reconnect::run(args, output)).await,
            Self::Separate(args) => Box::pin(separate::run(args, output)).await,
            Self::Status { notify: true, .. } => Box::pin(local_user::notify(output)).await,
            Self::Status { args, notify: false } => Box::pin(status::run(args, output)).await,
            Self::Client(command) => Box::pin(client::run(command, output)).await,
            Self::Token(command) => Box::pin(token::run(command, output)).await,
            Self::Policy(command) => Box::pin(policy::run(command, output)).await,
            Self::Order(command) => Box::pin(order::run(command, output)).await,
            Self::Alert(command) => Box::pin(alert::run(command, output)).await,
            Self::Storage(command) => Box::pin(storage::run(command, output)).await,
            Self::Prune(args) => Box::pin(storage::prune::run(args, output)).await,
            Self::Sheet(args) => Box::pin(sheet::run(args, output)).await,
            Self::Domain(command) => Box::pin(domain::run(command, output)).await,
            Self::Cluster(command) => Box::pin(cluster::run(command, output)).await,
            Self::Orchestrator(command) => Box::pin(orchestrator::run(command, output)).await,
            Self::Node(command) => Box::pin(node::run(command, output)).await,
            Self::Admin(command) => Box::pin(admin::run(command, output)).await,
            Self::Person(command) => Box::pin(person::run(command, output)).await,
            Self::Audit(args) => Box::pin(audit::run(args, output)).await,
            Self::Report(args) => Box::pin(report::run(args, output)).await,
            Self::Release(command) => Box::pin(release::run(command, output)).await,
            Self::Escrow(command) => Box::pin(escrow::run(command, output)).await,
            Self::SelfTest(args) => Box::pin(self_test::run(args, output)).await,
            Self::Help(args) => Box::pin(help::run(args, output)).await,
            Self::Version(args) => Box::pin(version::run(args, output)).await,
            Self::Completions(args) => Box::pin(completions::run(args, output)).await,
            Self::Man(args) => Box::pin(man::run(args, output)).await,
        }
    }
}
