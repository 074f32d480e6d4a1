//! The allocator's settings, which trade resident memory against page faults.

use std::ffi::c_long;

use mimalloc::{option_set, sys};

/// Returns large blocks to the system as soon as they are freed. A backup frees buffers of many different sizes, and
/// would otherwise hold half as much memory again.
pub fn release_promptly() {
    const BLOCK_KIB: c_long = 1 << 10;
    option_set(sys::mi_option_arena_purge_immediate_size, BLOCK_KIB);
}

/// Keeps freed blocks for a moment. A restore allocates a buffer of about the same size for every response, and page
/// faults in fresh memory would cost a quarter of its processor time.
pub fn reuse_briefly() {
    const BLOCK_KIB: c_long = 8 << 10;
    const DELAY_MS: c_long = 20;
    option_set(sys::mi_option_arena_purge_immediate_size, BLOCK_KIB);
    option_set(sys::mi_option_purge_delay, DELAY_MS);
}
