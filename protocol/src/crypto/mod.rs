//! Signatures and encryption.

pub mod adoption;
pub mod aead;
pub mod encryption;
pub mod sign;
pub mod siv;
