//! The steps around a restore that `restore`, `recover` and the web page share.

pub mod delete;
pub mod device;
pub mod layers;
pub mod summary;
pub mod target;
