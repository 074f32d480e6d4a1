//! Links the debug program at a fixed address. The tests start it thousands of times, and each start would otherwise
//! apply half a million relocations. Optimized programs keep their randomized address.

use std::env;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let setting = |name: &str| env::var(name).unwrap_or_default();
    // Other targets and their linkers may not allow it.
    let is_native_glibc = setting("TARGET") == "x86_64-unknown-linux-gnu" && setting("HOST") == setting("TARGET");
    let has_own_flags = !setting("CARGO_ENCODED_RUSTFLAGS").is_empty() || !setting("RUSTC_LINKER").is_empty();
    if setting("PROFILE") == "debug" && is_native_glibc && !has_own_flags {
        println!("cargo::rustc-link-arg-bins=-no-pie");
    }
}
