//! The cryptography of TLS connections over TCP.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, ring};

/// The algorithms of `ring`, which is the only provider that Nuthatch links.
#[allow(deprecated, reason = "it has no post-quantum key exchange, as THREATS.md says")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
