//! The S3 client and the built-in storage.
//!
//! Log messages name their target explicitly, because configuration files select them as `node::s3_server`.

pub mod client;
pub mod server;
