//! Tests of the tripwires, which abort a run that uses a source of nondeterminism.
//!
//! Each test reruns itself in a child process, and checks that the child aborts.

use std::{os::unix::process::ExitStatusExt, process::Command, thread, time::Duration};

use sim::world::{Machine, Options, World};

/// The environment variable that marks the child process.
const INSIDE: &str = "SIM_TEST_INSIDE";
/// The signal of `abort`.
const SIGABRT: i32 = 6;

fn trips(test: &str, says: &str, work: fn()) {
    if std::env::var_os(INSIDE).is_some() {
        let mut world = World::new(1, Options::default()).unwrap();
        world.add_node(Machine::new("m", [10, 0, 0, 1].into()), move |_, _| async move {
            work();
            Ok(())
        });
        world.boot_all();
        world.run_for(Duration::from_secs(1));
        return;
    }
    let program = std::env::current_exe().unwrap();
    let test = format!("tripwires::{test}");
    let output = Command::new(program).args([&*test, "--exact", "--nocapture"]).env(INSIDE, "1").output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.signal(), Some(SIGABRT), "{said}");
    assert!(said.contains(says), "{said}");
}

#[test]
fn a_thread() {
    trips("a_thread", "a thread was born inside the simulation", || {
        thread::scope(|scope| drop(scope.spawn(|| ())));
    });
}

#[test]
#[expect(clippy::disallowed_methods, reason = "sleeping is what is tested")]
fn a_sleeping_thread() {
    trips("a_sleeping_thread", "a thread was put to sleep", || thread::sleep(Duration::from_millis(1)));
}

#[test]
fn the_blocking_pool() {
    trips("the_blocking_pool", "a thread was born inside the simulation", || {
        let handle = tokio::runtime::Handle::current();
        drop(handle.spawn_blocking(|| ()));
    });
}
