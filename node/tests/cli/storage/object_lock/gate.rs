//! A relay before the storage that counts the requests which set a lock, and can hold them up.

use std::{
    io::{self, Read as _, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

pub struct Gate {
    pub endpoint: String,
    counts: Arc<Counts>,
}

struct Counts {
    seen: AtomicUsize,
    allowed: AtomicUsize,
}

impl Gate {
    pub fn before(endpoint: &str) -> Self {
        let address = endpoint.strip_prefix("http://").unwrap().to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let counts = Arc::new(Counts { seen: AtomicUsize::new(0), allowed: AtomicUsize::new(usize::MAX) });
        let gate = Self { endpoint: format!("http://{}", listener.local_addr().unwrap()), counts: counts.clone() };
        thread::spawn(move || {
            for client in listener.incoming() {
                let client = client.unwrap();
                let server = TcpStream::connect(&address).unwrap();
                let counts = counts.clone();
                thread::spawn(move || relay(&client, &server, &counts));
            }
        });
        gate
    }

    /// Counts from zero again, and leaves the requests after the first `count` unanswered.
    pub fn allow(&self, count: usize) {
        self.counts.seen.store(0, SeqCst);
        self.counts.allowed.store(count, SeqCst);
    }

    pub fn seen(&self) -> usize {
        self.counts.seen.load(SeqCst)
    }
}

fn relay(mut client: &TcpStream, mut server: &TcpStream, counts: &Counts) {
    thread::scope(|scope| {
        scope.spawn(move || {
            let (mut server, mut client) = (server, client);
            let _ = io::copy(&mut server, &mut client);
            let _ = client.shutdown(Shutdown::Both);
        });
        let mut buffer = vec![0; 1 << 16];
        let mut is_held = false;
        while let Ok(len @ 1..) = client.read(&mut buffer) {
            let bytes = &buffer[..len];
            let sets_lock = bytes.starts_with(b"PUT ") && String::from_utf8_lossy(bytes).contains("?retention");
            is_held |= sets_lock && counts.seen.fetch_add(1, SeqCst) >= counts.allowed.load(SeqCst);
            if !is_held && server.write_all(bytes).is_err() {
                break;
            }
        }
        let _ = server.shutdown(Shutdown::Both);
    });
}
