//! Tokens, passphrases, credentials and lists work as editors and mail programs save them.

use std::fs;

use crate::support::fleet::{Fleet, nuthatch, put, run};

/// Saves a file as Windows PowerShell does: UTF-16 with a byte order mark and CRLF.
fn save_as_utf16(fleet: &Fleet, name: &str, text: &str) {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    fs::write(fleet.path(name), text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
}

#[test]
fn files_work_in_other_encodings_and_as_mail_wraps_them() {
    let fleet = Fleet::waiting();
    put(&fleet.path("passphrase"), "\u{feff}cafe\u{301}\r\n");
    fleet.init(&fleet.orchestrator.said[1]).well();
    put(&fleet.path("access"), "\u{feff}\nthe-access-key\r");
    save_as_utf16(&fleet, "secret", "the-secret-key\n");
    fleet.add_storage("main", &[]).well();
    fleet.operator(&["domain", "create", "laptops"]).well();

    save_as_utf16(&fleet, "passphrase", "caf\u{e9}\n");
    let key = crate::operations::roles::key_of(&fleet, "second");
    fleet.rooted(&["admin", "add", "second", &key]).well();

    let token = fleet.token(&["--uses", "2"]);
    let lines: Vec<&str> = token.as_bytes().chunks(60).map(|line| str::from_utf8(line).unwrap()).collect();
    let mail = format!("Hello,\n\n> {}\n\nRegards\n", lines.join("\n> "));
    save_as_utf16(&fleet, "token", &mail);
    let enroll = |name: &str| fleet.client("a", &["enroll", "--name", name, "--token-file", &fleet.file("token")]);
    enroll(" ").fails(2, "usage", &["spaces"]);
    enroll("a").well();
    fleet.enroll("b", &mail).well();

    for name in ["a.iso", "b.tmp", "kept"] {
        put(&fleet.path("source").join(name), "x");
    }
    put(&fleet.path("list"), "\u{feff}*.iso\r*.tmp\r");
    fleet.client("a", &["snapshot", "create", &fleet.file("source"), "--exclude-file", &fleet.file("list")]).well();
    assert_eq!(fleet.stored("a"), ["kept"]);
}

#[test]
#[ignore = "variation"]
fn a_credential_comes_from_an_aws_profile_or_the_environment() {
    let fleet = Fleet::ready();
    let profiles = "[default]\naws_access_key_id = other\naws_secret_access_key = other\n\
                    [backup]\naws_access_key_id = \"the-access-key\"\naws_secret_access_key = \"the-secret-key\"\n";
    put(&fleet.path(".aws/credentials"), profiles);
    let check = |args: &[&str], variables: &[(&str, &str)]| {
        let mut command = nuthatch();
        command.env("HOME", fleet.dir.path()).envs(variables.iter().copied());
        run(command.args(["storage", "check", "--json", "--home", &fleet.file("home")]).args(args))
    };
    check(&["--profile", "backup"], &[]).well();
    check(&[], &[("AWS_PROFILE", "backup")]).well();
    check(&[], &[("AWS_ACCESS_KEY_ID", "the-access-key"), ("AWS_SECRET_ACCESS_KEY", "the-secret-key")]).well();
    check(&["--profile", "typo"], &[]).fails(1, "invalid", &["typo", "backup"]);
    check(&[], &[]).fails(2, "usage", &["--profile"]);
}
