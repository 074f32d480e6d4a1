//! This scenario's protocol: one request and one reply per QUIC stream.

use anyhow::Context;
use protocol::{
    ids::Sha256,
    wire::{PutTicket, ReadTicket},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// Largest message, in bytes.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// A client's request.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Request {
    /// Keep a value, and answer once it is durable.
    Put {
        /// The key, which is never reused.
        key: u64,
        value: Vec<u8>,
    },
    /// Keep a value without waiting for a sync.
    PutLazily {
        /// The key, which is never reused.
        key: u64,
        value: Vec<u8>,
    },
    /// Return a value.
    Get { key: u64 },
    /// Issue an upload ticket.
    MintPut { path: String, len: u64, hash: Sha256 },
    /// Issue a read ticket.
    MintGet { path: String },
}

/// A server's reply.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Reply {
    /// The value was written with the requested durability.
    Kept,
    /// The key's value, if it has one.
    Value(Option<Vec<u8>>),
    PutTicket(PutTicket),
    ReadTicket(ReadTicket),
    Failed(String),
}

/// Writes one message and ends the stream.
pub async fn send<T: Serialize>(stream: &mut quinn::SendStream, message: &T) -> anyhow::Result<()> {
    stream.write_all(&postcard::to_allocvec(message)?).await?;
    stream.finish().context("ending a stream")
}

/// Reads one message up to the end of the stream.
pub async fn receive<T: DeserializeOwned>(stream: &mut quinn::RecvStream) -> anyhow::Result<T> {
    let bytes = stream.read_to_end(MESSAGE_BYTES_MAX).await?;
    postcard::from_bytes(&bytes).context("reading a message")
}
