//! The `nuthatch` program.

use std::process::ExitCode;

use node::{allocator, cli};

/// A backup allocates and frees buffers of megabytes on many threads, which leaves
/// glibc's arenas with twice what is in use; and musl's allocator has one lock for all threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    allocator::release_promptly();
    // A damaged database is reported as an error with advice, not as a panic.
    actors::db::hush_panics();
    match cli::parse(std::env::args_os()) {
        Ok(asked) => cli::run(asked),
        Err(exit) => exit,
    }
}
