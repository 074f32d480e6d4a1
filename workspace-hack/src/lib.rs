//! An empty crate that enables every dependency feature that the workspace uses.
//!
//! Cargo unifies features only across the selected packages, so `cargo test -p protocol` would rebuild dependencies
//! after `cargo test --workspace`. The other crates name this one as a dev-dependency, and it is a default member, so
//! that plain `cargo run` shares that build too. `cargo build -p node` and `cargo install` are unaffected. `.ci/run`
//! checks that the list is complete.
