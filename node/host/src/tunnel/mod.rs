//! QUIC packets in a WebSocket, for networks that block UDP.
//!
//! Invariant: a message holds one packet and no address, so a tunnel leads only to the QUIC endpoint at its other end.

mod dialer;
mod listener;
mod shared_port;
mod socket;
pub mod tcp;
#[cfg(test)]
mod tests;

pub use self::{
    dialer::{PORTAL_ADVICE, WebSocketDialer},
    listener::WebSocketListener,
};

/// The WebSocket subprotocol, which both sides must name.
const SUBPROTOCOL: &str = "nuthatch.quic.1";

fn lock<T>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
