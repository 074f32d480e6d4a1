//! The allocator's settings, which trade resident memory against page faults.

use std::ffi::c_long;

use mimalloc::{option_set, sys};

/// An option, and the environment variable from which mimalloc reads it.
type AllocatorOption = (sys::mi_option_t, &'static str);

const IMMEDIATE_PURGE_KIB: AllocatorOption =
    (sys::mi_option_arena_purge_immediate_size, "MIMALLOC_ARENA_PURGE_IMMEDIATE_SIZE");
const PURGE_DELAY_MS: AllocatorOption = (sys::mi_option_purge_delay, "MIMALLOC_PURGE_DELAY");

/// Sets an option unless the environment does, so that settings can be compared without a new build.
fn set_default((option, variable): AllocatorOption, value: c_long) {
    if std::env::var_os(variable).is_none() {
        option_set(option, value);
    }
}

/// Returns large blocks to the system as soon as they are freed. A backup frees buffers of many different sizes, and
/// would otherwise hold half as much memory again.
pub fn release_promptly() {
    const BLOCK_KIB: c_long = 1 << 10;
    set_default(IMMEDIATE_PURGE_KIB, BLOCK_KIB);
}

/// Reuses buffers up to the size of a pack for a moment. Page faults would cost the built-in storage half of its processor
/// time for a download, and the leader a quarter of its time for a copy.
pub fn reuse_pack_buffers() {
    const BLOCK_KIB: c_long = 32 << 10;
    const DELAY_MS: c_long = 20;
    set_default(IMMEDIATE_PURGE_KIB, BLOCK_KIB);
    set_default(PURGE_DELAY_MS, DELAY_MS);
}
