//! Chooses the linker's options for a program that runs where it was built.

use std::{env, path::Path, process::Command};

/// The first glibc that can load packed relocations.
const PACKED_RELOCATIONS_GLIBC: (u32, u32) = (2, 36);

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // Other targets and their linkers may not allow these options.
    let is_native_glibc = setting("TARGET") == "x86_64-unknown-linux-gnu" && setting("HOST") == setting("TARGET");
    let has_own_flags = !setting("CARGO_ENCODED_RUSTFLAGS").is_empty() || !setting("RUSTC_LINKER").is_empty();
    if !is_native_glibc || has_own_flags {
        return;
    }

    if setting("PROFILE") == "debug" {
        // The tests start the program thousands of times, and each start would otherwise apply half a million
        // relocations. Optimized programs keep their randomized address.
        add_link_argument("-no-pie");
    } else if let Some(directory) = bundled_lld_directory() {
        // Rust's own builds use this linker anyway. It can merge the copies of generic functions in different crates.
        add_link_argument(&format!("-B{directory}"));
        add_link_argument("-fuse-ld=lld");
        add_link_argument("-Wl,--icf=all");
        if glibc_version().is_some_and(|version| version >= PACKED_RELOCATIONS_GLIBC) {
            add_link_argument("-Wl,-z,pack-relative-relocs");
        }
    }
}

fn setting(name: &str) -> String {
    env::var(name).unwrap_or_default()
}

fn add_link_argument(argument: &str) {
    println!("cargo::rustc-link-arg-bins={argument}");
}

/// The compilers of distributions have no linker of their own.
fn bundled_lld_directory() -> Option<String> {
    let sysroot = output_of(&setting("RUSTC"), "--print=sysroot")?;
    let directory = format!("{sysroot}/lib/rustlib/{}/bin/gcc-ld", setting("HOST"));
    Path::new(&directory).join("ld.lld").exists().then_some(directory)
}

fn glibc_version() -> Option<(u32, u32)> {
    let text = output_of("getconf", "GNU_LIBC_VERSION")?;
    let mut numbers = text.strip_prefix("glibc ")?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

fn output_of(program: &str, argument: &str) -> Option<String> {
    let output = Command::new(program).arg(argument).output().ok()?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
