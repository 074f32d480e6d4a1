//! `storage policy`, which prints the access policy that the orchestrators' credential needs.

use node_s3::{client as s3, client::region};
use node_session::{
    error::CliError,
    options::args::HomeArgs,
    session::OperatorSession,
    storage::{chosen, storages},
    terminal::{json_help, output::Output},
};
use protocol::names::is_path;
use schemars::JsonSchema;
use serde::Serialize;

/// Print the least-privilege access policy for a storage, for AWS or MinIO.
///
/// The policy allows backups, restores and pruning in one repository. It denies deleting old versions,
/// and uploads that copy another object. Attach it to the cluster's user or access key.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<Report>("\
Examples:
  nuthatch storage policy --bucket backups --prefix home > policy.json
  nuthatch storage policy main
  nuthatch storage policy main --principal arn:aws:iam::123456789012:user/nh"))]
pub struct Args {
    /// A storage of the cluster. Default: the only one.
    #[arg(conflicts_with = "bucket")]
    name: Option<String>,
    /// The bucket of a storage that has not been added yet. No cluster is needed then.
    #[arg(long)]
    bucket: Option<String>,
    /// The prefix of all object names in that bucket.
    #[arg(long, default_value = "", hide_default_value = true, requires = "bucket")]
    prefix: String,
    /// The AWS region of that bucket, which selects the partition in the ARNs. Default: AWS_REGION.
    #[arg(long, requires = "bucket")]
    region: Option<String>,
    /// Print a bucket policy for the user with this ARN, instead of a policy to attach to the user.
    #[arg(long, value_name = "ARN")]
    principal: Option<String>,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct Report {
    policy: serde_json::Value,
}

pub async fn run(args: Args, output: Output) -> Result<(), CliError> {
    let (region, bucket, prefix) = match args.bucket {
        Some(bucket) => (args.region.or_else(region::of_environment), bucket, args.prefix.trim_matches('/').to_owned()),
        None => {
            let known = OperatorSession::with(&args.home, async |session| storages(session).await).await;
            let storage = chosen(&known?, args.name.as_deref())?;
            (region::is_aws(&storage).then_some(storage.region), storage.bucket, storage.prefix)
        }
    };
    // A wildcard in either would widen the policy.
    if !s3::is_bucket(&bucket) || !prefix.is_empty() && !is_path(&prefix) {
        return Err(CliError::usage(format!("{bucket:?} with the prefix {prefix:?} is not a storage's location"))
            .hint("Give the bucket's name alone to --bucket, and a path such as home/laptops to --prefix."));
    }
    // A user and a bucket are always in the same partition.
    let of_principal = args.principal.as_deref().and_then(|arn| arn.strip_prefix("arn:")?.split(':').next());
    let partition = of_principal.unwrap_or(region::Partition::of(&region.unwrap_or_default()).name);
    let policy = match &args.principal {
        Some(principal) => s3::bucket_policy(partition, &bucket, &prefix, principal),
        None => s3::user_policy(partition, &bucket, &prefix),
    };
    let report = Report { policy };
    output.result(&report, || format!("{:#}", report.policy));
    Ok(())
}
