//! `storage policy`, which prints the access policy that the orchestrators' credential needs.

use node_s3::{client as s3, client::region};
use node_session::{
    error::CliError,
    options::args::HomeArgs,
    session::OperatorSession,
    storage::{find_or_only, storages},
    terminal::{json_help, output::CommandOutput},
};
use protocol::{limits::LOCK_DAYS_MIN, names::is_safe_object_path, record::Storage};
use schemars::JsonSchema;
use serde::Serialize;

/// Print the least-privilege access policy for a storage, for AWS or MinIO.
///
/// The policy allows backups, restores and pruning in one repository. It denies deleting old versions,
/// changing the bucket's settings, and uploads that copy another object. Attach it to the cluster's user or access key.
#[derive(Debug, clap::Args)]
#[command(after_long_help = json_help::with_keys::<StoragePolicyReport>("\
Examples:
  nuthatch storage policy --bucket backups --prefix home > policy.json
  nuthatch storage policy main
  nuthatch storage policy main --principal arn:aws:iam::123456789012:user/nh"))]
pub struct StoragePolicyArgs {
    /// A storage or a copy of the cluster. Default: the only storage.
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
    /// Also allow renewing Object Lock for this many days, which should be the bucket's default retention. Default: that
    /// retention, if the cluster renews these locks.
    #[arg(long, value_name = "DAYS", value_parser = clap::value_parser!(u32).range(i64::from(LOCK_DAYS_MIN)..=36_500))]
    lock_days: Option<u32>,
    #[command(flatten)]
    home: HomeArgs,
}

#[derive(Serialize, JsonSchema)]
struct StoragePolicyReport {
    policy: serde_json::Value,
}

pub async fn run(args: StoragePolicyArgs, output: CommandOutput) -> Result<(), CliError> {
    let mut lock_days = args.lock_days;
    let (region, bucket, prefix) = match args.bucket {
        Some(bucket) => (args.region.or_else(region::of_environment), bucket, args.prefix.trim_matches('/').to_owned()),
        None => {
            let lookup = OperatorSession::with(&args.home, async |session| {
                find_with_lock_days(session, args.name.as_deref()).await
            });
            let (storage, renewed_days) = Box::pin(lookup).await?;
            lock_days = lock_days.or(renewed_days);
            (region::is_aws(&storage).then_some(storage.region), storage.bucket, storage.prefix)
        }
    };
    // A wildcard in either would widen the policy.
    let is_valid_prefix = prefix.is_empty() || is_safe_object_path(&prefix);
    if !s3::is_bucket_name(&bucket) || !is_valid_prefix {
        return Err(CliError::usage(format!("{bucket:?} with the prefix {prefix:?} is not a storage's location"))
            .hint("Give the bucket's name alone to --bucket, and a path such as home/laptops to --prefix."));
    }
    // A user and a bucket are always in the same partition.
    let of_principal = args.principal.as_deref().and_then(|arn| arn.strip_prefix("arn:")?.split(':').next());
    let partition = of_principal.unwrap_or(region::AwsPartition::of(&region.unwrap_or_default()).name);
    let mut policy = s3::user_policy(partition, &bucket, &prefix, lock_days);
    if let Some(principal) = &args.principal {
        policy = s3::bucket_policy(policy, principal);
    }
    let report = StoragePolicyReport { policy };
    output.result(&report, || format!("{:#}", report.policy));
    Ok(())
}

/// The named storage or copy, and the period of its locks if they are renewed.
async fn find_with_lock_days(
    session: &OperatorSession,
    name: Option<&str>,
) -> Result<(Storage, Option<u32>), CliError> {
    let all_storages = storages(session).await?;
    let location = match find_or_only(&all_storages, name) {
        Ok(storage) => storage.primary(),
        Err(error) => name.and_then(|name| super::copy::find_location(&all_storages, name)).ok_or(error)?.1,
    };
    if location.settings.renews_locks_since.is_none() {
        return Ok((location.storage, None));
    }
    let locks = super::locks::fetch_status(session, location.storage.repository, Some(location.slot)).await?;
    Ok((location.storage, locks.map(|locks| locks.period_days)))
}
