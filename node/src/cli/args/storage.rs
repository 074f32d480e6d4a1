//! What can be asked about storages.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::{HomeArgs, operator::label};

/// Commands about storages.
#[derive(Debug, Subcommand)]
#[allow(missing_docs, reason = "what has arguments is explained there")]
pub enum StorageCommand {
    Add(Box<StorageAdd>),
    Check(StorageCheck),
    Policy(StoragePolicy),
    Remove(StorageRemove),
    Undelete(super::StorageUndelete),
    /// List the storages.
    #[command(after_long_help = "\
Example:
  nuthatch storage list

JSON: storages: [name, repository, endpoint, region, bucket, prefix,
virtual_host, authorities, flags]")]
    List(HomeArgs),
    Usage(super::StorageUsage),
    Prune(super::StoragePrune),
}

/// Add a bucket, or a part of one, as a repository.
///
/// Tries the credential and the storage first, as `nuthatch storage check` does. Then
/// hands the credential to the orchestrators, sealed to their keys. It needs put, get
/// and list. Pruning also needs the right to delete, on a storage that delays deletion:
/// a versioned bucket whose versions the credential cannot delete, or the built-in storage.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch storage add main --endpoint https://s3.example.org \\
    --bucket backups --prefix fleet --region us-east-1 \\
    --access-key-file access-key --secret-key-file secret-key
  nuthatch storage add main --endpoint s3://backups/fleet --profile backup
  nuthatch storage add main --endpoint https://minio.example.org/backups \\
    --admin-credentials-file admin
  nuthatch storage add main --endpoint https://10.0.0.9:9300 \\
    --ca-file ca.pem --bucket nuthatch --credentials-file credentials
After its disk has died, with an empty one in its place:
  nuthatch storage add main --endpoint https://s3.example.org \\
    --bucket backups --credentials-file ~/.aws/credentials \\
    --start-over --yes

JSON: name, repository, warnings: [text],
checks: [check, verdict, found, follows]")]
pub struct StorageAdd {
    /// Its name, for people.
    #[arg(value_parser = label)]
    pub name: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub place: StoragePlaceArgs,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub provision: ProvisionArgs,
    /// Objects are moved to an archive class on purpose, so do not count them as damaged.
    ///
    /// They must be thawed before a restore, and cannot be pruned. --adopt keeps this setting, unless
    /// you give --allow-archive=no.
    #[arg(long, value_name = "yes|no", num_args = 0..=1, require_equals = true, default_missing_value = "yes",
          value_parser = crate::settings::units::switch)]
    pub allow_archive: Option<bool>,
    /// Use the repository that is there already; or renew what is known of a storage: its
    /// credential, its authority, or its address after it has moved.
    #[arg(long)]
    pub adopt: bool,
    /// The storage is known, and all that it had is lost for good: begin again where it is now.
    ///
    /// Snapshots that were in it can no longer be restored. Clients go on as they are, and
    /// each stores everything again with its next backup.
    #[arg(long, conflicts_with = "adopt")]
    pub start_over: bool,
    /// Do it, instead of showing what `--start-over` would do.
    #[arg(long, requires = "start_over")]
    pub yes: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// The option with which a bucket and a key are created.
#[derive(Debug, Args)]
pub struct ProvisionArgs {
    /// An administrator's credential in the AWS format, which is used once and not kept.
    ///
    /// If the bucket is missing, it is created with versioning and a lifecycle rule. An existing bucket is
    /// not changed. Unless another credential option names the cluster's key, a key that is limited to this
    /// repository is created too, which works on MinIO and AWS.
    #[arg(long, value_name = "FILE")]
    pub admin_credentials_file: Option<PathBuf>,
}

/// Remove a storage from the cluster.
///
/// This is refused while a domain, a policy or a snapshot needs the storage. No object is deleted.
/// Shows first what would happen, and acts with --yes.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Example:
  nuthatch storage remove old --yes

JSON: acted, name, repository; without --yes also: would")]
pub struct StorageRemove {
    /// The storage's name or id.
    pub name: String,
    /// Act, instead of only showing what would happen.
    #[arg(long)]
    pub yes: bool,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Print the least-privilege access policy for a storage, for AWS or MinIO.
///
/// The policy allows backups, restores and pruning in one repository. It denies deleting old versions,
/// and uploads that copy another object. Attach it to the cluster's user or access key.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch storage policy --bucket backups --prefix home > policy.json
  nuthatch storage policy main
  nuthatch storage policy main --principal arn:aws:iam::123456789012:user/nh

JSON: policy")]
pub struct StoragePolicy {
    /// A storage of the cluster. Default: the only one.
    #[arg(conflicts_with = "bucket")]
    pub name: Option<String>,
    /// The bucket of a storage that has not been added yet. No cluster is needed then.
    #[arg(long)]
    pub bucket: Option<String>,
    /// The start of all object names in that bucket.
    #[arg(long, default_value = "", hide_default_value = true, requires = "bucket")]
    pub prefix: String,
    /// Print a bucket policy for the user with this ARN, instead of a policy to attach to the user.
    #[arg(long, value_name = "ARN")]
    pub principal: Option<String>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// Where a storage is, and what opens it.
#[derive(Debug, Args)]
pub struct StoragePlaceArgs {
    /// The address: `https://HOST[:PORT][/BUCKET[/PREFIX]]`, `s3://BUCKET[/PREFIX]` for AWS, or restic's
    /// `s3:https://HOST/BUCKET`.
    #[arg(long, value_name = "URL")]
    pub endpoint: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub options: BucketArgs,
}

/// The options that complete a storage's address.
#[derive(Debug, Args)]
pub struct BucketArgs {
    /// The bucket, if the address does not name it.
    #[arg(long)]
    pub bucket: Option<String>,
    /// The start of all object names, if the address does not name it.
    #[arg(long, default_value = "", hide_default_value = true)]
    pub prefix: String,
    /// The region that requests are signed for. Default: the one that the server names, or us-east-1.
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
    /// The bucket stands in the host name instead of the path.
    #[arg(long)]
    pub virtual_host: bool,
    /// A file with the certificate of the authority that signed the server's, in PEM or DER.
    ///
    /// Clients and orchestrators get it with the storage, and believe no other. Without
    /// it they believe the authorities that their machines know.
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
}

/// Try what a storage really enforces, and say what follows.
///
/// Servers say yes to much that they do not do, so each thing is tried and looked at:
/// whether what is written stays, whether tickets hold, whether the credential may
/// delete or overwrite, versions, locks, clocks. What that writes lies below
/// cluster/probe and is deleted again, if the credential may.
///
/// The credential is the one that the orchestrators have: they keep it sealed, so it
/// is given here. Try another one before it is handed to them.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Examples:
  nuthatch storage check --credentials-file ~/.aws/credentials
  nuthatch storage check main --access-key-file access \\
    --secret-key-file secret

Exit code 1 if the storage should not be used.

JSON: name, repository, usable, checks: [check, verdict, found, follows].
Verdicts are good, note, warning and bad.")]
pub struct StorageCheck {
    /// Which storage. Need not be said if there is only one.
    #[arg(value_parser = label)]
    pub name: Option<String>,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub credential: CredentialArgs,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub home: HomeArgs,
}

/// The credential of a storage, in files.
#[derive(Debug, Clone, Default, Args)]
pub struct CredentialArgs {
    /// A file with the access key id on its first line.
    #[arg(long, value_name = "FILE", requires = "secret_key_file")]
    pub access_key_file: Option<PathBuf>,
    /// A file with the secret access key on its first line.
    #[arg(long, value_name = "FILE", requires = "access_key_file")]
    pub secret_key_file: Option<PathBuf>,
    /// A file with the session token on its first line, if the keys are temporary.
    #[arg(long, value_name = "FILE", requires = "access_key_file")]
    pub session_token_file: Option<PathBuf>,
    /// A file with all of them, as the AWS tools write it: `aws_access_key_id = ...`, `aws_secret_access_key = ...`
    /// and, if there is one, `aws_session_token = ...`.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["access_key_file", "secret_key_file", "session_token_file"])]
    pub credentials_file: Option<PathBuf>,
    /// The profile to use from --credentials-file, or from ~/.aws/credentials. Default: AWS_PROFILE, or `default`.
    ///
    /// Without any of these flags, the credential comes from AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and
    /// AWS_SESSION_TOKEN, or else from AWS_PROFILE and AWS_SHARED_CREDENTIALS_FILE. No metadata service is asked.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["access_key_file", "secret_key_file", "session_token_file"])]
    pub profile: Option<String>,
}

impl CredentialArgs {
    /// Whether any file or a profile is named.
    pub fn is_given(&self) -> bool {
        [&self.access_key_file, &self.secret_key_file, &self.session_token_file, &self.credentials_file]
            .iter()
            .any(|file| file.is_some())
            || self.profile.is_some()
    }
}
