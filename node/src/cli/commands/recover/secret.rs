//! The secret with which `recover` takes over a client: its kit, or a recovery token with keys from escrow.

use std::{io::IsTerminal as _, path::Path};

use actors_client::{ClientRecovery, RingOpener};
use env::Env;
use node_session::{
    error::CliError,
    keys::{kit, recovery_token},
};
use protocol::{kit_words::KitWords, recovery_token::RecoveryToken};

use super::RecoverArgs;

/// The secret that signs the new keys.
pub enum TakeoverSecret {
    Kit(KitWords),
    /// A token, with the keys for it if they are read already.
    Token(RecoveryToken, Option<RingOpener>),
    /// None is needed, because this machine has taken over the client and only the restore remains.
    OwnKeys,
}

impl TakeoverSecret {
    /// Reads the token if there is one, and otherwise the kit.
    pub fn read(args: &RecoverArgs) -> Result<Self, CliError> {
        let Some(path) = &args.token_file else { return Ok(Self::Kit(kit::read(&args.kit_file)?.swap_remove(0))) };
        let stdin = Path::new("-");
        if path == stdin && args.kit_file == stdin && !std::io::stdin().is_terminal() {
            return Err(CliError::usage("standard input cannot hold both the token and the keys")
                .hint("Put one of them into a file, and give that with --token-file or --kit-file."));
        }
        let mut token = recovery_token::read(path)?;
        token.0.addresses.splice(..0, args.orchestrators.iter().cloned());
        Ok(Self::Token(token, None))
    }

    /// Looks up the client and decrypts its key ring. Returns `None` if this machine has already taken it over.
    pub async fn find_recovery(&self, env: &Env, args: &RecoverArgs) -> Result<Option<ClientRecovery>, CliError> {
        match self {
            Self::OwnKeys => Ok(None),
            Self::Kit(words) if ClientRecovery::has_replaced_kit(env, words) => Ok(None),
            Self::Kit(words) => {
                let recovery = ClientRecovery::find_by_kit(env, words, &args.orchestrators).await?;
                // With --new-kit, the keys must be replaced even if this machine has already taken over the client.
                Ok((args.new_kit || !recovery.has_current_keys(env)).then_some(recovery))
            }
            Self::Token(token, _) if ClientRecovery::has_used_token(env, token) => Ok(None),
            Self::Token(token, opener) => {
                // Check the token first, so that nobody types fifteen words in vain.
                let client = ClientRecovery::find_by_token(env, token).await?;
                let opener = opener.clone().map_or_else(|| kit::read_for_token(&args.kit_file), Ok)?;
                Ok(Some(ClientRecovery::with_keys(client, &opener)?))
            }
        }
    }
}
