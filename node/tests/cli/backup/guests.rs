//! Tests of stopped guests, with QEMU's own tools and a stand-in for `virsh`. `.ci/guests` tests running ones.

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use crate::{
    restore::destinations::enrolled,
    support::fleet::{Done, Fleet, put, run},
};

/// Serves the definitions in the directory `guests` beside it.
const VIRSH: &str = r#"#!/bin/sh
cd "$(dirname "$0")/guests" || exit
for last; do :; done
case $2 in
    uri) echo qemu:///system ;;
    list) ls ;;
    dumpxml) cat "$last" ;;
    define) cp "$last" "$(sed -n 's|.*<uuid>\(.*\)</uuid>.*|\1|p' "$last")" ;;
    *) exit 1 ;;
esac
"#;

fn qemu(program: &str, args: &[&str]) {
    let done = run(Command::new(program).args(args));
    assert_eq!(done.code, 0, "{program} {args:?}: {done:?}");
}

/// Makes `source/web.qcow2`, whose backing file is outside the source.
fn make_images(fleet: &Fleet) {
    let [base, image] = ["base.qcow2", "source/web.qcow2"].map(|name| fleet.file(name));
    fs::create_dir_all(fleet.path("source")).unwrap();
    // The size needs two tables of clusters, and ends within a cluster.
    qemu("qemu-img", &["create", "-q", "-f", "qcow2", &base, "600000512"]);
    qemu("qemu-io", &["-c", "write -q -P 1 0 1M", "-c", "write -q -P 2 600000000 512", &base]);
    qemu("qemu-img", &["create", "-q", "-f", "qcow2", "-b", &base, "-F", "qcow2", &image]);
    qemu("qemu-io", &["-c", "write -q -P 3 550M 4k", &image]);
}

fn host_with_guest() -> Fleet {
    let fleet = enrolled();
    make_images(&fleet);
    put(&fleet.path("bin/virsh"), VIRSH);
    fs::set_permissions(fleet.path("bin/virsh"), fs::Permissions::from_mode(0o755)).unwrap();
    put(&fleet.path("variables"), "boot order");
    let definition = format!(
        "<domain><name>web</name><uuid>1a</uuid><os><nvram>{}</nvram></os><devices><disk type='file'>\
         <driver type='qcow2'/><source file='{}'/><target dev='vda'/></disk></devices></domain>",
        fleet.file("variables"),
        fleet.file("source/web.qcow2")
    );
    put(&fleet.path("bin/guests/1a"), &definition);
    fleet
}

fn on_host(fleet: &Fleet, args: &[&str]) -> Done {
    let path = format!("{}:{}", fleet.file("bin"), std::env::var("PATH").unwrap());
    run(fleet.client_command("a", args).arg("--json").env("PATH", path).env("LIBVIRT_DEFAULT_URI", "qemu:///system"))
}

#[test]
#[ignore = "variation"]
fn image_in_a_source_is_restored_at_its_path_without_its_backing_file() {
    let fleet = host_with_guest();
    let image = fleet.file("source/web.qcow2");
    let back_up_and_compare = |target: &str| {
        on_host(&fleet, &["backup", &fleet.file("source")]).well();
        on_host(&fleet, &["restore", &format!("latest:{image}"), &fleet.file(target)]).well();
        let restored = format!("{}/web.qcow2", fleet.file(target));
        qemu("qemu-img", &["check", "-q", &restored]);
        qemu("qemu-img", &["compare", "-q", &image, &restored]);
        run(Command::new("qemu-img").args(["info", &restored])).stdout
    };
    assert!(!back_up_and_compare("first").contains("backing"));
    qemu("qemu-io", &["-c", "write -q -P 4 512k 4k", &fleet.file("base.qcow2")]);
    back_up_and_compare("second");

    qemu("qemu-img", &["rebase", "-b", "", &image]);
    qemu("qemu-img", &["snapshot", "-c", "before-upgrade", &image]);
    assert!(back_up_and_compare("third").contains("before-upgrade"));
}

#[test]
#[ignore = "variation"]
fn named_guest_is_defined_again_unless_its_name_is_in_use() {
    let fleet = host_with_guest();
    on_host(&fleet, &["backup", "vm:*"]).well();
    on_host(&fleet, &["backup", "vm:db"]).fails(1, "not_found", &["vm:db"]);

    let pool = fleet.file("pool");
    on_host(&fleet, &["restore", "latest:vm:web", &pool]).fails(1, "invalid", &["same name"]);
    assert!(!fleet.path("pool").exists());
    on_host(&fleet, &["restore", "latest:vm:web", &pool, "--name", "copy"]).well();
    assert_eq!(fs::read_dir(fleet.path("bin/guests")).unwrap().count(), 2);

    fs::remove_file(fleet.path("bin/guests/1a")).unwrap();
    on_host(&fleet, &["restore", "latest:vm:web", &pool]).well();
    let defined = fs::read_to_string(fleet.path("bin/guests/1a")).unwrap();
    for wanted in [format!("type='raw'/><source file='{pool}/web/vda.raw'/>"), format!("<nvram>{pool}/web/nvram<")] {
        assert!(defined.contains(&wanted), "{defined}");
    }
    assert_eq!(fs::read_to_string(fleet.path("pool/web/nvram")).unwrap(), "boot order");
    qemu("qemu-img", &["compare", "-q", &fleet.file("source/web.qcow2"), &fleet.file("pool/web/vda.raw")]);
}

#[test]
#[ignore = "variation"]
fn every_backup_names_a_backing_file_that_it_leaves_out() {
    let fleet = enrolled();
    make_images(&fleet);
    for _ in 0..2 {
        let done = fleet.client("a", &["backup", &fleet.file("source")]);
        assert_eq!(done.code, 3, "{done:?}");
        assert_eq!(done.json()["problem_list"][0]["path"], fleet.file("base.qcow2"));
    }
    fleet.client("a", &["backup", &fleet.file("source"), &fleet.file("base.qcow2")]).well();
}
