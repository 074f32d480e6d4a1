//! The choice of a cipher by the processor's instructions.

use protocol::crypto::aead::Cipher;

/// The faster cipher on this processor. AES is several times slower than ChaCha20 without instructions of its own.
pub fn fastest_cipher() -> Cipher {
    if has_aes_instructions() { Cipher::Aes256Gcm } else { Cipher::ChaCha20Poly1305 }
}

#[cfg(any(target_arch = "x86", target_arch = "x86_64"))]
fn has_aes_instructions() -> bool {
    std::arch::is_x86_feature_detected!("aes") && std::arch::is_x86_feature_detected!("pclmulqdq")
}

/// The feature includes the multiplication that GCM needs.
#[cfg(target_arch = "aarch64")]
fn has_aes_instructions() -> bool {
    std::arch::is_aarch64_feature_detected!("aes")
}

/// `ring` uses none on other architectures.
#[cfg(not(any(target_arch = "x86", target_arch = "x86_64", target_arch = "aarch64")))]
fn has_aes_instructions() -> bool {
    false
}

#[cfg(all(test, target_os = "linux", target_arch = "x86_64"))]
mod tests {
    use super::*;

    #[test]
    fn the_cipher_follows_the_flags_that_the_kernel_reports() {
        let processors = std::fs::read_to_string("/proc/cpuinfo").unwrap();
        let has = |flag: &str| processors.split_whitespace().any(|word| word == flag);
        assert_eq!(fastest_cipher() == Cipher::Aes256Gcm, has("aes") && has("pclmulqdq"));
    }
}
