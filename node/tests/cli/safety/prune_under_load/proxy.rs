//! An HTTP proxy in front of the storage that holds chosen requests, and thereby the process that sent them.

use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    net::{Shutdown, TcpStream},
    sync::{Arc, Condvar, Mutex},
    thread,
    time::Duration,
};

use protocol::ids::LeaseId;

/// The head of a request, in lower case.
pub struct Request(String);

impl Request {
    fn path(&self) -> &str {
        self.0.split([' ', '?']).nth(1).unwrap_or_default()
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::trim)
    }

    /// Whether it has this method, and names an object in a directory of this name.
    pub fn is(&self, method: &str, directory: &str) -> bool {
        self.0.starts_with(method) && self.path().contains(&format!("/{directory}/"))
    }

    /// Whether an orchestrator named the object, and not a client.
    pub fn is_of_orchestrator(&self) -> bool {
        let lease = self.path().rsplit('/').next().and_then(|name| name.get(..24)?.parse::<LeaseId>().ok());
        lease.is_some_and(|lease| lease.index & LeaseId::CLAIM != 0)
    }

    /// The length of the range that it reads.
    pub fn range_len(&self) -> Option<usize> {
        let (first, last) = self.header("range")?.strip_prefix("bytes=")?.split_once('-')?;
        Some(last.parse::<usize>().ok()? + 1 - first.parse::<usize>().ok()?)
    }
}

/// Chooses the requests to hold.
pub type Rule = fn(&Request) -> bool;

#[derive(Default)]
struct State {
    rule: Option<Rule>,
    /// Counts the changes of the rule. A request is held until the next one.
    generation: u64,
    is_holding: bool,
}

#[derive(Default)]
struct Gate {
    state: Mutex<State>,
    changed: Condvar,
}

/// A proxy that runs until the test process ends.
pub struct Proxy {
    /// Its URL.
    pub endpoint: String,
    gate: Arc<Gate>,
}

impl Proxy {
    pub fn start(storage: &str) -> Self {
        let gate = Arc::new(Gate::default());
        let storage = storage.trim_start_matches("http://").to_owned();
        let shared = gate.clone();
        let address = testkit::proxy::relay(storage, move |mut client, mut server| {
            thread::scope(|scope| {
                scope.spawn(move || {
                    let _ = io::copy(&mut server, &mut client);
                    let _ = client.shutdown(Shutdown::Both);
                });
                let _ = forward(client, server, &shared);
                let _ = server.shutdown(Shutdown::Write);
            });
        });
        Self { endpoint: format!("http://{}", address.unwrap()), gate }
    }

    /// Holds the requests that match from now on. Those that were held go on, even if their sender has died.
    pub fn hold(&self, rule: Option<Rule>) {
        let mut state = self.gate.state.lock().unwrap();
        *state = State { rule, generation: state.generation + 1, is_holding: false };
        self.gate.changed.notify_all();
    }

    /// Waits until a request is held. False if none comes in time.
    pub fn wait_held(&self, timeout: Duration) -> bool {
        let state = self.gate.state.lock().unwrap();
        self.gate.changed.wait_timeout_while(state, timeout, |state| !state.is_holding).unwrap().0.is_holding
    }
}

fn forward(client: &TcpStream, mut server: &TcpStream, gate: &Gate) -> io::Result<()> {
    let mut client = BufReader::new(client);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if client.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        let request = Request(head.to_ascii_lowercase());
        assert_eq!(request.header("transfer-encoding"), None, "the proxy needs the length of a body");
        gate.pass(&request);
        server.write_all(head.as_bytes())?;
        let len = request.header("content-length").map_or(0, |len| len.parse().unwrap());
        io::copy(&mut client.by_ref().take(len), &mut server)?;
    }
}

impl Gate {
    fn pass(&self, request: &Request) {
        let mut state = self.state.lock().unwrap();
        if state.rule.is_some_and(|rule| rule(request)) {
            state.is_holding = true;
            self.changed.notify_all();
            let generation = state.generation;
            drop(self.changed.wait_while(state, |state| state.generation == generation).unwrap());
        }
    }
}
