//! The `nuthatch` program.

use std::process::ExitCode;

use node::{allocator, cli};

/// A backup allocates and frees buffers of megabytes on many threads, which leaves
/// glibc's arenas with twice what is in use; and musl's allocator has one lock for all threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Windows gives the main thread a stack of 1 MiB, and commands are tested with the 8 MiB of Unix.
const STACK_BYTES: usize = 8 << 20;

fn main() -> ExitCode {
    if cfg!(windows)
        && let Ok(thread) = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run)
    {
        return thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    }
    run()
}

fn run() -> ExitCode {
    #[cfg(windows)]
    if let Some(exit) = node_host::shadow_copy::requester::run_if_requested() {
        return exit;
    }
    #[cfg(windows)]
    node_host::os::reset_default_owner();
    #[cfg(target_os = "macos")]
    if let Some(exit) = node::service::run_as_application() {
        return exit;
    }
    allocator::release_promptly();
    // A damaged database is reported as an error with advice, not as a panic.
    actors_net::db::silence_caught_panics();
    match cli::parse(std::env::args_os()) {
        Ok(command_line) => cli::run(command_line),
        Err(exit) => exit,
    }
}
