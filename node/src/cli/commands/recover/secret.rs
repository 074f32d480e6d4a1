//! The secret with which `recover` takes over a client: its kit, or a recovery token with keys from escrow.

use std::{io::IsTerminal as _, path::Path};

use actors_client::Recovery;
use env::Env;
use node_session::{
    error::CliError,
    keys::{kit, recovery_token},
};
use protocol::{kit_words::KitWords, recovery_token::RecoveryToken};

use super::Args;

/// The secret that signs the new keys.
pub enum Secret {
    Kit(KitWords),
    Token(RecoveryToken),
    /// None is needed, because this machine has taken over the client and only the restore remains.
    OwnKeys,
}

impl Secret {
    /// Reads the token if there is one, and otherwise the kit.
    pub fn read(args: &Args) -> Result<Self, CliError> {
        let Some(path) = &args.token_file else { return Ok(Self::Kit(kit::read(&args.kit_file)?.swap_remove(0))) };
        let stdin = Path::new("-");
        if path == stdin && args.kit_file == stdin && !std::io::stdin().is_terminal() {
            return Err(CliError::usage("standard input cannot hold both the token and the keys")
                .hint("Put one of them into a file, and give that with --token-file or --kit-file."));
        }
        let mut token = recovery_token::read(path)?;
        token.0.addresses.splice(..0, args.orchestrators.iter().cloned());
        Ok(Self::Token(token))
    }

    /// Looks up the client and decrypts its key ring. Returns `None` if this machine has already taken it over.
    pub async fn find(&self, env: &Env, args: &Args) -> Result<Option<Recovery>, CliError> {
        match self {
            Self::OwnKeys => Ok(None),
            Self::Kit(words) if Recovery::has_replaced(env, words) => Ok(None),
            Self::Kit(words) => {
                let recovery = Recovery::find(env, words, &args.orchestrators).await?;
                // With --new-kit, the keys must be replaced even if this machine has already taken over the client.
                Ok((args.new_kit || !recovery.is_done(env)).then_some(recovery))
            }
            Self::Token(token) if Recovery::has_used(env, token) => Ok(None),
            Self::Token(token) => {
                // Check the token first, so that nobody types fifteen words in vain.
                let client = Recovery::find_by_token(env, token).await?;
                Ok(Some(Recovery::with_keys(client, &kit::read_for_token(&args.kit_file)?)?))
            }
        }
    }
}
