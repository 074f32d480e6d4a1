//! The options that read any machine's snapshots through the orchestrators, with a recovery kit or a recovery token.

use std::{
    ffi::OsString,
    io::IsTerminal as _,
    path::{Path, PathBuf},
};

use actors_client::{ClientProfile, KitReader, RingOpener};
use protocol::{kit_words::KitWords, recovery_token::RecoveryToken};

use super::{ReaderSource, source::ReaderEnv};
use crate::{
    command,
    error::CliError,
    keys::{kit, recovery_token},
    options::{args::DataArgs, value_parsers::address_or_url},
    session::reader_env,
    terminal::output::CommandOutput,
};

/// The options for reading with other keys than those in the data directory.
#[derive(Debug, clap::Args)]
pub struct KitArgs {
    /// Read the snapshots of the machine that this recovery kit belongs to. With `-`, you type its words.
    ///
    /// FILE holds the kit's fifteen words, possibly among other text. With --token-file or --from-storage, it may hold
    /// a recovery key or the output of `escrow recover` instead. That machine keeps its keys, and no data directory is
    /// changed. The audit log records the reading, except with --from-storage.
    #[arg(long, value_name = "FILE", help_heading = HEADING)]
    pub(super) kit_file: Option<PathBuf>,
    /// The address of an orchestrator, as on the kit's page. May be given several times. Default: those in the token,
    /// or those of this machine's cluster.
    #[arg(long = "orchestrator", value_name = "HOST:PORT", value_parser = address_or_url)]
    #[arg(requires = "kit_file", help_heading = HEADING)]
    orchestrators: Vec<String>,
    /// A token from `nuthatch token create --recover`. Keys from escrow and a recovery key need one, and so does the
    /// kit of a revoked machine.
    #[arg(long, value_name = "FILE", requires = "kit_file", help_heading = HEADING)]
    token_file: Option<PathBuf>,
}

const HEADING: &str = "Reading another machine's snapshots";

/// The secrets with which a reader is opened.
enum KitSecrets {
    Kit { words: KitWords, addresses: Vec<String> },
    Token { token: RecoveryToken, opener: RingOpener },
}

impl KitArgs {
    /// Whether a kit or other keys are given.
    pub fn is_given(&self) -> bool {
        self.kit_file.is_some()
    }

    /// The given options with their values, for a command that reads the same snapshots.
    pub fn options(&self) -> Vec<(&'static str, OsString)> {
        let mut options = Vec::new();
        options.extend(self.kit_file.iter().map(|path| ("--kit-file", path.as_os_str().to_owned())));
        options.extend(self.orchestrators.iter().map(|address| ("--orchestrator", OsString::from(address))));
        options.extend(self.token_file.iter().map(|path| ("--token-file", path.as_os_str().to_owned())));
        options
    }

    /// Opens the reader, or returns `None` without --kit-file. `data` supplies only the default addresses.
    #[env::boxed]
    pub async fn open(
        &self,
        data: &DataArgs,
        output: CommandOutput,
    ) -> Result<Option<ReaderSource<KitReader>>, CliError> {
        let Some(kit_file) = &self.kit_file else { return Ok(None) };
        let access = match &self.token_file {
            Some(token_file) => self.token_secrets(kit_file, token_file)?,
            None => self.kit_secrets(kit_file, data).await?,
        };
        let workspace = ReaderEnv::in_memory().await?;
        let env = workspace.env();
        let opened = match access {
            KitSecrets::Kit { words, addresses } => Box::pin(KitReader::with_kit(env, &words, &addresses)).await,
            KitSecrets::Token { token, opener } => Box::pin(KitReader::with_token(env, &token, opener)).await,
        };
        let source = workspace.with_reader(opened).await?;
        output.status(&format!("Reading the snapshots of {:?}. The audit log records this.", source.reader.name()));
        Ok(Some(source))
    }

    fn token_secrets(&self, kit_file: &Path, token_file: &Path) -> Result<KitSecrets, CliError> {
        let stdin = Path::new("-");
        if kit_file == stdin && token_file == stdin && !std::io::stdin().is_terminal() {
            return Err(CliError::usage("only one of --kit-file and --token-file can be `-`: put the token in a file"));
        }
        let mut token = recovery_token::read(token_file)?;
        token.0.addresses.splice(0..0, self.orchestrators.iter().cloned());
        Ok(KitSecrets::Token { token, opener: kit::read_for_token(kit_file)? })
    }

    async fn kit_secrets(&self, kit_file: &Path, data: &DataArgs) -> Result<KitSecrets, CliError> {
        // Fail before the user has typed the words.
        let addresses =
            if self.orchestrators.is_empty() { own_cluster_addresses(data).await? } else { self.orchestrators.clone() };
        match kit::read_openers(kit_file)?.swap_remove(0) {
            RingOpener::Kit(words) if words.escrow_key().is_none() => Ok(KitSecrets::Kit { words, addresses }),
            RingOpener::Kit(_) => Err(needs_token_error("a recovery key")),
            RingOpener::Escrow(_) => Err(needs_token_error("a key file from escrow")),
        }
    }
}

fn needs_token_error(what: &str) -> CliError {
    CliError::invalid(format!("this is {what}, which reads through the cluster only with an admin's approval")).hint(
        format!(
            "Ask an admin to run {}, and give that token with --token-file. Without the cluster, read a backup disk or \
             a bucket with --from-storage.",
            command!("nuthatch token create --recover NAME --read-only")
        ),
    )
}

/// The addresses of the cluster in which this machine is enrolled.
async fn own_cluster_addresses(data: &DataArgs) -> Result<Vec<String>, CliError> {
    let unknown = || {
        CliError::usage("this machine does not know the cluster's address").hint(
            "Add --orchestrator HOST:PORT, as shown on the recovery kit's page, or --token-file with an admin's \
             token. If the orchestrators are lost, use --from-storage.",
        )
    };
    let path = data.path().ok().filter(|path| path.join(::env::client_files::KEYS).is_file()).ok_or_else(unknown)?;
    let real = reader_env(&path).await?;
    let profile = ClientProfile::load(&*real.env().disk);
    real.close().await;
    Ok(profile?.ok_or_else(unknown)?.trust().addresses)
}
