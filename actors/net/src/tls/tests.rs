use rustls::{
    HandshakeKind, NamedGroup,
    crypto::{
        SupportedKxGroup,
        ring::kx_group::{SECP256R1, SECP384R1, X25519},
    },
    quic::{ClientConnection, Connection, ServerConnection, Version},
};
use testkit::CountingRng;

use super::*;

fn this_release() -> TlsCredentials {
    TlsCredentials::new(&NodeIdentity::of_operator([1; 32]), &CountingRng::default()).unwrap()
}

fn with_groups(groups: &[&'static dyn SupportedKxGroup]) -> TlsCredentials {
    let mut credentials = this_release();
    Arc::make_mut(&mut credentials.provider).kx_groups = groups.to_vec();
    credentials
}

#[allow(deprecated, reason = "these flights are not encrypted, so they have no packet number space")]
fn send_flight(sender: &mut Connection, receiver: &mut Connection) {
    let mut flight = Vec::new();
    sender.write_hs(&mut flight);
    if !flight.is_empty() {
        receiver.read_hs(&flight).unwrap();
    }
}

fn handshake(dialer: &TlsCredentials, callee: &TlsCredentials) -> (NamedGroup, HandshakeKind) {
    let name = wire::SERVER_NAME.try_into().unwrap();
    let client = ClientConnection::new(dialer.client_config(None).unwrap().into(), Version::V1, name, vec![0]);
    let server = ServerConnection::new(callee.server_config().unwrap().into(), Version::V1, vec![0]);
    let mut client = Connection::from(client.unwrap());
    let mut server = Connection::from(server.unwrap());
    for _ in 0..6 {
        send_flight(&mut client, &mut server);
        send_flight(&mut server, &mut client);
    }
    assert!(!client.is_handshaking() && !server.is_handshaking());
    (client.negotiated_key_exchange_group().unwrap().name(), client.handshake_kind().unwrap())
}

#[test]
fn handshake_takes_x25519_and_one_round_trip_also_with_0_6_0() {
    let release_0_6_0 = with_groups(&[X25519, SECP256R1, SECP384R1]);
    let quick = (NamedGroup::X25519, HandshakeKind::Full);
    assert_eq!(handshake(&this_release(), &this_release()), quick);
    assert_eq!(handshake(&this_release(), &release_0_6_0), quick);
    assert_eq!(handshake(&release_0_6_0, &this_release()), quick);
}

#[test]
fn releases_that_offer_p384_first_still_connect() {
    let release_0_5_0 = with_groups(&[SECP384R1, X25519, SECP256R1]);
    assert_eq!(handshake(&this_release(), &release_0_5_0), (NamedGroup::X25519, HandshakeKind::Full));
    assert_eq!(handshake(&release_0_5_0, &this_release()).0, NamedGroup::X25519);
}
