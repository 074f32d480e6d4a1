//! Tests of public addresses and of the WebSocket fallback. `.ci/roaming-lab` also covers NAT, nginx and proxies.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{Shutdown, TcpStream},
    path::Path,
};

use serde_json::json;

use crate::support::{
    agent::eventually,
    fleet::{Done, Node, nuthatch, put, run},
    host::{setup_ports, split_line},
    trees::{Noise, assert_same_content, put_noise_files},
};

/// Runs a command line in the directory of a server and its client.
fn command(site: &Path, line: &str) -> Done {
    run(&mut prepare(site, line))
}

fn prepare(site: &Path, line: &str) -> std::process::Command {
    let mut command = nuthatch();
    command.args(split_line(line)).arg("--json").current_dir(site);
    command.env("NUTHATCH_HOME", site.join("home")).env("NUTHATCH_DATA_DIR", site.join("client"));
    command
}

/// Sets up and starts a server at `host`, and enrolls a client. Returns the server and its port.
fn server_and_client(site: &Path, host: &str) -> (Node, String) {
    put(&site.join("pass"), "correct horse battery staple\n");
    let source = site.join("source");
    put_noise_files(&source, Noise { mebibytes: 1, seed: 1 });
    let flags = format!("--no-service --address {host} {} --passphrase-file pass", setup_ports());
    let made = command(site, &format!("setup --dir disk {flags} --source {}", source.display())).well();
    let server = Node::start(&site.join("home/server.toml"), &["serving "]);
    put(&site.join("token"), made["token"].as_str().unwrap());
    command(site, "enroll --token-file token --name a").well();
    let (_, port) = made["address"].as_str().unwrap().rsplit_once(':').unwrap();
    (server, port.to_owned())
}

#[test]
#[ignore = "variation"]
fn an_unreachable_proxy_is_bypassed_and_a_refusing_one_is_named() {
    let dir = tempfile::tempdir().unwrap();
    let site = dir.path();
    // Requests to 127.0.0.1 never use a proxy.
    let _server = server_and_client(site, "127.0.0.2");
    let with_proxy = |proxy: &str, line: &str| {
        let mut command = prepare(site, line);
        run(command.env("HTTPS_PROXY", format!("http://ada:secret@{proxy}")))
    };

    with_proxy("127.0.0.1:1", "snapshot create").well();
    with_proxy("127.0.0.1:1", &format!("restore latest:{} back", site.join("source").display())).well();
    assert_same_content(&site.join("source"), &site.join("back"));

    let refusing = testkit::proxy::serve(|mut client| {
        BufReader::new(&client).lines().map_while(Result::ok).find(String::is_empty);
        let _ = client.write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n");
    });
    let refusing = refusing.unwrap().to_string();
    put(&site.join("key"), "never-sent-to-the-storage\n");
    let refused = with_proxy(&refusing, "storage check --access-key-file key --secret-key-file key");
    refused.fails(1, "retry", &[&format!("through the proxy {refusing}")]);
}

#[test]
#[ignore = "needs IPv6 on loopback"]
fn a_new_server_answers_on_both_address_families() {
    let dir = tempfile::tempdir().unwrap();
    let site = dir.path();
    let (_server, port) = server_and_client(site, "localhost");
    for host in ["127.0.0.1", "[::1]"] {
        TcpStream::connect(format!("{host}:{port}")).unwrap();
        command(site, &format!("reconnect {host}:{port}")).well();
    }
    command(site, "snapshot create").well();
}

/// Forwards a free TCP port to `server`, as a router would, and returns its address.
fn forward(server: String) -> String {
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        let _ = std::io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Both);
    };
    let forwarded = testkit::proxy::serve(move |client| {
        let Ok(server) = TcpStream::connect(server) else { return };
        std::thread::scope(|scope| {
            scope.spawn(|| copy(&client, &server));
            copy(&server, &client);
        });
    });
    forwarded.unwrap().to_string()
}

#[test]
#[ignore = "needs IPv6 on loopback"]
fn one_forwarded_tcp_port_serves_clients_and_obeys_admin_listen() {
    let dir = tempfile::tempdir().unwrap();
    let site = dir.path();
    let config = dir.path().join("home/server.toml");
    let source = dir.path().join("source");
    let command = |line: &str| command(site, line);
    put(&site.join("pass"), "correct horse battery staple\n");
    put_noise_files(&source, Noise { mebibytes: 1, seed: 1 });
    let flags = format!("--no-service --address 127.0.0.1 {} --passphrase-file pass", setup_ports());
    let made = command(&format!("setup --dir disk {flags} --source {}", source.display())).well();
    let local = made["address"].as_str().unwrap();
    let mut server = Node::start(&config, &["serving "]);
    let public = forward(local.to_owned());

    command("cluster set-public home.example").fails(2, "usage", &["HOST:PORT"]);
    let wrong = command("cluster set-public 127.0.0.1:1 --passphrase-file pass").well();
    assert_eq!(wrong["warnings"].as_array().unwrap().len(), 2, "{wrong}");
    command("cluster set-public 127.0.0.1:1 --storage-address 127.0.0.1:2").well();
    assert_eq!(command("cluster set-public 127.0.0.1:1").well()["storage_address"], "127.0.0.1:2");
    let removed = command("cluster set-public --remove --passphrase-file pass").well();
    assert_eq!((&removed["address"], &removed["storage_address"]), (&json!(null), &json!(null)));
    let set = command(&format!("cluster set-public {public} --passphrase-file pass")).well();
    assert_eq!((&set["storage_address"], &set["warnings"]), (&json!(public), &json!([])));
    put(&site.join("token"), command("token create").well()["token"].as_str().unwrap());

    // The clients' sockets are IPv4, so they get no answer over UDP from now on.
    let text = std::fs::read_to_string(&config).unwrap();
    let text = text.replace(&format!("\nlisten = \"{local}\""), "\nlisten = \"[::1]:0\"");
    server.kill();
    put(&config, &text);
    server = Node::start(&config, &["serving "]);
    command("enroll --token-file token --name a").well();
    command("snapshot create").well();
    command(&format!("restore latest:{} back", source.display())).well();
    assert_same_content(&source, &site.join("back"));
    assert_eq!(command("schedule status").well()["route"]["transport"], "websocket");
    eventually(|| command("client show a").well(), |shown| shown["route"]["transport"] == "websocket");

    server.kill();
    put(&config, &format!("admin_listen = \"[::1]:0\"\n{text}"));
    let _server = Node::start(&config, &["serving "]);
    command("snapshot create").well();
    command(&format!("cluster reconnect ws://{public}")).fails(1, "retry", &["admin_listen"]);
}
