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
