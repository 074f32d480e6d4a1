//! The least-privilege access policy for the orchestrators' credential, in the language of AWS and MinIO.

use serde_json::{Value, json};

/// The policy to attach to a user or an access key. With `lock_days`, it may renew locks of that length.
pub fn user_policy(partition: &str, bucket: &str, prefix: &str, lock_days: Option<u32>) -> Value {
    let objects = objects_arn(partition, bucket, prefix);
    let bucket = format!("arn:{partition}:s3:::{bucket}");
    let mut on_bucket = vec![
        "s3:ListBucket",
        "s3:GetBucketVersioning",
        "s3:GetBucketObjectLockConfiguration",
        "s3:GetLifecycleConfiguration",
    ];
    let mut on_objects = vec!["s3:PutObject", "s3:GetObject", "s3:DeleteObject"];
    if lock_days.is_some() {
        on_bucket.push("s3:ListBucketVersions");
        on_objects.extend(["s3:GetObjectRetention", "s3:PutObjectRetention"]);
    }

    let mut policy = json!({
        "Version": "2012-10-17",
        "Statement": [
            {
                // With a condition on the prefix, AWS would answer 403 instead of 404 for a missing object.
                "Sid": "ListAndReadSettings",
                "Effect": "Allow",
                "Action": on_bucket,
                "Resource": [bucket],
            },
            {
                "Sid": "BackUpRestoreAndPrune",
                "Effect": "Allow",
                "Action": on_objects,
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
            {
                // A user with wider rights from elsewhere could otherwise have the old versions expire, or lift this policy.
                "Sid": "KeepSettings",
                "Effect": "Deny",
                "Action": [
                    "s3:PutLifecycleConfiguration",
                    "s3:PutBucketVersioning",
                    "s3:PutBucketObjectLockConfiguration",
                    "s3:PutBucketPolicy",
                    "s3:DeleteBucketPolicy",
                ],
                "Resource": [bucket],
            },
        ],
    });
    if let (Some(days), Some(statements)) = (lock_days, policy["Statement"].as_array_mut()) {
        // Nobody can shorten a compliance lock. The extra day allows for servers that round up.
        let days_max = days.saturating_add(1).to_string();
        statements.push(json!({
            "Sid": "NoLongerLocks",
            "Effect": "Deny",
            "Action": ["s3:PutObjectRetention"],
            "Resource": [objects],
            "Condition": { "NumericGreaterThan": { "s3:object-lock-remaining-retention-days": days_max } },
        }));
    }
    policy
}

/// Turns that into a policy of the bucket, for the user with this ARN.
pub fn bucket_policy(mut policy: Value, principal: &str) -> Value {
    for statement in policy["Statement"].as_array_mut().into_iter().flatten() {
        statement["Principal"] = json!({ "AWS": [principal] });
        // Ceph up to Squid inverts `Null`, and would deny every upload. MinIO refuses this form in a key's policy.
        if statement["Sid"] == "NoCopyByTicket" {
            statement["Condition"] = json!({ "StringLike": { "s3:x-amz-copy-source": "*" } });
        }
    }
    policy
}

fn objects_arn(partition: &str, bucket: &str, prefix: &str) -> String {
    match prefix {
        "" => format!("arn:{partition}:s3:::{bucket}/*"),
        prefix => format!("arn:{partition}:s3:::{bucket}/{prefix}/*"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The statements with this effect that name an action.
    fn statements<'a>(policy: &'a Value, effect: &str, action: &str) -> Vec<&'a Value> {
        let all = policy["Statement"].as_array().unwrap().iter();
        let names_action =
            |statement: &Value| statement["Action"].as_array().unwrap().iter().any(|name| name == action);
        all.filter(|statement| statement["Effect"] == effect && names_action(statement)).collect()
    }

    #[test]
    fn a_bucket_policy_denies_copies_without_the_condition_that_ceph_inverts() {
        let policy = bucket_policy(user_policy("aws", "bucket", "fleet", Some(21)), "arn:aws:iam:::user/nuthatch");
        let denial = statements(&policy, "Deny", "s3:PutObject")[0];
        assert_eq!(denial["Condition"], json!({ "StringLike": { "s3:x-amz-copy-source": "*" } }));
    }

    #[test]
    fn only_a_key_that_renews_locks_may_set_them_and_for_no_longer_than_its_period() {
        let plain = user_policy("aws", "bucket", "fleet", None);
        let renewing = user_policy("aws", "bucket", "fleet", Some(21));
        for action in ["s3:PutObjectRetention", "s3:GetObjectRetention", "s3:ListBucketVersions"] {
            assert_eq!([&plain, &renewing].map(|policy| statements(policy, "Allow", action).len()), [0, 1], "{action}");
        }
        let limit = statements(&renewing, "Deny", "s3:PutObjectRetention")[0];
        assert_eq!(limit["Condition"]["NumericGreaterThan"]["s3:object-lock-remaining-retention-days"], "22");
        assert_eq!(limit["Resource"], json!(["arn:aws:s3:::bucket/fleet/*"]));

        for action in ["s3:DeleteObjectVersion", "s3:PutLifecycleConfiguration", "s3:PutBucketVersioning"] {
            assert_eq!([&plain, &renewing].map(|policy| statements(policy, "Deny", action).len()), [1, 1], "{action}");
        }
    }
}
