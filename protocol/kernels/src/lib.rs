//! Loops over every byte. They have a crate of their own so that debug builds can optimize them, and nothing else.
//!
//! Invariant: no function is generic or inlined, because its caller would then compile it without optimization.

/// Truncates a buffer, or extends it with zeros.
#[inline(never)]
pub fn resize_zeroed(buffer: &mut Vec<u8>, len: usize) {
    buffer.resize(len, 0);
}

/// XORs a key stream into `bytes`, as far as both reach.
#[inline(never)]
pub fn xor(bytes: &mut [u8], key_stream: &[u8]) {
    for (byte, key) in bytes.iter_mut().zip(key_stream) {
        *byte ^= key;
    }
}
