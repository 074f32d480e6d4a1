//! A user's connection to the agent of the machine.
//!
//! Invariant: a call that is dropped leaves the connection usable, because the next call skips its answer.

use std::{io, sync::Arc};

use env::local::{LocalDialer, LocalStream};
use protocol::{
    codec,
    failure::{Code, Failure},
    limits,
    local::{self, HEADER_LEN, Request},
};
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;

const READ_BYTES: usize = 64 << 10;

/// Calls the agent. It connects at the first call, and again after the agent has restarted. Clones share a connection.
#[derive(Clone)]
pub struct LocalLink {
    dialer: Arc<dyn LocalDialer>,
    connection: Arc<Mutex<Option<AgentConnection>>>,
}

impl LocalLink {
    /// Makes a link that is not connected yet.
    pub fn new(dialer: Arc<dyn LocalDialer>) -> Self {
        Self { dialer, connection: Arc::default() }
    }

    /// Makes a link to the same agent with a connection of its own.
    pub(crate) fn with_own_connection(&self) -> Self {
        Self::new(self.dialer.clone())
    }

    /// Sends a request and decodes its answer. An agent that cannot be reached gives `Code::Unavailable`.
    pub async fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T, Failure> {
        let body = self.exchange(&local::frame(request)).await.map_err(|error| {
            Failure::new(Code::Unavailable, format!("cannot reach this machine's backup agent: {error}"))
        })?;
        codec::decode::<Result<T, Failure>>("answer", &body).map_err(|_| {
            Failure::invalid("cannot understand the agent's answer; if nuthatch was upgraded, restart the agent")
        })?
    }

    async fn exchange(&self, frame: &[u8]) -> io::Result<Vec<u8>> {
        let mut slot = self.connection.lock().await;
        // An existing connection may have ended with a restart of the agent, so a failure on it leads to a new one.
        if let Some(connection) = slot.as_mut()
            && let Ok(body) = connection.exchange(frame).await
        {
            return Ok(body);
        }
        *slot = None;

        let stream = self.dialer.dial().await?;
        let connection =
            slot.insert(AgentConnection { stream, unsent: Vec::new(), received: Vec::new(), unanswered: 0 });
        let answered = connection.exchange(frame).await;
        if answered.is_err() {
            *slot = None;
        }
        answered
    }
}

struct AgentConnection {
    stream: Box<dyn LocalStream>,
    unsent: Vec<u8>,
    received: Vec<u8>,
    /// Requests whose answers have not been read, including those of dropped calls.
    unanswered: usize,
}

impl AgentConnection {
    async fn exchange(&mut self, frame: &[u8]) -> io::Result<Vec<u8>> {
        // Discard the answers to calls that were dropped.
        while self.unanswered > 0 {
            self.next_answer().await?;
        }
        self.unsent.extend_from_slice(frame);
        self.unanswered += 1;
        self.next_answer().await
    }

    /// Sends the bytes that are still unsent, and reads the next answer.
    async fn next_answer(&mut self) -> io::Result<Vec<u8>> {
        while !self.unsent.is_empty() {
            match self.stream.write(&self.unsent).await? {
                0 => return Err(connection_closed_error()),
                written => drop(self.unsent.drain(..written)),
            }
        }
        let mut buffer = vec![0; READ_BYTES];
        loop {
            if let Some(body) = self.take_frame()? {
                self.unanswered -= 1;
                return Ok(body);
            }
            match self.stream.read(&mut buffer).await? {
                0 => return Err(connection_closed_error()),
                read => self.received.extend_from_slice(&buffer[..read]),
            }
        }
    }

    /// Removes the first frame from the received bytes if it is complete, and returns its body.
    fn take_frame(&mut self) -> io::Result<Option<Vec<u8>>> {
        let Some(header) = self.received.first_chunk() else { return Ok(None) };
        let end = HEADER_LEN + local::body_len(*header, limits::LOCAL_ANSWER_BYTES_MAX).map_err(io::Error::other)?;
        let Some(body) = self.received.get(HEADER_LEN..end).map(<[u8]>::to_vec) else { return Ok(None) };
        self.received.drain(..end);
        Ok(Some(body))
    }
}

fn connection_closed_error() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "it closed the connection, because it is stopping or has too many")
}
