//! One connection to one peer, and calls over it.

use std::{sync::Arc, time::Duration};

use protocol::{
    codec,
    failure::Failure,
    ids::PublicKey,
    limits,
    wire::{Answer, Call, Envelope, Request},
};
use quinn::{Connection, ConnectionError, VarInt};

use super::tls;

/// Closed because its owner is done with it.
pub(crate) const CLOSE_DONE: VarInt = VarInt::from_u32(0);
/// Closed because the peer is not authorized.
pub(crate) const CLOSE_DENIED: VarInt = VarInt::from_u32(1);
/// Closed because of a connection limit.
pub(crate) const CLOSE_FULL: VarInt = VarInt::from_u32(3);
/// Closed because calls timed out.
pub(crate) const CLOSE_SILENT: VarInt = VarInt::from_u32(2);

/// A peer that has proved to hold `key`.
#[derive(Debug, Clone)]
pub struct PeerConnection {
    connection: Connection,
    key: PublicKey,
    address: Arc<str>,
    /// The program and version that it has named in its `Welcome`. It is empty before that.
    pub(crate) agent: Arc<str>,
}

impl PeerConnection {
    /// The peer of an established connection, that was dialed at `address`.
    pub(super) fn of(connection: Connection, address: &str) -> Result<Self, Failure> {
        let key = tls::peer_key(&connection)
            .ok_or_else(|| Failure::denied("the peer presented no certificate with an Ed25519 key"))?;
        Ok(Self { connection, key, address: address.into(), agent: Arc::default() })
    }

    /// The key that it has proved to hold.
    pub fn key(&self) -> &PublicKey {
        &self.key
    }

    /// The `host:port` that answered, out of those dialed.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// The connection.
    pub fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Whether calls can still be made.
    pub fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    /// Ends the connection: calls under way fail at once.
    pub fn close(&self) {
        self.connection.close(CLOSE_DONE, b"done");
    }

    /// Calls, and waits for the reply no longer than `timeout`.
    ///
    /// Fails with `Retry` if the request may or may not have been carried out.
    pub async fn call<C: Call>(&self, call: C, timeout: Duration) -> Result<C::Reply, Failure> {
        typed_reply::<C>(self.send_request(call.into(), timeout).await?)
    }

    /// Like `call`, but separates transport errors (outer result) from the peer's answer (inner result).
    #[env::boxed]
    pub(super) async fn send_request(&self, request: Request, timeout: Duration) -> Result<Answer, Failure> {
        let name = request.name();
        let timeout_ms = timeout.as_millis().try_into().unwrap_or(u32::MAX);
        let frame = codec::encode(&Envelope { timeout_ms, request });
        if frame.len() > limits::FRAME_BYTES_MAX {
            return Ok(Err(Failure::invalid(format!("a {name} request of {} bytes is too large", frame.len()))));
        }

        let exchanged = match tokio::time::timeout(timeout, self.exchange_frames(&frame)).await {
            Ok(exchanged) => exchanged.map_err(|reason| self.lost_connection_error(&reason)),
            Err(_) => Err(Failure::retry(format!("{} did not reply within {timeout:?}", self.address()))),
        };
        let bytes = exchanged.inspect_err(|failure| tracing::debug!(call = name, %failure, "a call got no reply"))?;

        Ok(codec::decode::<Answer>("reply", &bytes).unwrap_or_else(|error| Err(error.into())))
    }

    /// Classifies a lost connection: final if the peer denied access, and otherwise retryable.
    fn lost_connection_error(&self, reason: &str) -> Failure {
        match self.connection.close_reason() {
            Some(ConnectionError::ApplicationClosed(close)) if close.error_code == CLOSE_DENIED => Failure::denied(
                format!("the orchestrator refused the connection: {}", String::from_utf8_lossy(&close.reason)),
            ),
            _ => Failure::retry(format!("the connection to {} was lost: {reason}", self.address())),
        }
    }

    async fn exchange_frames(&self, frame: &[u8]) -> Result<Vec<u8>, String> {
        let (mut send, mut receive) = self.connection.open_bi().await.map_err(|error| error.to_string())?;
        send.write_all(frame).await.map_err(|error| error.to_string())?;
        send.finish().map_err(|error| error.to_string())?;
        receive.read_to_end(limits::FRAME_BYTES_MAX).await.map_err(|error| error.to_string())
    }

    /// Sends one gossip message. Lost silently if the connection breaks, as a datagram would be.
    #[env::boxed]
    pub async fn gossip(&self, message: &[u8]) {
        let Ok(mut send) = self.connection.open_uni().await else { return };
        if send.write_all(message).await.is_ok() {
            let _ = send.finish();
        }
    }

    /// Keying material of the TLS session, as RFC 8446 section 7.5 exports it.
    pub fn export_keying_material(&self, label: &[u8]) -> Result<[u8; 32], Failure> {
        export_keying_material(&self.connection, label)
    }
}

/// Takes a call's reply out of its answer. Everything before this step is untyped, so that it is compiled only once.
pub(crate) fn typed_reply<C: Call>(answer: Answer) -> Result<C::Reply, Failure> {
    match C::reply(answer?) {
        Some(reply) => Ok(reply),
        None => Err(Failure::corrupt(format!("the peer sent an unexpected reply to {}", C::NAME))),
    }
}

/// Keying material of a connection's TLS session.
pub fn export_keying_material(connection: &Connection, label: &[u8]) -> Result<[u8; 32], Failure> {
    let mut output = [0; 32];
    connection
        .export_keying_material(&mut output, label, b"")
        .map_err(|_| Failure::internal("cannot export keying material from TLS"))?;
    Ok(output)
}
