//! The `domain` command: creating, listing and removing domains.

mod explain;
pub(crate) mod rotate;

use node_host::human;
use node_session::{
    command,
    error::{CliError, CommandExit},
    lookup::{choose, choose::PreviewJson, domain::domains},
    options::{args::HomeArgs, compression::Compression, value_parsers},
    session::OperatorSession,
    storage::storages,
    terminal::{json_help, output::CommandOutput},
};
use protocol::{
    crypto::aead::Cipher,
    ids::RepositoryId,
    record::{Codec, Trust},
};
use schemars::JsonSchema;
use serde::Serialize;

/// Manage domains: groups of machines that deduplicate together.
#[derive(Debug, clap::Subcommand)]
#[allow(missing_docs, reason = "each variant's arguments carry its help")]
pub enum DomainCommand {
    Create(DomainCreateArgs),
    List(DomainListArgs),
    Explain(explain::DomainExplainArgs),
    Remove(DomainRemoveArgs),
    Rotate(rotate::DomainRotateArgs),
    Deliver(rotate::DomainDeliverArgs),
}

/// Runs a `domain` subcommand.
pub async fn run(command: DomainCommand, output: CommandOutput) -> Result<CommandExit, CliError> {
    match command {
        DomainCommand::Create(args) => create(args, output).await?,
        DomainCommand::List(args) => list(args, output).await?,
        DomainCommand::Explain(args) => explain::run(args, output).await?,
        DomainCommand::Remove(args) => remove(args, output).await?,
        DomainCommand::Rotate(args) => rotate::rotate(args, output).await?,
        DomainCommand::Deliver(args) => rotate::deliver(args, output).await?,
    }
    Ok(CommandExit::Success)
}

/// Create a domain: a group of machines that deduplicate together.
///
/// A member of a domain can tell whether another member has a file that it also has, unless that file is small and
/// private. Put machines in one domain only if they may know that about each other.
///
/// The domain's secrets are generated on this machine and encrypted for the admins and the root key. Tokens carry them
/// to the clients, so the orchestrators never see them.
///
/// Files are split into chunks of about 1 MiB (256 KiB to 4 MiB) and compressed with zstd.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<DomainCreateReport<'_>>("\
Examples:
  nuthatch domain create laptops --storage main
  nuthatch domain create customers --storage main --strangers"))]
pub struct DomainCreateArgs {
    /// The name of the domain.
    #[arg(value_parser = value_parsers::label)]
    name: String,
    /// The storage that its members back up to. Default: the only storage.
    #[arg(long, value_name = "NAME")]
    storage: Option<String>,
    /// Create a domain whose members do not trust each other.
    #[arg(long)]
    strangers: bool,
    /// The cipher that encrypts the data. Choose ChaCha20 if some machines have no AES instructions, such as a
    /// Raspberry Pi 4.
    #[arg(long, value_enum, ignore_case = true, default_value_t = CipherArg::Aes256Gcm)]
    cipher: CipherArg,
    /// How strongly the data is compressed: zstd level 1, 3 or 9. It cannot be changed later.
    #[arg(long, value_enum, value_name = "LEVEL", default_value_t = Compression::Default)]
    compression: Compression,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum CipherArg {
    #[value(name = "aes-256-gcm")]
    Aes256Gcm,
    #[value(name = "chacha20-poly1305")]
    ChaCha20Poly1305,
}

#[derive(Serialize, JsonSchema)]
struct DomainCreateReport<'a> {
    name: &'a str,
    domain: String,
    storage: String,
    trust: &'static str,
}

async fn create(args: DomainCreateArgs, output: CommandOutput) -> Result<(), CliError> {
    let trust = if args.strangers { Trust::Untrusting } else { Trust::Trusting };
    let cipher = match args.cipher {
        CipherArg::Aes256Gcm => Cipher::Aes256Gcm,
        CipherArg::ChaCha20Poly1305 => Cipher::ChaCha20Poly1305,
    };
    let (domain, storage) = OperatorSession::with(&args.home, async |session| {
        let names = async { Ok(storages(session).await?.into_iter().map(|storage| storage.name).collect()) };
        let storage = choose::named_or_only(args.storage.as_deref(), names, "storage", "storage add").await?;
        Ok((session.create_domain(&args.name, &storage, trust, cipher, args.compression.codec()).await?, storage))
    })
    .await?;
    output.result_with_advice(
        DomainCreateReport { name: &domain.name, domain: domain.id.to_string(), storage, trust: trust_name(trust) },
        || {
            format!(
                "Created the domain {:?}. Its secrets are encrypted for the admins and the root key.\nNext: {}",
                domain.name,
                command!("nuthatch token create --domain {}", domain.name).line()
            )
        },
    );
    Ok(())
}

/// List the domains.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<DomainListReport<'_>>("\
Example:
  nuthatch domain list"))]
pub struct DomainListArgs {
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct DomainListReport<'a> {
    domains: Vec<DomainJson<'a>>,
}

#[derive(Serialize, JsonSchema)]
struct DomainJson<'a> {
    name: &'a str,
    domain: String,
    storage: String,
    trust: &'static str,
    chunk_bytes_min: u32,
    chunk_bytes_average: u32,
    chunk_bytes_max: u32,
    codec: String,
    generation: u32,
}

async fn list(args: DomainListArgs, output: CommandOutput) -> Result<(), CliError> {
    let (domains, storages) =
        OperatorSession::with(&args.home, async |session| Ok((domains(session).await?, storages(session).await?)))
            .await?;
    let storage = |repository: &RepositoryId| {
        let storage = storages.iter().find(|storage| storage.repository == *repository);
        storage.map_or_else(|| repository.short(), |storage| storage.name.clone())
    };
    let listed = domains.iter().map(|domain| DomainJson {
        name: &domain.name,
        domain: domain.id.to_string(),
        storage: storage(&domain.repository),
        trust: trust_name(domain.trust),
        chunk_bytes_min: domain.chunker.min,
        chunk_bytes_average: domain.chunker.average,
        chunk_bytes_max: domain.chunker.max,
        codec: codec_name(domain.codec),
        generation: domain.generation,
    });
    output.result_with_advice(DomainListReport { domains: listed.collect() }, || {
        if domains.is_empty() {
            return format!("There are no domains yet. Create one with {}.", command!("nuthatch domain create NAME"));
        }
        let mut rows = vec![["NAME", "STORAGE", "TRUST", "CHUNK SIZE", "CODEC", "DOMAIN"].map(String::from).to_vec()];
        rows.extend(domains.iter().map(|domain| {
            vec![
                domain.name.clone(),
                storage(&domain.repository),
                trust_name(domain.trust).into(),
                format!("{} KiB", domain.chunker.average >> 10),
                codec_name(domain.codec),
                domain.id.short(),
            ]
        }));
        human::columns(&rows, &[])
    });
    for warning in &control::cluster_health::duplicate_domain_warnings(&domains) {
        output.note(warning);
    }
    Ok(())
}

/// Remove a domain and revoke its tokens.
///
/// This is refused while the domain has a snapshot that is not forgotten, a member that is not revoked, or a policy.
/// Pruning frees its data as usual. Without --yes this only shows a preview.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<PreviewJson<DomainRemoveReport<'_>>>("\
Example:
  nuthatch domain remove laptops --yes"))]
pub struct DomainRemoveArgs {
    /// The domain's name or id prefix.
    name: String,
    /// Make the change instead of showing a preview.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct DomainRemoveReport<'a> {
    acted: bool,
    name: &'a str,
    domain: String,
}

async fn remove(args: DomainRemoveArgs, output: CommandOutput) -> Result<(), CliError> {
    OperatorSession::with(&args.home, async |session| {
        let domain = session.find_domain(&args.name).await?;
        session.operator.check_domain_unused(&domain).await?;
        let name = domain.name.clone();
        let report = DomainRemoveReport { acted: true, name: &name, domain: domain.id.to_string() };
        let would = [format!("remove the domain {name:?}, and revoke its unused tokens")];
        if choose::proceed_or_preview(output, args.yes, &would, &report) {
            session.operator.remove_domain(domain).await?;
            output.result_with_advice(report, || {
                format!("Removed the domain {name:?}. {} frees its data.", command!("nuthatch storage prune"))
            });
        }
        Ok(())
    })
    .await
}

fn trust_name(trust: Trust) -> &'static str {
    match trust {
        Trust::Trusting => "trusting",
        Trust::Untrusting => "strangers",
    }
}

fn codec_name(codec: Codec) -> String {
    match codec {
        Codec::Raw => "raw".into(),
        Codec::Zstd(level) => format!("zstd-{level}"),
    }
}
