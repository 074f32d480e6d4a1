//! Fuzzes S3 responses: error documents and pages of listings.
#![no_main]

use fuzz::bounded;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        let _ = node_s3::client::listing_page(data);
        for status in [400, 403, 404, 412, 500, 503] {
            let message = node_s3::client::failure_in("an object", status, data).to_string();
            assert!(message.len() < 4096, "no storage fills a log");
            assert!(!message.contains(|c: char| c.is_control()), "no storage writes to a terminal");
        }
    });
});
