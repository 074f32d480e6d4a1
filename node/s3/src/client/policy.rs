//! The least-privilege access policy for the orchestrators' credential, in the language of AWS and MinIO.

use serde_json::{Value, json};

/// The policy to attach to a user or an access key.
pub fn user_policy(partition: &str, bucket: &str, prefix: &str) -> Value {
    let objects = objects(partition, bucket, prefix);
    json!({
        "Version": "2012-10-17",
        "Statement": [
            {
                // With a condition on the prefix, AWS would answer 403 instead of 404 for a missing object.
                "Sid": "ListAndReadSettings",
                "Effect": "Allow",
                "Action": [
                    "s3:ListBucket",
                    "s3:GetBucketVersioning",
                    "s3:GetBucketObjectLockConfiguration",
                    "s3:GetLifecycleConfiguration",
                ],
                "Resource": [format!("arn:{partition}:s3:::{bucket}")],
            },
            {
                "Sid": "BackUpRestoreAndPrune",
                "Effect": "Allow",
                "Action": ["s3:PutObject", "s3:GetObject", "s3:DeleteObject"],
                "Resource": [objects],
            },
            {
                // MinIO lets s3:DeleteObject delete versions too, unless that is denied.
                "Sid": "KeepOldVersions",
                "Effect": "Deny",
                "Action": ["s3:DeleteObjectVersion"],
                "Resource": [objects],
            },
            {
                "Sid": "NoCopyByTicket",
                "Effect": "Deny",
                "Action": ["s3:PutObject"],
                "Resource": [objects],
                "Condition": { "Null": { "s3:x-amz-copy-source": "false" } },
            },
        ],
    })
}

/// The same as a policy of the bucket, for the user with this ARN.
pub fn bucket_policy(partition: &str, bucket: &str, prefix: &str, principal: &str) -> Value {
    let mut policy = user_policy(partition, bucket, prefix);
    for statement in policy["Statement"].as_array_mut().into_iter().flatten() {
        statement["Principal"] = json!({ "AWS": [principal] });
    }
    policy
}

fn objects(partition: &str, bucket: &str, prefix: &str) -> String {
    match prefix {
        "" => format!("arn:{partition}:s3:::{bucket}/*"),
        prefix => format!("arn:{partition}:s3:::{bucket}/{prefix}/*"),
    }
}
