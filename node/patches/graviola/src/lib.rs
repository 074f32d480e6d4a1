//! As much of the interface of `graviola` as the `s3` crate uses, over `ring`.
//!
//! The original takes the SHA instructions of arm64 for granted, and a Raspberry Pi 4 has none: the first request
//! that an orchestrator signed would end it. `ring` asks the processor. Every test with a storage checks these signatures.

/// Hashes, and what is made of them.
pub mod hashing {
    use ring::digest;

    /// A hash function.
    pub trait Hash {
        /// The hash of these bytes.
        fn hash(bytes: &[u8]) -> digest::Digest;
    }

    /// SHA-256.
    pub struct Sha256;

    impl Hash for Sha256 {
        fn hash(bytes: &[u8]) -> digest::Digest {
            digest::digest(&digest::SHA256, bytes)
        }
    }

    /// Keyed hashes.
    pub mod hmac {
        use std::marker::PhantomData;

        use ring::hmac;

        /// An HMAC that is being made.
        pub struct Hmac<H>(hmac::Context, PhantomData<H>);

        impl Hmac<super::Sha256> {
            /// Of nothing yet.
            pub fn new(key: &[u8]) -> Self {
                Self(hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key)), PhantomData)
            }

            /// Of these bytes, too.
            pub fn update(&mut self, bytes: &[u8]) {
                self.0.update(bytes);
            }

            /// What it comes to.
            pub fn finish(self) -> hmac::Tag {
                self.0.sign()
            }
        }
    }
}
