//! The `cluster init` command.

use std::path::{Path, PathBuf};

use actors_operator::AdoptionCandidate;
use control::cluster_health::quorum;
use node_host::human;
use node_session::{
    command,
    create::new_cluster::NewCluster,
    error::CliError,
    home::OperatorHome,
    keys::root,
    options::{args::HomeArgs, value_parsers},
    session::operator_env,
    terminal::{input, json_help, output::CommandOutput},
};
use protocol::{ids::ClusterId, record::Orchestrator};
use schemars::JsonSchema;
use serde::Serialize;

/// Create a cluster from nodes that are waiting to be adopted.
///
/// This creates the root key and an admin key in the operator's directory, signs the list of orchestrators, and
/// sends it to them. The root key is encrypted with a passphrase. Keep a copy of its file, root.json, and of the
/// passphrase: neither can be recovered.
///
/// Each node prints a code at startup. Give it after the `#`; the node and this command use it to authenticate each
/// other.
///
/// To give a node a public address, as `cluster set-public` does, write HOST:PORT,URL. This command then needs to reach
/// only that URL.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<ClusterInitReport<'_>>("\
Example:
  nuthatch cluster init --name office \\
    --orchestrator a=10.0.0.1:7300#k7qm-2xpa-nd4e-w6zt \\
    --orchestrator b=10.0.0.2:7300#3vha-7mqe-cx2k-pr5w \\
    --orchestrator c=10.0.0.3:7300#nn4t-yq6s-2bga-5ejz"))]
pub struct ClusterInitArgs {
    /// The name of the cluster.
    #[arg(long, value_parser = value_parsers::label)]
    name: String,
    /// A node to adopt as an orchestrator. Can be repeated: three tolerate one failure, and five tolerate two.
    #[arg(long = "orchestrator", value_name = "[NAME=]HOST:PORT#CODE", required = true)]
    #[arg(value_parser = value_parsers::candidate)]
    orchestrators: Vec<AdoptionCandidate>,
    /// The name of the first admin. Default: your user name.
    #[arg(long, value_name = "NAME", value_parser = value_parsers::label)]
    admin: Option<String>,
    /// Read the root key's passphrase from the first line of this file instead of prompting.
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct ClusterInitReport<'a> {
    name: &'a str,
    cluster: String,
    root: String,
    admin: Option<String>,
    home: &'a Path,
    orchestrators: Vec<FoundingNodeJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct FoundingNodeJson<'a> {
    name: &'a str,
    address: &'a str,
    key: String,
}

impl<'a> FoundingNodeJson<'a> {
    fn of(node: &'a Orchestrator) -> Self {
        Self { name: &node.name, address: &node.address, key: node.key.to_string() }
    }
}

pub(super) async fn run(args: ClusterInitArgs, output: CommandOutput) -> Result<(), CliError> {
    let home_path = args.home.path()?;
    for (index, candidate) in args.orchestrators.iter().enumerate() {
        let is_same = |other: &AdoptionCandidate| other.address == candidate.address || other.name == candidate.name;
        if args.orchestrators[..index].iter().any(is_same) {
            return Err(CliError::usage(format!("the orchestrator {} is named twice", candidate.name)));
        }
    }
    // Fail before prompting for a passphrase.
    if home_path.is_dir() {
        let real_env = operator_env(&home_path).await?;
        let vacant = OperatorHome::of(real_env.env()).check_vacant();
        real_env.close().await;
        vacant?;
    }
    let passphrase = input::new_passphrase(args.passphrase_file.as_deref(), "the root key")?;
    let admin = args.admin.unwrap_or_else(root::default_admin_name);
    let new_cluster =
        NewCluster { name: &args.name, candidates: &args.orchestrators, admin_name: &admin, passphrase: &passphrase };
    let (root, keyset) = new_cluster.create(&home_path).await?;
    let report = ClusterInitReport {
        name: &args.name,
        cluster: ClusterId::of_root(&root).to_string(),
        root: root.to_string(),
        admin: keyset.admins.first().map(|admin| admin.key.to_string()),
        home: &home_path,
        orchestrators: keyset.orchestrators.iter().map(FoundingNodeJson::of).collect(),
    };
    output.result_with_advice(report, || {
        format!(
            "Created the cluster {:?} with {}.\n\
             Its keys are in {}. Keep a copy of root.json and of its passphrase.\n\
             Next: {}",
            args.name,
            human::counted(keyset.orchestrators.len() as u64, "orchestrator"),
            home_path.display(),
            command!("nuthatch storage add").line()
        )
    });
    if quorum::tolerated_failures(keyset.orchestrators.len()) == 0 {
        output.note("With fewer than three orchestrators, backups stop while any one of them is down.");
    }
    Ok(())
}
