//! Network decisions: addresses, failover and admission of connections.

pub mod address_book;
pub mod addresses;
pub mod failover;
pub mod slots;
