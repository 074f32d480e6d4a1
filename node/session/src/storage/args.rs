//! The options that locate a storage and name its credential.

use std::path::PathBuf;

use clap::Args;

use crate::error::CliError;

/// The option with which a bucket and a key are created.
#[derive(Debug, Args)]
pub struct ProvisionArgs {
    /// Create the bucket and an access key with the administrator credential in this file (AWS format).
    ///
    /// The credential is used once and not stored. If the bucket is missing, it is created with versioning and a
    /// lifecycle rule. An existing bucket is not changed. Unless another credential option names the cluster's key, a
    /// key that is limited to this repository is created too, which works on MinIO and AWS.
    #[arg(long, value_name = "FILE")]
    pub admin_credentials_file: Option<PathBuf>,
}

/// The option with which orchestrators use a role instead of a stored key.
#[derive(Debug, Args)]
pub struct UseRoleArgs {
    /// Store no key: each orchestrator gets its credential from the `[[bucket_role]]` in its own configuration.
    ///
    /// Your own credential only tests the bucket. --role-config implies this option. --adopt keeps a role, unless you
    /// give --use-role=no or create a key with --admin-credentials-file.
    #[arg(long, value_name = "yes|no", num_args = 0..=1, require_equals = true, default_missing_value = "yes",
          value_parser = crate::settings::units::parse_switch)]
    use_role: Option<bool>,
}

impl UseRoleArgs {
    /// Whether a role is asked for. It fails if another option says the opposite.
    pub fn asks_for_role(&self, credential: &CredentialArgs, provision: &ProvisionArgs) -> Result<bool, CliError> {
        match self.use_role {
            Some(true) if provision.admin_credentials_file.is_some() => {
                Err(CliError::usage("--admin-credentials-file creates a key, and --use-role stores none")
                    .hint("To test the bucket with that credential, give it with --credentials-file."))
            }
            Some(false) if credential.role_config.is_some() => {
                Err(CliError::usage("--use-role=no needs a key to store, and --role-config has none")
                    .hint("Give the key with --credentials-file."))
            }
            use_role => Ok(use_role == Some(true)),
        }
    }

    /// Whether a location that has a role keeps it. A key that is created for the cluster replaces the role.
    pub fn keeps_role(&self, provision: &ProvisionArgs) -> bool {
        self.use_role.is_none() && provision.admin_credentials_file.is_none()
    }
}

/// A storage's address and credential.
#[derive(Debug, Args)]
pub struct StorageLocationArgs {
    /// The address: `https://HOST[:PORT][/BUCKET[/PREFIX]]`, `s3://BUCKET[/PREFIX]` for AWS, or restic's
    /// `s3:https://HOST/BUCKET`.
    #[arg(long, value_name = "URL")]
    pub endpoint: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub options: BucketArgs,
}

/// The options that complete a storage's address.
#[derive(Debug, Default, Args)]
pub struct BucketArgs {
    /// The bucket, if the address does not include it.
    #[arg(long)]
    pub bucket: Option<String>,
    /// The prefix of all object names, if the address does not include it.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// The region that requests are signed for. Default: the region that the server reports or has in its name, or else
    /// AWS_REGION, AWS_DEFAULT_REGION or us-east-1.
    #[arg(long)]
    pub region: Option<String>,
    /// Allow plain HTTP to another machine.
    ///
    /// Files stay encrypted, but anyone on the network path can copy the encrypted objects, repeat captured
    /// requests, and make an upload seem stored when it is not. Use it only on a network that you trust.
    #[arg(long)]
    pub allow_http: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub credential: CredentialArgs,
    /// Use virtual-hosted-style URLs, with the bucket in the host name instead of the path.
    #[arg(long)]
    pub virtual_host: bool,
    /// Verify the server with the CA certificate in this file (PEM or DER).
    ///
    /// Clients and orchestrators receive the certificate, and trust no other CA for this storage. Without this option,
    /// they use their system's CA certificates.
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
}

/// The credential of a storage, in files.
#[derive(Debug, Clone, Default, Args)]
pub struct CredentialArgs {
    /// Read the access key id from the first line of this file.
    #[arg(long, value_name = "FILE", requires = "secret_key_file")]
    pub access_key_file: Option<PathBuf>,
    /// Read the secret access key from the first line of this file.
    #[arg(long, value_name = "FILE", requires = "access_key_file")]
    pub secret_key_file: Option<PathBuf>,
    /// Read the session token of a temporary credential from the first line of this file.
    #[arg(long, value_name = "FILE", requires = "access_key_file")]
    pub session_token_file: Option<PathBuf>,
    /// Read the credential from an AWS credentials file, with `aws_access_key_id = ...`, `aws_secret_access_key = ...`
    /// and optionally `aws_session_token = ...`.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["access_key_file", "secret_key_file", "session_token_file"])]
    pub credentials_file: Option<PathBuf>,
    /// The profile to use from --credentials-file, or from ~/.aws/credentials. Default: AWS_PROFILE, or `default`.
    ///
    /// Without any of these flags, the credential comes from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and
    /// AWS_SESSION_TOKEN, or else from AWS_PROFILE and AWS_SHARED_CREDENTIALS_FILE. No metadata service is queried.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["access_key_file", "secret_key_file", "session_token_file"])]
    pub profile: Option<String>,
    /// Get the credential from a role, and renew it, as the `[[bucket_role]]` sections of this TOML file say.
    ///
    /// The file can be an orchestrator's configuration. A storage or copy that is added in this way stores no key.
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["access_key_file", "secret_key_file", "session_token_file", "credentials_file", "profile"])]
    pub role_config: Option<PathBuf>,
}

impl CredentialArgs {
    /// Whether any file or a profile is named.
    pub fn is_given(&self) -> bool {
        [&self.access_key_file, &self.secret_key_file, &self.session_token_file, &self.credentials_file]
            .iter()
            .any(|file| file.is_some())
            || self.profile.is_some()
            || self.role_config.is_some()
    }

    /// Refuses a role, for a command that writes the configuration of its own orchestrators.
    pub fn refuse_role(&self) -> Result<(), CliError> {
        if self.role_config.is_none() {
            return Ok(());
        }
        Err(CliError::usage("this command configures its own orchestrators, which cannot use --role-config")
            .hint("Give an access key. To run a cluster with a role, see docs/storage/roles.md."))
    }
}
