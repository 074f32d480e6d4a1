//! Listings that print one JSON object per line, without the `ok` and `notes` keys of a result.

use std::io;

use serde::Serialize;

use crate::terminal::output::{print_line, record_write};

/// Prints one object, with its keys sorted as in a result. Returns false if the listing should stop.
pub fn json_line(object: impl Serialize) -> bool {
    match serde_json::to_value(object) {
        Ok(object) => print_line(&object.to_string()),
        Err(error) => {
            record_write(Err(io::Error::other(error)));
            false
        }
    }
}
