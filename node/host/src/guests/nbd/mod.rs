//! The Network Block Device protocol, as far as QEMU needs it to export a disk or to read one. No crate has a client
//! with block status.

pub mod client;
pub mod server;

/// The first bytes of a server: two magic numbers, and the flag for the fixed newstyle negotiation.
const GREETING: &[u8; 18] = b"NBDMAGICIHAVEOPT\0\x01";
const OPTION_MAGIC: u64 = u64::from_be_bytes(*b"IHAVEOPT");
const OPTION_REPLY_MAGIC: u64 = 0x3_e889_0455_65a9;
const REQUEST_MAGIC: u32 = 0x2560_9513;

const OPTION_GO: u32 = 7;
const REPLY_ACK: u32 = 1;
const REPLY_INFO: u32 = 3;
const REPLY_ERROR: u32 = 1 << 31;
const COMMAND_READ: u16 = 0;

/// No option, reply or read is longer.
const MESSAGE_BYTES_MAX: u32 = 32 << 20;
