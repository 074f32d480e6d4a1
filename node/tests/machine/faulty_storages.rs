//! Tests of storages that are broken, slow, full or return false data.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use conformance::{body, hash};
use env::{Clock, ObjectStore, Storages as _, TicketedStore, store::StoreError};
use node_host::{SystemClock, ThreadPool};
use node_s3::client::S3Storages;
use protocol::{record::StorageCredential, time::UnixMillis};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    task::JoinSet,
};

use crate::suite::{now, storage};

/// A clock by which the first wait, which is for the head of an answer, never ends,
/// and all others end at once.
struct Late {
    clock: SystemClock,
    waits: AtomicUsize,
}

#[env::boxed]
impl Clock for Late {
    fn now(&self) -> UnixMillis {
        self.clock.now()
    }
    fn monotonic(&self) -> Duration {
        self.clock.monotonic()
    }
    async fn sleep(&self, _: Duration) {
        if self.waits.fetch_add(1, Relaxed) == 0 {
            std::future::pending::<()>().await;
        }
    }
}

/// The mock server's behaviour on each connection.
#[derive(Clone, Copy)]
enum Says {
    /// Answers, then closes it.
    This(&'static str),
    /// The same, each connection with the next of these.
    InTurn(&'static [&'static str]),
    /// Answers, and keeps it open.
    Part(&'static str),
    /// Never answers.
    Nothing,
}

/// A server that treats every connection the same.
struct Server {
    store: Arc<dyn ObjectStore>,
    ticketed: Arc<dyn TicketedStore>,
    _task: JoinSet<()>,
}

async fn server(says: Says, clock: Arc<dyn Clock>) -> Server {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let mut task = JoinSet::new();
    task.spawn(async move {
        let mut open = Vec::new();
        for turn in 0.. {
            let (mut stream, _) = listener.accept().await.unwrap();
            let answer = match says {
                Says::This(answer) | Says::Part(answer) => Some(answer),
                Says::InTurn(answers) => answers.get(turn).copied(),
                Says::Nothing => None,
            };
            if let Some(answer) = answer {
                // The head, and with it the small bodies of these tests.
                let _ = stream.read(&mut [0; 16 << 10]).await;
                let _ = stream.write_all(answer.as_bytes()).await;
            }
            match says {
                Says::This(_) | Says::InTurn(_) => drop(stream.shutdown().await),
                Says::Part(_) | Says::Nothing => open.push(stream),
            }
        }
    });
    let storages = S3Storages::new(clock, Arc::new(ThreadPool::new().unwrap()));
    let storage = storage(endpoint, "bucket", "");
    let credential = StorageCredential::new("access", "a-secret-of-the-test");
    Server {
        store: storages.store(&storage, &credential).unwrap(),
        ticketed: storages.ticketed(&storage).unwrap(),
        _task: task,
    }
}

async fn saying(answer: &'static str) -> Server {
    server(Says::This(answer), Arc::new(SystemClock::new())).await
}

impl Server {
    async fn put(&self) -> StoreError {
        let body = body(100, 1);
        let ticket = self.store.mint_put("a", 100, &hash(&body), now()).unwrap();
        self.ticketed.put(&ticket, body).await.unwrap_err()
    }

    async fn get(&self, range: Option<std::ops::Range<u64>>) -> Result<Bytes, StoreError> {
        self.ticketed.get(&self.store.mint_get("a", now()).unwrap(), range).await
    }

    /// The error of each kind of client and orchestrator request.
    async fn all(&self) -> Vec<(&'static str, StoreError)> {
        vec![
            ("put", self.put().await),
            ("get", self.get(None).await.unwrap_err()),
            ("get a range", self.get(Some(2..5)).await.unwrap_err()),
            ("head", self.store.head("a").await.unwrap_err()),
            ("put of one's own", self.store.put_new("a", body(100, 1)).await.unwrap_err()),
            ("get of one's own", self.store.get("a", 10).await.unwrap_err()),
            ("get of one's own range", self.store.get_range("a", 2..5).await.unwrap_err()),
            ("list", self.store.list("").await.unwrap_err()),
        ]
    }
}

/// An answer with an error document.
fn error(status: u16, code: &str) -> &'static str {
    let body = format!("<Error><Code>{code}</Code><Message>so it is</Message></Error>");
    format!("HTTP/1.1 {status} No\r\ncontent-length: {}\r\n\r\n{body}", body.len()).leak()
}

#[tokio::test]
async fn each_http_error_has_the_same_meaning_for_every_request() {
    type Expected = fn(&StoreError) -> bool;
    let refused: Expected = |error| matches!(error, StoreError::Refused { .. });
    let unclear: Expected = |error| matches!(error, StoreError::Unclear { .. });
    let cases: [(&str, Expected); 16] = [
        (error(403, "AccessDenied"), refused),
        (error(403, "SignatureDoesNotMatch"), refused),
        (error(403, "RequestTimeTooSkewed"), refused),
        (error(400, "ExpiredToken"), refused),
        (error(404, "NoSuchKey"), |error| matches!(error, StoreError::NotFound { .. })),
        (error(412, "PreconditionFailed"), |error| matches!(error, StoreError::Exists { .. })),
        (error(500, "InternalError"), unclear),
        (error(503, "SlowDown"), unclear),
        (error(429, "SlowDown"), unclear),
        (error(409, "ConditionalRequestConflict"), unclear),
        ("HTTP/1.1 500 Oh\r\ncontent-length: 0\r\n\r\n", unclear),
        // An error document cut short: the status says enough.
        ("HTTP/1.1 503 Oh\r\ncontent-length: 99\r\n\r\n<Error><Co", unclear),
        ("", unclear),
        ("HTTP/1.1 200", unclear),
        ("not HTTP at all\r\n\r\n", unclear),
        // Half a head.
        ("HTTP/1.1 200 OK\r\ncontent-le", unclear),
    ];
    for (answer, expected) in cases {
        let server = saying(answer).await;
        for (what, error) in server.all().await {
            // An answer to HEAD has no document, so there the storage's own words are missing.
            assert!(expected(&error), "{what}, {answer:?}: {error:?}");
            assert!(!error.to_string().contains("Signature="), "{error}");
        }
        let deleted = server.store.delete("a").await;
        match deleted {
            Ok(()) => assert!(answer.contains("404"), "{answer:?}"),
            Err(error) => assert!(expected(&error), "{answer:?}: {error:?}"),
        }
    }
    for (what, error) in saying(error(507, "InsufficientStorage")).await.all().await {
        assert_eq!(matches!(error, StoreError::Full { .. }), what.contains("put"), "{what}: {error:?}");
    }
    // A bucket that is not there is no answer about an object.
    for (what, error) in saying(error(404, "NoSuchBucket")).await.all().await {
        assert!(what == "head" || refused(&error), "{what}: {error:?}");
    }
}

#[tokio::test]
async fn truncated_body_is_an_error() {
    let half = saying("HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n0123").await;
    let part = saying("HTTP/1.1 206 Part\r\ncontent-range: bytes 2-4/10\r\ncontent-length: 3\r\n\r\n2").await;
    for error in [
        half.get(None).await.unwrap_err(),
        half.get(Some(2..5)).await.unwrap_err(),
        half.store.get("a", 100).await.unwrap_err(),
        half.store.list("").await.unwrap_err(),
        part.get(Some(2..5)).await.unwrap_err(),
        part.store.get_range("a", 2..5).await.unwrap_err(),
    ] {
        assert!(matches!(error, StoreError::Unclear { .. }), "{error:?}");
    }
}

#[tokio::test]
async fn stalled_body_times_out() {
    let late = || Arc::new(Late { clock: SystemClock::new(), waits: AtomicUsize::new(0) });
    let says = Says::Part("HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\n0123");
    for error in [
        server(says, late()).await.get(None).await.unwrap_err(),
        server(says, late()).await.store.get("a", 100).await.unwrap_err(),
        server(says, late()).await.store.get_range("a", 1..9).await.unwrap_err(),
        server(says, late()).await.store.list("").await.unwrap_err(),
    ] {
        assert!(
            matches!(&error, StoreError::Unclear { reason, .. } if reason.contains("no data was transferred")),
            "{error:?}"
        );
    }
    // A refusal counts even if its body never arrives.
    let says = Says::Part("HTTP/1.1 403 No\r\ncontent-length: 100\r\n\r\n<Err");
    let error = server(says, late()).await.get(None).await.unwrap_err();
    assert!(matches!(error, StoreError::Refused { .. }), "{error:?}");
}

#[tokio::test]
async fn a_redirect_is_a_refusal_and_is_not_followed() {
    let server = saying("HTTP/1.1 307 Go\r\nlocation: http://127.0.0.1:1/\r\ncontent-length: 0\r\n\r\n").await;
    assert!(matches!(server.put().await, StoreError::Refused { .. }));
    assert!(matches!(server.get(None).await, Err(StoreError::Refused { .. })));
}

#[tokio::test]
async fn truncated_oversized_and_wrong_range_responses_fail() {
    let cut = saying("HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\n0123").await;
    assert!(matches!(cut.get(None).await, Err(StoreError::Unclear { .. })));
    let endless = saying("HTTP/1.1 200 OK\r\ncontent-length: 99999999999\r\n\r\n0123").await;
    assert!(matches!(endless.get(None).await, Err(StoreError::TooLong { .. })));
    let chunked = saying("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\na\r\n0123456789\r\n0\r\n\r\n").await;
    assert_eq!(chunked.get(None).await.unwrap(), "0123456789");
    assert!(matches!(chunked.store.get("a", 9).await, Err(StoreError::TooLong { .. })));
    let unfinished = saying("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\na\r\n0123456789\r\n").await;
    assert!(matches!(unfinished.get(None).await, Err(StoreError::Unclear { .. })));
    let all = saying("HTTP/1.1 200 OK\r\ncontent-length: 10\r\n\r\n0123456789").await;
    assert_eq!(all.get(Some(2..5)).await.unwrap(), "234");
    assert_eq!(all.get(Some(8..50)).await.unwrap(), "89");
    for range in ["0-2/10", "2-3/10", "2-6/10", "2-4/3", "nonsense"] {
        let text = format!("HTTP/1.1 206 Part\r\ncontent-range: bytes {range}\r\ncontent-length: 3\r\n\r\n234");
        let other = saying(text.leak()).await;
        assert!(matches!(other.get(Some(2..5)).await, Err(StoreError::Unclear { .. })), "{range}");
    }
    let part = saying("HTTP/1.1 206 Part\r\ncontent-range: bytes 2-4/10\r\ncontent-length: 3\r\n\r\n234").await;
    assert_eq!(part.get(Some(2..5)).await.unwrap(), "234");
}

#[tokio::test]
async fn listing_that_makes_no_progress_is_not_followed_for_ever() {
    // Always the same first page, with ever more to come.
    let page = "<ListBucketResult><Name>bucket</Name><Prefix></Prefix><KeyCount>1</KeyCount><MaxKeys>1000</MaxKeys>\
        <IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>\
        <Contents><Key>a</Key><Size>1</Size></Contents></ListBucketResult>";
    let text = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{page}", page.len());
    let server = saying(text.leak()).await;
    assert!(matches!(server.store.list("").await, Err(StoreError::Unclear { .. })));
}

#[tokio::test]
async fn listing_continues_after_an_empty_page() {
    // After many deletions, a storage may return an empty page that is not the last.
    let pages = [
        ("true", "<NextContinuationToken>t</NextContinuationToken>"),
        ("true", "<NextContinuationToken>u</NextContinuationToken>"),
        ("false", "<Contents><Key>a</Key><Size>1</Size></Contents>"),
    ];
    let answers = pages.map(|(more, rest)| {
        let page = format!("<ListBucketResult><IsTruncated>{more}</IsTruncated>{rest}</ListBucketResult>");
        &*format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{page}", page.len()).leak()
    });
    let server = server(Says::InTurn(answers.to_vec().leak()), Arc::new(SystemClock::new())).await;
    assert_eq!(server.store.list("").await.unwrap(), [("a".to_owned(), 1)]);
}

#[tokio::test]
async fn only_a_read_is_repeated_once_when_its_connection_closes() {
    const FOUND: &str = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\nab";
    let answering = |answers| server(Says::InTurn(answers), Arc::new(SystemClock::new()));
    assert_eq!(answering(&["", FOUND]).await.store.head("a").await.unwrap(), 2);
    assert_eq!(answering(&["", FOUND]).await.get(None).await.unwrap(), "ab");
    let twice = answering(&["", "", FOUND]).await.get(None).await;
    assert!(matches!(twice, Err(StoreError::Unclear { .. })), "{twice:?}");
    let put = answering(&["", FOUND]).await.put().await;
    assert!(matches!(put, StoreError::Unclear { .. }), "{put}");
}

#[tokio::test]
async fn silent_storage_times_out() {
    let silent = server(Says::Nothing, Arc::new(testkit::FakeClock::at(now().0))).await;
    for (what, error) in silent.all().await {
        assert!(
            matches!(&error, StoreError::Unclear { reason, .. } if reason.contains("no data was transferred")),
            "{what}: {error}"
        );
    }
}

#[tokio::test]
async fn refused_connection_is_an_unclear_error() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    drop(listener);
    let storages = S3Storages::new(Arc::new(SystemClock::new()), Arc::new(ThreadPool::new().unwrap()));
    let credential = StorageCredential::new("access", "secret");
    let store = storages.store(&storage(endpoint, "bucket", ""), &credential).unwrap();
    for error in [store.head("a").await.unwrap_err(), store.get("a", 1).await.unwrap_err()] {
        assert!(matches!(&error, StoreError::Unclear { reason, .. } if reason.contains("refused")), "{error}");
    }
}
