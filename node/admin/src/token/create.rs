//! The `token create` command.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use node_host::human;
use node_session::{
    command,
    create::tokens::{TokenSettings, loopback_warning},
    error::CliError,
    lookup::{choose, domain::domains},
    options::{args::HomeArgs, value_parsers},
    session::OperatorSession,
    settings::units,
    terminal::{
        json_help,
        output::{CommandOutput, create_secret_file, fill_secret_file, print_line},
    },
};
use protocol::{
    ids::{ClientId, TokenId},
    limits::TOKEN_USES_MAX,
    time::UnixMillis,
};
use schemars::JsonSchema;
use serde::Serialize;

use super::recovery;

/// Create a token with which machines can enroll, or one that recovers a machine.
///
/// The token is printed once, on standard output, and is not stored anywhere. Anyone who has it can enroll a machine
/// until it is used up or expires, so treat it like a password. With --output, the JSON does not contain it.
///
/// With --recover, the token instead approves new keys and a new recovery kit for one machine whose kit is lost. It
/// decrypts nothing, so it works only on that machine, or with keys from escrow. The command shows the machine's last
/// contact, its clones and its revocation: check them before you hand the token over.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<TokenCreateReport<'_>>("\
Examples:
  nuthatch token create --domain laptops | ssh laptop nuthatch enroll
  nuthatch token create --domain laptops --uses 20 --expires 7d --output token
  nuthatch token create --recover laptop --output token"))]
pub struct TokenCreateArgs {
    /// The domain that the machines join. Default: the only domain.
    #[arg(long, value_name = "NAME")]
    domain: Option<String>,
    /// The number of machines that can enroll with the token.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=i64::from(TOKEN_USES_MAX)))]
    uses: u32,
    /// The time after which the token expires, such as 30m, 24h or 7d.
    #[arg(long, default_value = "24h", value_name = "DURATION", value_parser = units::lifetime)]
    expires: Duration,
    /// A tag for the machines that enroll. Can be repeated.
    #[arg(long = "tag", value_name = "TAG", value_parser = value_parsers::label)]
    tags: Vec<String>,
    /// Create a recovery token for the client with this name or id prefix.
    #[arg(long, value_name = "CLIENT", conflicts_with_all = ["domain", "uses", "tags"])]
    recover: Option<String>,
    /// Let the recovery token only read the client's snapshots, and not replace its keys.
    #[arg(long, requires = "recover", conflicts_with_all = ["domain", "uses", "tags"])]
    read_only: bool,
    /// The token's name in `nuthatch token list`. Default: token, recover-CLIENT or read-CLIENT.
    #[arg(long, value_parser = value_parsers::label)]
    name: Option<String>,
    /// Write the token to this new file, which only you can read, instead of standard output.
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct TokenCreateReport<'a> {
    id: String,
    name: &'a str,
    domain: &'a str,
    uses: u32,
    expires_ms: u64,
    output: Option<&'a Path>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<&'a str>,
    /// The client of a recovery token.
    client: Option<String>,
    read_only: bool,
}

/// A new token of either kind.
pub struct CreatedToken {
    /// Its id.
    pub id: TokenId,
    /// The token itself, which is a secret.
    pub text: String,
    /// Its name in lists.
    pub name: String,
    /// The name of its domain.
    pub domain: String,
    /// The end of its validity.
    pub expires_ms: u64,
    /// The client of a recovery token.
    pub client: Option<ClientId>,
    /// Facts that the admin should know before handing it over.
    pub notes: Vec<String>,
}

pub(super) async fn run(args: TokenCreateArgs, output: CommandOutput) -> Result<(), CliError> {
    // Create the file first, so that no token is issued that cannot be saved.
    let file = args.output.as_deref().map(create_secret_file).transpose()?;
    let created = OperatorSession::with(&args.home, async |session| {
        let mut created = match &args.recover {
            Some(client) => {
                let request = recovery::RecoveryTokenRequest {
                    client,
                    is_read_only: args.read_only,
                    lifetime: args.expires,
                    name: args.name.as_deref(),
                };
                recovery::create(session, request).await?
            }
            None => create_enrollment_token(session, &args, output).await?,
        };
        if !output.is_json() {
            created.notes.extend(loopback_warning(session).map(|warning| format!("Warning: {warning}")));
        }
        Ok(created)
    });
    let created = match (Box::pin(created).await, &args.output) {
        (Err(error), Some(path)) => {
            // The file was created above and is still empty.
            let _ = std::fs::remove_file(path);
            return Err(error);
        }
        (created, _) => created?,
    };
    if let (Some(file), Some(path)) = (file, &args.output) {
        fill_secret_file(file, path, &format!("{}\n", created.text))?;
    }
    output.object(TokenCreateReport {
        id: created.id.to_string(),
        name: &created.name,
        domain: &created.domain,
        uses: args.uses,
        expires_ms: created.expires_ms,
        output: args.output.as_deref(),
        token: args.output.is_none().then_some(created.text.as_str()),
        client: created.client.map(|client| client.to_string()),
        read_only: args.read_only,
    });
    if !output.is_json() && args.output.is_none() {
        print_line(&created.text);
    }
    for note in &created.notes {
        output.note(note);
    }
    Ok(())
}

async fn create_enrollment_token(
    session: &OperatorSession,
    args: &TokenCreateArgs,
    output: CommandOutput,
) -> Result<CreatedToken, CliError> {
    let names = async { Ok(domains(session).await?.into_iter().map(|domain| domain.name).collect()) };
    let domain = choose::named_or_only(args.domain.as_deref(), names, "domain", "domain create NAME").await?;
    let name = args.name.as_deref().unwrap_or("token");
    let new_token = TokenSettings { domain: &domain, uses: args.uses, lifetime: args.expires, tags: &args.tags, name };
    let (token, expires_ms) = new_token.create(session).await?;
    let next_step = format!(
        "The token can enroll {} until {}. On the machine, run: {}",
        human::counted(args.uses.into(), "machine"),
        human::time(UnixMillis(expires_ms)),
        command!("nuthatch enroll").as_written().line()
    );
    let notes = if output.is_json() { Vec::new() } else { vec![next_step] };
    Ok(CreatedToken {
        id: token.id(),
        text: token.to_text(),
        name: name.into(),
        domain,
        expires_ms,
        client: None,
        notes,
    })
}
