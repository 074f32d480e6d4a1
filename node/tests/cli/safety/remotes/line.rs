//! The connection to a remote, which a test can cut or stall in the middle of an upload.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

/// A fault of the line.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// One connection is closed.
    Cut,
    /// All connections stay open and carry nothing, until the line is repaired.
    Stall,
}

#[derive(Default)]
struct State {
    /// The next fault, and the bytes that may still be uploaded before it.
    planned: Option<(Fault, usize)>,
    is_stalled: bool,
    connections: usize,
}

/// A TCP relay in front of a server.
pub struct Line {
    pub address: SocketAddr,
    state: Arc<Mutex<State>>,
}

impl Line {
    pub fn to(server: SocketAddr) -> Self {
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        let address = testkit::proxy::relay(server, move |client, server| {
            shared.lock().unwrap().connections += 1;
            thread::scope(|scope| {
                scope.spawn(|| forward(client, server, &shared, Direction::Upload));
                forward(server, client, &shared, Direction::Download);
            });
        });
        Self { address: address.unwrap(), state }
    }

    pub fn fail_after(&self, fault: Fault, bytes: usize) {
        self.state.lock().unwrap().planned = Some((fault, bytes));
    }

    /// Whether the planned fault has happened.
    pub fn has_failed(&self) -> bool {
        self.state.lock().unwrap().planned.is_none()
    }

    /// The number of connections so far.
    pub fn connections(&self) -> usize {
        self.state.lock().unwrap().connections
    }

    pub fn repair(&self) {
        self.state.lock().unwrap().is_stalled = false;
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Direction {
    Upload,
    Download,
}

fn forward(mut from: &TcpStream, mut to: &TcpStream, state: &Mutex<State>, direction: Direction) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(len @ 1..) = from.read(&mut buffer) {
        let mut state = state.lock().unwrap();
        if let Some((fault, bytes)) = state.planned.filter(|_| direction == Direction::Upload) {
            state.planned = bytes.checked_sub(len).map(|rest| (fault, rest));
            match (state.planned, fault) {
                (None, Fault::Cut) => break,
                (None, Fault::Stall) => state.is_stalled = true,
                (Some(_), _) => {}
            }
        }
        let is_stalled = state.is_stalled;
        drop(state);
        if !is_stalled && to.write_all(&buffer[..len]).is_err() {
            break;
        }
    }
    let _ = from.shutdown(Shutdown::Both);
    let _ = to.shutdown(Shutdown::Both);
}
