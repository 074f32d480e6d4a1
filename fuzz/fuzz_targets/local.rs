//! Fuzzes the frames of the agent's local socket: a user's request, and the agent's answer with the status.
#![no_main]

use fuzz::{bounded, message};
use libfuzzer_sys::fuzz_target;
use protocol::{
    failure::Failure,
    limits::LOCAL_REQUEST_BYTES_MAX,
    local::{HEADER_LEN, Request, Status, body_len, frame},
};

fuzz_target!(|data: &[u8]| {
    bounded(data, || {
        if let Some(Ok(len)) = data.first_chunk().map(|header| body_len(*header, LOCAL_REQUEST_BYTES_MAX)) {
            assert!(len <= LOCAL_REQUEST_BYTES_MAX);
        }
        if let Ok(request) = Request::decode(data) {
            assert!(request.right().is_some() || request == Request::Hello, "a request needs no right");
            assert_eq!(Request::decode(&frame(&request)[HEADER_LEN..]), Ok(request));
        }
        message::<Result<Status, Failure>>(data);
    });
});
