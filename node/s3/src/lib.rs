//! The S3 client and the built-in storage.
//!
//! Log messages name their target explicitly, because configuration files select them as `node::s3_server`.
//!
//! # Modules
//!
//! - In `client`, `location` says where a repository is, `transport` reaches its server at whichever address answers,
//!   and `tickets` and `stores` read and write objects. `probe` tests a bucket, `provision` creates one, and `locks`
//!   and `versioning` protect it. `roles` renews temporary credentials.
//! - `server` is the built-in storage.

pub mod client;
#[cfg(target_os = "linux")]
pub mod server;

/// The built-in storage runs only on Linux. The web service shares its TLS code.
#[cfg(not(target_os = "linux"))]
pub mod server {
    mod tls;

    pub use self::tls::{TlsAcceptor, TlsFiles};
}
