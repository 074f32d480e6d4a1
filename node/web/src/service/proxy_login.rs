//! Signs people in by the word of an authenticating proxy, which adds `Authorization: Basic NAME:PASSWORD` to each request.
//!
//! Invariant: a name counts only beside the service's password, in the same request. The session belongs to the name
//! and has no cookie, so a browser that changes hands keeps nothing of the previous person.

use std::{net::IpAddr, sync::PoisonError};

use axum::http::{HeaderMap, StatusCode};
use data_encoding::BASE64;
use node_host::passphrase::Passphrase;
use node_session::command;
use protocol::{limits, record::PersonClaim};

use super::{
    gate::{LoginGate, wait_message},
    login_file::Logins,
    sessions::browser_name,
    throttle::GuessSource,
};
use crate::{error::PageError, security};

/// The path at which oauth2-proxy ends its own session. Without that, the next request would sign the person in again.
pub(super) const SIGN_OUT_PATH: &str = "/oauth2/sign_out";

/// Reads the name and the password. A name may have colons, so the password of such a service has none.
fn basic_credentials(headers: &HeaderMap) -> Option<(String, Passphrase)> {
    let (scheme, encoded) = security::header_text(headers, "authorization")?.split_once(' ')?;
    let decoded = String::from_utf8(BASE64.decode(encoded.as_bytes()).ok()?).ok()?;
    let (name, password) = decoded.rsplit_once(':')?;
    scheme.eq_ignore_ascii_case("basic").then(|| (name.to_owned(), Passphrase::new(password)))
}

fn not_signed_in(message: impl Into<String>) -> PageError {
    PageError::new(StatusCode::UNAUTHORIZED, "You are not signed in", message)
}

impl LoginGate {
    /// Returns the person whom the proxy has named, and makes sure that this person has a session.
    pub(super) async fn sign_in_by_proxy(&self, headers: &HeaderMap, address: IpAddr) -> Result<String, PageError> {
        let (name, password) = basic_credentials(headers).ok_or_else(|| {
            not_signed_in("This page admits only people whom its proxy has signed in.")
                .hint("The proxy must send their name and the page's password in the header `Authorization`.")
        })?;
        self.check_proxy_password(password, address).await?;
        if !PersonClaim::is_valid_name(&name) {
            let limit = limits::PERSON_CLAIM_BYTES_MAX;
            return Err(not_signed_in("The proxy has sent a name that the audit log cannot show.")
                .hint(format!("A name needs 1 to {limit} bytes, without control characters.")));
        }

        let now = self.env.clock.now();
        let has_session =
            |logins: &Logins| logins.live_sessions(now).iter().any(|session| session.person.as_ref() == Some(&name));
        if !has_session(&self.logins.read()?) {
            let browser = browser_name(security::header_text(headers, "user-agent").unwrap_or_default());
            let add = |logins: &mut Logins| {
                // Another request of the same page may have come first.
                if !has_session(logins) {
                    logins.add_session(&security::new_secret(), Some(name.clone()), address, browser, now);
                }
            };
            self.logins.update(&*self.env.clock, add).await?;
        }
        Ok(name)
    }

    /// Argon2id is too slow for every request, so the digest of the right password is kept until the password changes.
    /// That password then always passes, and wrong ones from beside the proxy lock nobody out.
    async fn check_proxy_password(&self, password: Passphrase, address: IpAddr) -> Result<(), PageError> {
        let digest = blake3::hash(password.as_str().as_bytes());
        // The first requests wait here for one check, instead of each using up an attempt.
        let mut accepted = self.proxy_password.lock().await;
        let stored_hash = self.logins.read()?.password;
        let right_digest = accepted.as_ref().filter(|(hash, _)| *hash == stored_hash).map(|(_, digest)| *digest);
        if right_digest == Some(digest) {
            return Ok(());
        }

        // The throttle comes second, because a proxy sends its old password until it is restarted.
        let source = GuessSource::of_address(address);
        let matched_hash = if right_digest.is_none() { self.check_password(password.clone()).await? } else { None };
        let Some(hash) = matched_hash else {
            let now = self.env.clock.monotonic();
            let admitted = self.login_throttle.lock().unwrap_or_else(PoisonError::into_inner).admit(&source, now);
            if let Err(wait) = admitted {
                return Err(PageError {
                    status: StatusCode::TOO_MANY_REQUESTS,
                    ..not_signed_in(wait_message("passwords", wait))
                });
            }
            tracing::warn!("wrong password from {address}");
            let change = command!("nuthatch web password").as_written();
            return Err(not_signed_in("The proxy has sent a wrong password.")
                .hint(format!("An admin must give it the page's password, or set a new one with {change}.")));
        };
        self.login_throttle.lock().unwrap_or_else(PoisonError::into_inner).record_success(&source);
        // An edit of the settings, or an interrupted `web init`, may have left the shared password in force.
        self.settings.check_password(&password).map_err(|error| {
            error.hint(format!("Set a new one with {}.", command!("nuthatch web password").as_written()))
        })?;
        *accepted = Some((hash, digest));
        Ok(())
    }
}
