//! Lets the listener know whether `s3s` has accepted a request's signature.
//!
//! The status of a response does not show that, because `s3s` answers some unsigned requests with 501.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use async_trait::async_trait;
use s3s::{
    S3Result,
    access::{S3Access, S3AccessContext},
    s3_error,
};

/// An extension of a request, which `RequireSignature` sets.
#[derive(Clone, Default)]
pub struct AuthorizedFlag(Arc<AtomicBool>);

impl AuthorizedFlag {
    pub fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Grants every request whose signature was verified.
pub struct RequireSignature;

#[async_trait]
impl S3Access for RequireSignature {
    async fn check(&self, request: &mut S3AccessContext<'_>) -> S3Result<()> {
        if request.credentials().is_none() {
            return Err(s3_error!(AccessDenied, "the request is not signed"));
        }
        if let Some(authorized) = request.extensions_mut().get::<AuthorizedFlag>() {
            authorized.0.store(true, Ordering::Relaxed);
        }
        Ok(())
    }
}
