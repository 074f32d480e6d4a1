//! Signatures and encryption.

pub mod adoption;
pub mod aead;
pub mod sealed;
pub mod sign;
pub mod siv;
