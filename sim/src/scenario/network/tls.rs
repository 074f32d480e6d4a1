//! The product's mutual TLS 1.3, with throwaway keys.

use std::{sync::Arc, time::Duration};

use actors_net::{identity::NodeIdentity, tls::TlsCredentials};
use env::Env;

/// The idle timeout, which bounds the time to detect a dead peer.
const IDLE: Duration = Duration::from_secs(6);

/// Builds the server and client configurations, with a new key and certificate.
pub fn identity(env: &Env) -> anyhow::Result<(quinn::ServerConfig, quinn::ClientConfig)> {
    let credentials = TlsCredentials::new(&NodeIdentity::of_client(env.rng.array(), env.rng.array()), &*env.rng)?;
    let mut transport = quinn::TransportConfig::default();
    transport.max_idle_timeout(Some(IDLE.try_into()?));
    transport.keep_alive_interval(Some(IDLE / 3));
    let transport = Arc::new(transport);
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(credentials.quic_server_config()?));
    server.transport_config(Arc::clone(&transport));
    let mut client = quinn::ClientConfig::new(Arc::new(credentials.quic_client_config(None)?));
    client.transport_config(transport);
    Ok((server, client))
}
