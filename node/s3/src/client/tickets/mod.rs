//! Tickets: their signing with the credential, and the transfers that they authorize without it.
//!
//! `ticket_signer` signs the headers that `upload_form` selects. `ticketed_store` checks a ticket and sends it, and
//! `roaming` does so at whichever of a storage's local and public addresses answers.

pub mod roaming;
pub mod ticket_signer;
pub mod ticketed_store;
pub mod upload_form;
