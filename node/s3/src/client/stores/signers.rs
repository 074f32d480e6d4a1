//! The signers of a store, which follow its credential: a fixed one, or the current one of a role.

use std::sync::{Arc, Mutex, PoisonError};

use ::env::store::StoreError;
use protocol::{record::StorageCredential, time::UnixMillis};

use crate::client::{
    location::BucketLocation,
    roles::{BucketRole, RoleCredential},
    tickets::ticket_signer::TicketSigner,
    transport::response::{failure_of_s3_error, with_role_advice},
};

/// Signs requests with one credential.
pub struct Signers {
    pub tickets: TicketSigner,
    /// Pre-signs the store's own requests.
    pub presigner: s3::Client,
}

impl Signers {
    fn new(
        location: &Arc<BucketLocation>,
        credential: &StorageCredential,
        usable_until: Option<UnixMillis>,
    ) -> Result<Arc<Self>, StoreError> {
        let presigner = build_presigner(location, credential)?;
        let tickets = TicketSigner::new(location.clone(), credential)?.until(usable_until);
        Ok(Arc::new(Self { tickets, presigner }))
    }
}

/// The source of a store's signers.
pub enum SignerSource {
    Fixed(Arc<Signers>),
    Role {
        role: Arc<BucketRole>,
        /// The credential that was used last, with its signers.
        last: Mutex<Option<(Arc<RoleCredential>, Arc<Signers>)>>,
    },
}

impl SignerSource {
    pub fn fixed(location: &Arc<BucketLocation>, credential: &StorageCredential) -> Result<Self, StoreError> {
        Signers::new(location, credential, None).map(Self::Fixed)
    }

    pub fn of_role(role: Arc<BucketRole>) -> Self {
        Self::Role { role, last: Mutex::default() }
    }

    /// The signers for a request that is made now. It fails if a role has no valid credential.
    pub fn current(&self, location: &Arc<BucketLocation>) -> Result<Arc<Signers>, StoreError> {
        let (role, last) = match self {
            Self::Fixed(signers) => return Ok(signers.clone()),
            Self::Role { role, last } => (role, last),
        };
        let current = role.current()?;
        let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, signers)) = last.as_ref().filter(|(used, _)| Arc::ptr_eq(used, &current)) {
            return Ok(signers.clone());
        }
        let signers = Signers::new(location, &current.credential, current.usable_until())?;
        *last = Some((current, signers.clone()));
        Ok(signers)
    }

    /// If the error is a refusal of a role, lets the role replace its credential soon, and points to its provider.
    pub fn handle_error(&self, error: StoreError) -> StoreError {
        match (self, error) {
            (Self::Role { role, .. }, StoreError::Refused { what, answer }) => {
                role.note_refusal();
                StoreError::Refused { what, answer: with_role_advice(answer) }
            }
            (_, error) => error,
        }
    }

    /// Like `current`, but waits for the first answer of a role's provider.
    pub async fn ready(&self, location: &Arc<BucketLocation>) -> Result<Arc<Signers>, StoreError> {
        if let Self::Role { role, .. } = self {
            Box::pin(role.first_answer()).await;
        }
        self.current(location)
    }
}

/// Builds the client that pre-signs requests.
fn build_presigner(location: &BucketLocation, credential: &StorageCredential) -> Result<s3::Client, StoreError> {
    let unusable = |error: s3::Error| failure_of_s3_error(&location.endpoint, &error);
    let style = if location.virtual_host { s3::AddressingStyle::VirtualHosted } else { s3::AddressingStyle::Path };
    let mut key = s3::Credentials::new(&*credential.access_key, &*credential.secret_key).map_err(unusable)?;
    if let Some(token) = &credential.session_token {
        key = key.with_session_token(token).map_err(unusable)?;
    }
    s3::Client::builder(&location.endpoint)
        .map_err(unusable)?
        .region(&*location.region)
        .auth(s3::Auth::Static(key))
        .addressing_style(style)
        .build()
        .map_err(unusable)
}
