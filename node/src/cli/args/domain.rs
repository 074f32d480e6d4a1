//! What can be asked about domains.

use clap::{Args, Subcommand, ValueEnum};
use protocol::crypto::aead::Cipher;

use super::{HomeArgs, operator::label};

/// Commands about domains.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "what has arguments is explained there")]
pub enum DomainCommand {
    Create(DomainCreate),
    /// List the domains.
    #[command(after_long_help = "\
Example:
  nuthatch domain list

JSON: domains: [name, domain, storage, trust, chunk_bytes_min,
chunk_bytes_average, chunk_bytes_max, codec, generation]")]
    List(HomeArgs),
    /// Say who can learn what in a domain, and what is to be done.
    #[command(after_long_help = "\
Example:
  nuthatch domain explain laptops

JSON: name, trust, generation, escrow, and lists of names: admins, members,
in_escrow, no_kit, behind (without the newest secret), exposed (revoked,
with it)")]
    Explain(DomainNamed),
    Remove(DomainRemove),
    Rotate(DomainRotate),
    /// Send a domain's newest secrets to the members that lack them.
    ///
    /// For one that has joined, or got new keys, just while the domain was rotated. It backs up
    /// with an older secret until then, and says so.
    #[command(after_long_help = "\
Example:
  nuthatch domain deliver laptops

JSON: name, generation, members")]
    Deliver(DomainNamed),
}

/// Make a domain: clients that share deduplication.
///
/// Its secrets are made here, and sealed to the admins and the root key; tokens carry them
/// to the clients, past the orchestrators. Members of a domain can tell whether some
/// other member has a file that they have too: put only those in one domain who may
/// know that of each other.
///
/// Files are cut around 1 MiB (256 KiB to 4 MiB) and compressed with zstd at its
/// fastest level: it keeps up with the disk, and saves nearly what slower levels do.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch domain create laptops --storage main
  nuthatch domain create customers --storage main --strangers

JSON: name, domain, storage, trust")]
pub struct DomainCreate {
    /// Its name, for people.
    #[arg(value_parser = label)]
    pub name: String,
    /// The storage in which its clients store. Default: the only one.
    #[arg(long, value_name = "NAME")]
    pub storage: Option<String>,
    /// Its members do not trust each other.
    #[arg(long)]
    pub strangers: bool,
    /// How what they store is sealed. Choose ChaCha20 if some have processors without instructions for
    /// AES, as a Raspberry Pi 4 has.
    #[arg(long, value_enum, ignore_case = true, default_value_t = CipherArg::Aes256Gcm)]
    pub cipher: CipherArg,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// The ciphers, by their names.
#[derive(Debug, Clone, Copy, ValueEnum)]
#[allow(missing_docs, reason = "they are names")]
pub enum CipherArg {
    #[value(name = "aes-256-gcm")]
    Aes256Gcm,
    #[value(name = "chacha20-poly1305")]
    ChaCha20Poly1305,
}

impl From<CipherArg> for Cipher {
    fn from(cipher: CipherArg) -> Self {
        match cipher {
            CipherArg::Aes256Gcm => Self::Aes256Gcm,
            CipherArg::ChaCha20Poly1305 => Self::ChaCha20Poly1305,
        }
    }
}

/// One domain.
#[derive(Debug, Args)]
pub struct DomainNamed {
    /// The domain's name.
    pub name: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Give a domain new secrets, which those who have left do not get.
///
/// Whoever was a member or an admin can test guesses of what is stored under the secrets that
/// it knew. Run this after one was revoked or removed. Members get the new ones when they next
/// connect, and everything stays readable. Tokens that are not used up end. Shows first what
/// would happen, and acts with --yes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch domain rotate laptops --yes

JSON: acted, name, generation, members, tokens_ended: [id]; with --yes:
left_out: [name]; without it: would")]
pub struct DomainRotate {
    #[command(flatten)]
    #[allow(missing_docs)]
    pub named: DomainNamed,
    /// Act, instead of only showing what would happen.
    #[arg(long)]
    pub yes: bool,
}

/// Remove a domain, and revoke its tokens.
///
/// This is refused while the domain has a snapshot that is not forgotten, a member that is not revoked, or
/// a policy. Pruning frees its data as usual. Shows first what would happen, and acts with --yes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch domain remove laptops --yes

JSON: acted, name, domain; without --yes also: would")]
pub struct DomainRemove {
    #[command(flatten)]
    #[allow(missing_docs)]
    pub named: DomainNamed,
    /// Act, instead of only showing what would happen.
    #[arg(long)]
    pub yes: bool,
}
