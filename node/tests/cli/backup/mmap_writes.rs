//! Tests of backing up files that a program changes through a memory mapping.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    process::{Command, Stdio},
    time::Duration,
};

use crate::support::fleet::{Fleet, put, run};

/// Maps the given file, and changes the byte at each requested offset.
const PROGRAM: &str = "
import mmap, sys
with open(sys.argv[1], 'r+b') as file:
    memory = mmap.mmap(file.fileno(), 0)
for place in sys.stdin:
    memory[int(place)] ^= 255
    print('stored', flush=True)
";
/// Longer than the age at which a backup trusts a file's timestamps.
const REST: Duration = Duration::from_millis(2100);

/// Linux updates a file's timestamps on the first write to a mapped page, and not again until that page has been
/// written back, which can take from half a minute to ten minutes.
#[test]
#[ignore = "needs python3"]
fn backup_detects_mmap_write_with_unchanged_mtime() {
    change_through_mapping(|backup| backup);
}

#[test]
#[ignore = "needs root and python3"]
fn backup_in_a_container_detects_mmap_write_of_its_host() {
    change_through_mapping(|backup| {
        let mut contained = Command::new("unshare");
        contained.args(["--pid", "--fork", "--mount-proc"]).arg(backup.get_program()).args(backup.get_args());
        contained.envs(backup.get_envs().filter_map(|(name, value)| Some((name, value?))));
        contained.env("NUTHATCH_HOST_ROOT", "/");
        contained
    });
}

/// Changes a file twice through one mapping, and backs it up after each change with the command that `wrap` returns.
fn change_through_mapping(wrap: impl Fn(Command) -> Command) {
    let fleet = Fleet::ready();
    fleet.enroll("c", &fleet.token(&[])).well();
    let database = fleet.path("source/database");
    put(&database, &"x".repeat(5000));
    let mut command = Command::new("python3");
    command.args(["-c", PROGRAM, database.to_str().unwrap()]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut program = command.spawn().expect("python3 is installed");
    let mut input = program.stdin.take().unwrap();
    let mut said = BufReader::new(program.stdout.take().unwrap());
    let mut store = |offset: u32| {
        writeln!(input, "{offset}").unwrap();
        said.read_line(&mut String::new()).unwrap();
    };
    let backup = || {
        let command = fleet.client_command("c", &["snapshot", "create", database.to_str().unwrap(), "--json"]);
        run(&mut wrap(command)).well()
    };

    store(0);
    while fs::metadata(&database).unwrap().modified().unwrap().elapsed().is_ok_and(|rest| rest < REST) {
        std::thread::sleep(Duration::from_millis(20));
    }
    backup();
    store(1);
    backup();
    let target = fleet.path("target");
    fleet.client("c", &["restore", "latest", target.to_str().unwrap()]).well();
    let restored = target.join(database.strip_prefix("/").unwrap());
    assert!(fs::read(restored).unwrap() == fs::read(&database).unwrap(), "the second store is not in the backup");
    drop(input);
    program.wait().unwrap();
}
