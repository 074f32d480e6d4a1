//! The ticket signer. A ticket is the signed headers of one PUT, or a pre-signed GET.
//!
//! Invariant: a ticket fixes everything that a storage acts upon: method, path,
//! host, length, hash of the body and, where the storage accepts those headers, that
//! nothing may exist under that name and that the object is private. It is signed in
//! the headers, since some servers obey unsigned ones beside a signed query; and it is
//! never for an empty body, since more servers then obey an unsigned `x-amz-copy-source`.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use ::env::store::StoreError;
use aws_credential_types::Credentials;
use aws_sigv4::{
    http_request::{
        PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SignatureLocation,
        SigningInstructions, SigningSettings, UriPathNormalizationMode, sign,
    },
    sign::v4,
};
use aws_smithy_runtime_api::client::identity::Identity;
use hyper::Request;
use protocol::{
    ids::Sha256,
    limits::{OBJECT_BYTES_MAX, PUT_TICKET_SECS, READ_TICKET_SECS, SESSION_TOKEN_BYTES_MAX},
    record::StorageCredential,
    time::UnixMillis,
    wire::{PutTicket, ReadTicket},
};

use crate::client::location::{BucketLocation, invalid};

/// Holds the credential, and signs with it. Debug output of `Identity` hides it.
#[derive(Debug, Clone)]
pub struct TicketSigner {
    location: Arc<BucketLocation>,
    identity: Identity,
    header_settings: SigningSettings,
    query_settings: SigningSettings,
    /// The end of the credential, which no ticket outlives.
    usable_until: Option<UnixMillis>,
}

impl TicketSigner {
    /// A signer for one repository.
    pub fn new(location: Arc<BucketLocation>, credential: &StorageCredential) -> Result<Self, StoreError> {
        let token = credential.session_token.clone();
        if token.as_ref().is_some_and(|token| token.len() > SESSION_TOKEN_BYTES_MAX) {
            return invalid(format!("the session token is longer than {SESSION_TOKEN_BYTES_MAX} bytes"));
        }
        let key = Credentials::new(&*credential.access_key, &*credential.secret_key, token, None, "nuthatch");
        let mut in_headers = SigningSettings::default();
        // S3 signs a path as it is sent, escaped once and not tidied up.
        in_headers.percent_encoding_mode = PercentEncodingMode::Single;
        in_headers.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        in_headers.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
        let mut in_query = in_headers.clone();
        in_query.payload_checksum_kind = PayloadChecksumKind::NoHeader;
        in_query.signature_location = SignatureLocation::QueryParams;
        Ok(Self {
            location,
            identity: key.into(),
            header_settings: in_headers,
            query_settings: in_query,
            usable_until: None,
        })
    }

    /// The same signer, for a credential that can be used only until this time.
    pub fn until(self, usable_until: Option<UnixMillis>) -> Self {
        Self { usable_until, ..self }
    }

    /// The validity of a signature that is made now: `secs_max`, or less if the credential ends earlier.
    pub fn validity(&self, secs_max: u64, now: UnixMillis) -> Duration {
        let left_secs = self.usable_until.map_or(secs_max, |end| end.millis_since(now) / 1000);
        // Servers refuse a validity of zero.
        Duration::from_secs(left_secs.clamp(1, secs_max))
    }

    /// A signer with the same credential for other settings.
    pub fn with_location(&self, location: Arc<BucketLocation>) -> Self {
        Self { location, ..self.clone() }
    }

    /// Signs a ticket that stores `len` bytes with this hash at `path`.
    pub fn sign_put(&self, path: &str, len: u64, hash: &Sha256, now: UnixMillis) -> Result<PutTicket, StoreError> {
        if len == 0 || len > OBJECT_BYTES_MAX as u64 {
            return invalid(format!(
                "no ticket can be minted for {path}: it has {len} bytes, and the limit is {OBJECT_BYTES_MAX}"
            ));
        }
        let request_path = self.location.request_path(&self.location.key_of(path)?);
        let url = format!("{}{request_path}", self.location.origin);
        let len_text = len.to_string();
        let form = self.location.upload_form;
        let checksum = data_encoding::BASE64.encode(&hash.0);
        // Clients do not send `host` themselves, but the signature covers it.
        let mut own_headers = vec![("host", self.location.host.as_str()), ("content-length", len_text.as_str())];
        if form.has_if_none_match {
            own_headers.push(("if-none-match", "*"));
        }
        if form.has_acl {
            own_headers.push(("x-amz-acl", "private"));
        }
        if form.has_checksum {
            own_headers.push(("x-amz-checksum-sha256", checksum.as_str()));
        }
        let body = SignableBody::Precomputed(hash.to_string());
        let signed = self.sign("s3", ("PUT", &url), &own_headers, body, &self.header_settings, now)?;
        // x-amz-date, x-amz-content-sha256, authorization, and a session token if there is one
        let signature_headers = signed.headers();
        let headers = own_headers
            .into_iter()
            .chain(signature_headers)
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect();
        let expires = now.plus_secs(self.validity(PUT_TICKET_SECS, now).as_secs());
        Ok(PutTicket { path: request_path, len, hash: *hash, headers, expires })
    }

    /// Signs a ticket that reads the object at `path` for at most `READ_TICKET_SECS`.
    pub fn sign_get(&self, path: &str, now: UnixMillis) -> Result<ReadTicket, StoreError> {
        let url = format!("{}{}", self.location.origin, self.location.request_path(&self.location.key_of(path)?));
        let own_headers = [("host", self.location.host.as_str())];
        let validity = self.validity(READ_TICKET_SECS, now);
        let mut settings = self.query_settings.clone();
        settings.expires_in = Some(validity);
        let signed = self.sign("s3", ("GET", &url), &own_headers, SignableBody::UnsignedPayload, &settings, now)?;
        let mut request = Request::get(&url).body(()).map_err(|error| cannot_sign(&error))?;
        signed.apply_to_request_http1x(&mut request);
        Ok(ReadTicket { url: request.uri().to_string(), expires: now.plus_secs(validity.as_secs()) })
    }

    /// The headers that authenticate any other request to this server, with a body.
    pub fn authorization_headers(
        &self,
        service: &str,
        request: (&str, &str),
        headers: &[(&str, &str)],
        body: &[u8],
        now: UnixMillis,
    ) -> Result<Vec<(String, String)>, StoreError> {
        let own_headers = [&[("host", self.location.host.as_str())], headers].concat();
        let signed =
            self.sign(service, request, &own_headers, SignableBody::Bytes(body), &self.header_settings, now)?;
        let all = headers.iter().copied().chain(signed.headers());
        Ok(all.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    fn sign(
        &self,
        service: &str,
        (method, url): (&str, &str),
        headers: &[(&str, &str)],
        body: SignableBody<'_>,
        settings: &SigningSettings,
        now: UnixMillis,
    ) -> Result<SigningInstructions, StoreError> {
        let time: SystemTime = UNIX_EPOCH + Duration::from_millis(now.0);
        let params = v4::SigningParams::builder()
            .identity(&self.identity)
            .region(&self.location.region)
            .name(service)
            .time(time)
            .settings(settings.clone())
            .build()
            .map_err(|error| cannot_sign(&error))?
            .into();
        let request =
            SignableRequest::new(method, url, headers.iter().copied(), body).map_err(|error| cannot_sign(&error))?;
        Ok(sign(request, &params).map_err(|error| cannot_sign(&error))?.into_parts().0)
    }
}

fn cannot_sign(error: &dyn std::error::Error) -> StoreError {
    StoreError::Invalid { reason: format!("a request to the storage cannot be signed: {error}") }
}
