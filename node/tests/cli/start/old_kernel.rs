//! Every role works on Linux 4.4, which many NAS systems have.

use std::process::Command;

use crate::support::fleet::run;

/// Runs a program under a seccomp filter that answers each later system call with `ENOSYS`. Its children inherit that.
const AS_LINUX_4_4: &str = "
import ctypes, errno, os, platform, struct, sys
MLOCK2, STATX = {'x86_64': (325, 332), 'aarch64': (284, 291)}[platform.machine()]
LOAD, JUMP_IF_ABOVE, RETURN, FAIL, ALLOW = 0x20, 0x25, 0x06, 0x50000, 0x7fff0000
NO_NEW_PRIVS, SET_SECCOMP, FILTER = 38, 22, 2
steps = [(LOAD, 0, 0, 0), (JUMP_IF_ABOVE, 0, 1, MLOCK2), (RETURN, 0, 0, FAIL | errno.ENOSYS), (RETURN, 0, 0, ALLOW)]
code = ctypes.create_string_buffer(b''.join(struct.pack('HBBI', *step) for step in steps))
libc = ctypes.CDLL(None, use_errno=True)
assert libc.prctl(NO_NEW_PRIVS, 1, 0, 0, 0) == 0
assert libc.prctl(SET_SECCOMP, FILTER, struct.pack('HP', len(steps), ctypes.addressof(code)), 0, 0) == 0
assert libc.syscall(STATX, 0, 0, 0, 0, 0) == -1 and ctypes.get_errno() == errno.ENOSYS
os.execv(sys.argv[1], sys.argv[1:])
";

/// Between them, these run the server, the storage, the agent, the web service and a client in a container.
const TESTS: [&str; 3] = [
    "start::setup::setup_and_enroll_are_enough_for_a_scheduled_backup",
    "backup::container::policies_and_snapshots_have_the_paths_of_the_host",
    "web::service::sessions_and_logins_have_limits",
];

#[test]
#[ignore = "needs python3"]
fn every_role_works_without_the_system_calls_of_later_kernels() {
    let mut tests = Command::new("python3");
    tests.args(["-c", AS_LINUX_4_4]).arg(std::env::current_exe().unwrap());
    let done = run(tests.args(["--include-ignored", "--exact", "--test-threads", "1"]).args(TESTS));
    assert!(done.code == 0 && done.stdout.contains(&format!("ok. {} passed", TESTS.len())), "{done:?}");
}
