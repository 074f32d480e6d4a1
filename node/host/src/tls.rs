//! The cryptography of TLS connections over TCP.

use std::sync::Arc;

use rustls::crypto::{
    CryptoProvider, SupportedKxGroup,
    ring::{
        self,
        kx_group::{SECP256R1, SECP384R1, X25519},
    },
};

/// The algorithms of `ring`, which is the only provider that Nuthatch links.
pub fn provider() -> Arc<CryptoProvider> {
    with_groups(vec![X25519, SECP256R1, SECP384R1])
}

/// The same without the slow key exchange P-384.
pub fn quick_provider() -> Arc<CryptoProvider> {
    with_groups(vec![X25519, SECP256R1])
}

#[allow(deprecated, reason = "it has no post-quantum key exchange, as THREATS.md says")]
fn with_groups(kx_groups: Vec<&'static dyn SupportedKxGroup>) -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups, ..ring::default_provider() })
}
