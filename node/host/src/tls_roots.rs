//! The root certificates that are trusted besides those in the machine's store.
//!
//! Windows downloads a root only when its own verifier first needs it, so the store of a new installation lacks most.

use rustls::pki_types::CertificateDer;

/// Mozilla's roots on Windows, unless the user has named the roots to trust. Other systems have complete stores.
pub fn additional() -> &'static [CertificateDer<'static>] {
    let are_named = ["SSL_CERT_FILE", "SSL_CERT_DIR"].iter().any(|name| std::env::var_os(name).is_some());
    if cfg!(windows) && !are_named { webpki_root_certs::TLS_SERVER_ROOT_CERTS } else { &[] }
}

/// Makes an HTTP client trust the machine's store and the [`additional`] roots.
pub fn trust_system(builder: reqx::ClientBuilder) -> reqx::ClientBuilder {
    with_roots(builder, additional())
}

fn with_roots(builder: reqx::ClientBuilder, roots: &[CertificateDer<'_>]) -> reqx::ClientBuilder {
    let builder = builder.tls_root_store(reqx::TlsRootStore::System);
    roots.iter().fold(builder, |builder, root| builder.tls_root_ca_der(root.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One root that the client refused would make it fall back to a store without the company's own CA.
    #[tokio::test]
    async fn the_http_client_accepts_every_bundled_root() {
        let roots = webpki_root_certs::TLS_SERVER_ROOT_CERTS;
        assert!(roots.len() > 50);
        assert!(with_roots(reqx::Client::builder("https://localhost"), roots).build().is_ok());
    }
}
