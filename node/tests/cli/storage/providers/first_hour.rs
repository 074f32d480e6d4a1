//! The obstacles that a storage at a hosted provider meets while it is being added.

use std::process::Command;

use super::{
    listed,
    proxy::{Proxy, Quirk},
    start,
};
use crate::support::fleet::{Fleet, nuthatch, put, run};

/// `storage add` for a prefix behind the proxy. `key_option` is the option that takes the storage's credential.
fn add_command(fleet: &Fleet, proxy: &Proxy, name: &str, key_option: &str) -> Command {
    put(&fleet.path("key"), "aws_access_key_id = the-access-key\naws_secret_access_key = the-secret-key\n");
    let mut command = nuthatch();
    command.args(["storage", "add", name, "--json", "--home", &fleet.file("home"), key_option, &fleet.file("key")]);
    command.args(["--endpoint", &format!("{}/bucket/fleet", proxy.endpoint)]);
    command.env("AWS_ENDPOINT_URL_IAM", &proxy.endpoint);
    command
}

#[test]
#[ignore = "variation"]
fn a_region_from_the_shell_is_dropped_if_the_server_refuses_it() {
    let (fleet, proxy) = start(&[Quirk::OwnRegions]);
    let add = || add_command(&fleet, &proxy, "main", "--credentials-file");
    run(add().args(["--region", "eu-central-1"])).fails(1, "denied", &["Leave out --region"]);
    run(add().env("AWS_REGION", "eu-central-1")).well();
    assert_eq!(listed(&fleet)["region"], "us-east-1");
}

#[test]
#[ignore = "variation"]
fn new_versioning_and_a_new_key_are_waited_for_and_a_failure_leaves_no_user() {
    const CREATION: &str = "CreateUser PutUserPolicy CreateAccessKey";
    let (fleet, proxy) = start(&[Quirk::NewVersioning, Quirk::NewKey]);
    let add = |name| run(&mut add_command(&fleet, &proxy, name, "--admin-credentials-file"));
    let notes = add("main").well()["notes"].to_string();
    assert!(notes.contains("up to 15 minutes") && notes.contains("accept the new key"), "{notes}");
    assert_eq!(proxy.take_iam_actions(), CREATION);
    assert_eq!(listed(&fleet)["flags"], serde_json::json!([]));

    proxy.set(&[]);
    let refused = add("second");
    refused.fails(1, "invalid", &["already uses this location"]);
    assert!(refused.stdout.contains("Deleted the IAM user nuthatch-bucket-"), "{refused:?}");
    assert_eq!(proxy.take_iam_actions(), format!("{CREATION} DeleteAccessKey DeleteUserPolicy DeleteUser"));

    proxy.set(&[Quirk::NoNewKeys]);
    add("second").fails(1, "denied", &["iam:CreateAccessKey"]);
    assert_eq!(proxy.take_iam_actions(), format!("{CREATION} DeleteUserPolicy DeleteUser"));
}

#[test]
#[ignore = "variation"]
fn the_delays_of_a_bucket_and_a_key_from_elsewhere_are_not_taken_for_other_faults() {
    let (fleet, proxy) = start(&[Quirk::Versioned, Quirk::NewVersioning, Quirk::UnknownKeyOnce]);
    let add = || run(&mut add_command(&fleet, &proxy, "main", "--credentials-file"));
    add().fails(1, "denied", &["does not know this access key"]);
    add().fails(1, "invalid", &["15 minutes after versioning"]);
}
