//! Tests of the built-in storage: S3 conformance, and its own features.

use std::{io, net::SocketAddr, path::Path, sync::Arc, time::Duration};

use conformance::{Raw as _, body, hash, with_header};
use env::{Storages as _, store::StoreError};
use node_host::SystemClock;
use node_s3::server::{StorageActor, StorageArguments, StorageMessage, StorageSettings};
use protocol::{
    limits::STORAGE_CONNECTIONS_MAX,
    record::{Storage, StorageCredential},
};
use ractor::{Actor as _, ActorRef, SpawnErr};
use rustix::fs::{CWD, FileType, Mode};
use tempfile::TempDir;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
    sync::Mutex,
    task::JoinHandle,
};

use crate::{
    raw::HttpRaw,
    suite::{self, now, storages},
};

const BUCKET: &str = "backups";

/// Tests that open hundreds of sockets take turns, because a process often has only 1,024 descriptors.
static MANY_SOCKETS: Mutex<()> = Mutex::const_new(());

pub struct Running {
    actor: ActorRef<StorageMessage>,
    ended: JoinHandle<()>,
    pub address: SocketAddr,
    pub storage: Storage,
}

impl Running {
    pub async fn stop(self) {
        self.actor.stop(None);
        self.ended.await.unwrap();
    }
}

pub fn credential() -> StorageCredential {
    StorageCredential::new("access", "a-secret-of-the-test")
}

pub fn arguments(directory: &Path, listen: &str) -> StorageArguments {
    StorageArguments {
        settings: StorageSettings {
            directory: directory.to_path_buf(),
            listen: listen.parse().unwrap(),
            tls: None,
            bucket: BUCKET.into(),
            credential: credential(),
        },
        clock: Arc::new(SystemClock::new()),
    }
}

async fn start(directory: &Path) -> Running {
    start_with(arguments(directory, "127.0.0.1:0")).await
}

pub async fn start_with(arguments: StorageArguments) -> Running {
    let (actor, ended) = StorageActor::spawn(None, StorageActor, arguments).await.unwrap();
    let address = ractor::call!(actor, StorageMessage::Address).unwrap();
    let storage = suite::storage(format!("http://{address}"), BUCKET, "fleet/one");
    Running { actor, ended, address, storage }
}

pub async fn refusal(arguments: StorageArguments) -> String {
    match StorageActor::spawn(None, StorageActor, arguments).await {
        Err(SpawnErr::StartupFailed(error)) => error.to_string(),
        Err(other) => panic!("{other}"),
        Ok(_) => panic!("it started"),
    }
}

fn drafts(directory: &TempDir) -> usize {
    std::fs::read_dir(directory.path().join("drafts")).unwrap().count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn conforms() {
    let directory = TempDir::new().unwrap();
    let running = start(directory.path()).await;
    suite::run(running.storage.clone(), credential()).await;
    assert_eq!(drafts(&directory), 0);
    running.stop().await;
}

#[tokio::test]
async fn restart_keeps_objects_and_removes_temporary_files() {
    let directory = TempDir::new().unwrap();
    let running = start(directory.path()).await;
    let store = storages().store(&running.storage, &credential()).unwrap();
    store.put_new("kept", body(1000, 1)).await.unwrap();
    let refused = refusal(arguments(directory.path(), "127.0.0.1:0")).await;
    assert!(refused.contains("another process serves"), "{refused}");
    running.stop().await;
    std::fs::write(directory.path().join("drafts/17"), "half an obj").unwrap();

    let running = start(directory.path()).await;
    assert_eq!(drafts(&directory), 0);
    let store = storages().store(&running.storage, &credential()).unwrap();
    assert_eq!(store.get("kept", 1000).await.unwrap(), body(1000, 1));
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs rclone"]
async fn rclone_lists_its_objects() {
    let directory = TempDir::new().unwrap();
    let running = start(directory.path()).await;
    let keys = credential();
    storages().store(&running.storage, &keys).unwrap().put_new("pack/one", body(1000, 1)).await.unwrap();
    let mut rclone = std::process::Command::new("rclone");
    rclone.args(["lsf", "--recursive", "--fast-list", "--files-only", "--config=/dev/null", "--s3-provider=Minio"]);
    rclone.args(["--s3-access-key-id", keys.access_key.as_str(), "--s3-secret-access-key", keys.secret_key.as_str()]);
    rclone.arg(format!("--s3-endpoint=http://{}", running.address)).arg(format!(":s3:{BUCKET}"));
    let output = rclone.env_remove("AWS_CA_BUNDLE").output().expect("rclone is installed");
    assert_eq!(output.stdout, b"fleet/one/pack/one\n", "{output:?}");
    running.stop().await;
}

/// A read of a bad sector can hang for a minute, while the client retries.
#[tokio::test]
async fn an_object_that_hangs_holds_up_no_other() {
    let _turn = MANY_SOCKETS.lock().await;
    let directory = TempDir::new().unwrap();
    let running = start(directory.path()).await;
    let store = storages().store(&running.storage, &credential()).unwrap();
    store.put_new("well", body(1000, 1)).await.unwrap();
    let stuck = directory.path().join("buckets").join(BUCKET).join("fleet/one/stuck=");
    rustix::fs::mknodat(CWD, &stuck, FileType::Fifo, Mode::from_raw_mode(0o600), 0).unwrap();
    let mut hanging = tokio::task::JoinSet::new();
    // The storage refuses further reads of one object from twice this number on.
    for _ in 0..STORAGE_CONNECTIONS_MAX / 4 {
        let store = store.clone();
        hanging.spawn(async move { store.get("stuck", 10).await });
    }
    let timeout = Duration::from_secs(1);
    assert!(tokio::time::timeout(timeout, hanging.join_next()).await.is_err(), "it does not hang");
    let well = tokio::time::timeout(10 * timeout, store.get("well", 1000)).await;
    assert_eq!(well.expect("others hang as well").unwrap(), body(1000, 1));
    let stored = tokio::time::timeout(10 * timeout, store.put_new("more", body(1000, 2))).await;
    stored.expect("what is stored hangs as well").unwrap();
    // Opening the pipe for writing unblocks the readers.
    drop(std::fs::OpenOptions::new().read(true).write(true).open(&stuck).unwrap());
    hanging.shutdown().await;
    running.stop().await;
}

#[tokio::test]
async fn listens_on_loopback_only() {
    let directory = TempDir::new().unwrap();
    let refused = refusal(arguments(directory.path(), "0.0.0.0:0")).await;
    assert!(refused.contains("loopback"), "{refused}");
}

#[tokio::test]
async fn refuses_unsupported_and_unsigned_requests() {
    let directory = TempDir::new().unwrap();
    let running = start(directory.path()).await;
    let store = storages().store(&running.storage, &credential()).unwrap();
    let raw = HttpRaw::new(&running.storage);
    let good = body(100, 1);
    let ticket = store.mint_put("extra", 100, &hash(&good), now()).unwrap();
    for name in ["x-amz-copy-source", "x-amz-tagging", "x-amz-meta-a", "x-amz-storage-class", "x-amz-checksum-sha256"] {
        assert_eq!(raw.put(&with_header(&ticket, name, Some("a/b")), good.clone()).await, Some(403), "{name}");
    }
    // Nothing is signed: whatever the path, it is not looked at.
    let origin = format!("http://{}", running.address);
    for path in ["/", "/backups", "/backups/a", "/backups/%2e%2e/%2e%2e/lock", "/%2e%2e/lock"] {
        assert_eq!(raw.get(&format!("{origin}{path}")).await, 403, "{path}");
    }
    let mut elsewhere = running.storage.clone();
    elsewhere.bucket = "no-such-bucket".into();
    let elsewhere = storages().store(&elsewhere, &credential()).unwrap();
    for error in [
        elsewhere.put_new("a", good.clone()).await.unwrap_err(),
        elsewhere.get("a", 10).await.unwrap_err(),
        elsewhere.list("").await.unwrap_err(),
    ] {
        assert!(matches!(&error, StoreError::Refused { answer, .. } if answer.contains("NoSuchBucket")), "{error}");
    }
    running.stop().await;
}

#[tokio::test]
async fn a_refusal_arrives_although_the_body_is_not_read() {
    let directory = TempDir::new().unwrap();
    let running = start(directory.path()).await;
    let store = storages().store(&running.storage, &credential()).unwrap();
    let ticketed = storages().ticketed(&running.storage).unwrap();
    let large = body(16 << 20, 1);
    store.put_new("large", large.clone()).await.unwrap();
    let ticket = store.mint_put("large", large.len() as u64, &hash(&large), now()).unwrap();
    for _ in 0..4 {
        assert!(matches!(ticketed.put(&ticket, large.clone()).await, Err(StoreError::Exists { .. })));
    }
    let wrong = StorageCredential::new(credential().access_key.clone(), "wrong");
    let wrong = storages().store(&running.storage, &wrong).unwrap();
    assert!(matches!(wrong.put_new("other", large).await, Err(StoreError::Refused { .. })));
    running.stop().await;
}

#[tokio::test]
async fn a_broken_upload_leaves_nothing() {
    let directory = TempDir::new().unwrap();
    let running = start(directory.path()).await;
    let store = storages().store(&running.storage, &credential()).unwrap();
    let good = body(3 << 20, 1);
    let ticket = store.mint_put("broken", good.len() as u64, &hash(&good), now()).unwrap();
    let mut stream = TcpStream::connect(running.address).await.unwrap();
    let mut head = format!("PUT {} HTTP/1.1\r\n", ticket.path);
    for (name, value) in &ticket.headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    stream.write_all(format!("{head}\r\n").as_bytes()).await.unwrap();
    stream.write_all(&good[..2 << 20]).await.unwrap();
    stream.shutdown().await.unwrap();
    // Whatever it answers, if anything: it is done with the request then.
    let mut answer = Vec::new();
    let _ = stream.read_to_end(&mut answer).await;
    assert!(matches!(store.head("broken").await, Err(StoreError::NotFound { .. })));
    // Stopping waits for what is being written.
    running.stop().await;
    let running = start(directory.path()).await;
    assert_eq!(drafts(&directory), 0);
    let store = storages().store(&running.storage, &credential()).unwrap();
    assert!(matches!(store.head("broken").await, Err(StoreError::NotFound { .. })));
    running.stop().await;
}

#[tokio::test]
async fn stopping_ends_all_connections() {
    let directory = TempDir::new().unwrap();
    let running = start(directory.path()).await;
    let mut idle = TcpStream::connect(running.address).await.unwrap();
    idle.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    let mut first = [0; 12];
    idle.read_exact(&mut first).await.unwrap();
    assert_eq!(&first, b"HTTP/1.1 403");
    let address = running.address;
    running.stop().await;
    let mut rest = Vec::new();
    idle.read_to_end(&mut rest).await.unwrap();
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn idle_connections_do_not_block_other_clients() {
    let _turn = MANY_SOCKETS.lock().await;
    let directory = TempDir::new().unwrap();
    let running = start(directory.path()).await;
    let mut idle = Vec::new();
    for _ in 0..300 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        idle.push(socket.connect(running.address).await.unwrap());
    }
    let request = async {
        let mut other = TcpStream::connect(running.address).await.unwrap();
        other.write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
        let mut first = [0; 12];
        other.read_exact(&mut first).await.unwrap();
        assert_eq!(&first, b"HTTP/1.1 403");
    };
    tokio::time::timeout(Duration::from_secs(20), request).await.unwrap();
    running.stop().await;
}

/// Sends a request, and reads until it is answered. Fails if the connection ends.
async fn ask(stream: &mut TcpStream, path: &str, status: &str) -> io::Result<()> {
    let host = stream.peer_addr()?;
    stream.write_all(format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes()).await?;
    let mut answer = Vec::new();
    let mut some = vec![0; 4096];
    while !String::from_utf8_lossy(&answer).contains(&format!("HTTP/1.1 {status}")) {
        match stream.read(&mut some).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            len => answer.extend_from_slice(&some[..len]),
        }
    }
    Ok(())
}

/// The peer that holds the connections once had a valid ticket.
#[tokio::test]
async fn formerly_authorized_connections_do_not_block_other_clients() {
    let _turn = MANY_SOCKETS.lock().await;
    let directory = TempDir::new().unwrap();
    let running = start(directory.path()).await;
    let store = storages().store(&running.storage, &credential()).unwrap();
    store.put_new("o", body(9, 1)).await.unwrap();
    let ticket = store.mint_get("o", now()).unwrap();
    let (_, path) = ticket.url.split_once(&running.address.to_string()).unwrap();
    let mut held = Vec::new();
    let mut let_in = 0;
    for _ in 0..300 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        let mut stream = socket.connect(running.address).await.unwrap();
        let_in += usize::from(ask(&mut stream, path, "200").await.is_ok());
        // Some have to make room for others.
        let _ = ask(&mut stream, "/", "403").await;
        // This answer is no refusal, although the request has no signature.
        let _ = ask(&mut stream, "/backups?events&X-Amz-SignedHeaders=host", "501").await;
        held.push(stream);
    }
    assert!(let_in > 60, "{let_in}");
    let request = async {
        let mut other = TcpStream::connect(running.address).await.unwrap();
        ask(&mut other, "/", "403").await.unwrap();
    };
    tokio::time::timeout(Duration::from_secs(20), request).await.unwrap();
    running.stop().await;
}

#[tokio::test]
async fn killing_ends_all_connections() {
    let directory = TempDir::new().unwrap();
    let running = start(directory.path()).await;
    let mut idle = TcpStream::connect(running.address).await.unwrap();
    running.actor.kill();
    running.ended.await.unwrap();
    let mut rest = Vec::new();
    // Closed or reset: it ends.
    let _ = idle.read_to_end(&mut rest).await;
    assert!(rest.is_empty());
    // Nobody holds the directory any more.
    start(directory.path()).await.stop().await;
}
