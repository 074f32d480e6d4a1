//! The `nuthatch` program.

use std::process::ExitCode;

use node::cli;

/// A backup allocates and frees buffers of megabytes on many threads, which leaves
/// glibc's arenas with twice what is in use; and musl's allocator has one lock for all threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// From this size on, what is freed goes back to the system at once. Else a backup holds half as much again.
const GIVEN_BACK_KIB: std::ffi::c_long = 1024;

fn main() -> ExitCode {
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_immediate_size, GIVEN_BACK_KIB);
    // Damage of a database is told as an error, with what to do.
    actors::db::hush_panics();
    match cli::parse(std::env::args_os()) {
        Ok(asked) => cli::run(asked),
        Err(exit) => exit,
    }
}
