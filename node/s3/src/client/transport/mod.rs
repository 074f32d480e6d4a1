//! HTTP between this process and a storage's server: routes and their failover, bodies, and the meaning of errors.
//!
//! A `connection` sends each request on a `route`. `failover` chooses among the addresses of the server's name, and
//! `proxy_fallback` between a proxy and a direct connection. `body` moves the bytes, and `response` classifies errors.

pub mod body;
mod body_buffers;
mod certificate_errors;
pub mod certificate_validity;
pub mod connection;
pub mod failover;
mod proxy_fallback;
pub mod relay;
pub mod response;
pub mod route;
