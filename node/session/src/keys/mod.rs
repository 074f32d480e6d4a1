//! Keys as commands handle them: recovery kits, the root key, custody and clones.

pub mod clones;
pub mod custody;
pub mod kit;
pub mod new_keys;
pub mod recovery_token;
pub mod retired;
pub mod root;
