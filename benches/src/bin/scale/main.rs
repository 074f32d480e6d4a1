//! Runs parts of the product on synthetic data that is too large to create for real, and measures time and memory.
//!
//! One process measures one size, so that the peak memory belongs to that size.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a benchmark measures the real machine"
)]

mod client;
mod files;
mod index;
mod mark;
mod read;

use std::process::ExitCode;

use benches::error::BenchError;
use clap::Parser;

/// The product uses this allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Measure parts of the product on large synthetic data.
///
/// Temporary files are created in TMPDIR.
#[derive(Debug, Parser)]
#[command(name = "scale")]
enum Command {
    Files(files::Arguments),
    Index(index::Arguments),
    #[command(hide = true)]
    Lookups(index::LookupArguments),
    Mark(mark::Arguments),
    Read(read::Arguments),
    #[command(hide = true)]
    ReadOnce(read::OnceArguments),
}

fn main() -> ExitCode {
    node::allocator::release_promptly();
    match run(&Command::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(BenchError(text)) => {
            eprintln!("scale: {text}");
            ExitCode::FAILURE
        }
    }
}

fn run(command: &Command) -> Result<(), BenchError> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    let runtime = runtime.map_err(|error| BenchError(format!("cannot start a runtime: {error}")))?;
    match command {
        Command::Files(arguments) => runtime.block_on(files::measure(arguments)),
        Command::Index(arguments) => index::measure(arguments),
        Command::Lookups(arguments) => runtime.block_on(index::look_up(arguments)),
        Command::Mark(arguments) => runtime.block_on(mark::measure(arguments)),
        Command::Read(arguments) => read::measure(arguments),
        Command::ReadOnce(arguments) => runtime.block_on(read::read_once(arguments)),
    }
}

/// A fast hash of a number, for synthetic data: the output function of SplitMix64 (Steele, Lea and Flood 2014).
fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}
