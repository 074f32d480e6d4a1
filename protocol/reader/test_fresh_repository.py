"""The second reader restores what the program in $NUTHATCH writes today, so FORMAT.md cannot drift from it."""

import json
import os
import random
import shutil
import socket
import stat
import subprocess
import time
from pathlib import Path
from typing import Any

from test_reader import ReaderTest, describe, run_reader

START_TIMEOUT_SECS = 120


def free_port() -> str:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return str(listener.getsockname()[1])


def write_noise(path: Path, length: int) -> None:
    path.parent.mkdir(exist_ok=True)
    path.write_bytes(random.Random(path.name).randbytes(length))


def write_every_kind_of_entry(source: Path) -> None:
    for length in 0, 512, 513, 3_000_000:
        write_noise(source / f"noise-{length}", length)
    (source / "text").write_bytes(b"".join(b"line %d\n" % number for number in range(20_000)))
    (source / os.fsdecode(b"not UTF-8 \xff\n")).touch()
    os.link(source / "noise-513", source / "hard link")
    os.symlink("text", source / "symbolic link")
    os.mkfifo(source / "pipe")
    os.mknod(source / "device", stat.S_IFCHR | 0o600, os.makedev(511, 70_000))
    os.chown(source / "text", 1234, 5678)
    os.chmod(source / "text", 0o6751)
    os.utime(source / "noise-512", ns=(0, -1_234_567_890_123))
    # Its pieces need a node of their own.
    with open(source / "sparse", "wb") as file:
        for number in range(40):
            file.seek(number << 18)
            file.write(b"data")
    # Its entries need a node of branches.
    (source / "wide").mkdir()
    for number in range(3500):
        path = source / f"wide/{number}"
        path.touch()
        os.setxattr(path, "user.padding", b"x" * 3700)


class FreshRepository(ReaderTest):
    def setUp(self) -> None:
        self.program = Path(os.environ["NUTHATCH"]).resolve()
        self.root = self.new_directory()
        self.disk = self.root / "disk"
        self.disk.mkdir()
        (self.root / "source").mkdir()
        (self.root / "passphrase").write_text("correct horse battery staple\n")
        self.expected: dict[str, tuple[Path, dict[str, Any]]] = {}

        setup = self.run_program(
            f"setup --dir {self.disk} --address 127.0.0.1 --source {self.root}/source --machines 2 --recovery-key "
            f"--port {free_port()} --storage-port {free_port()} --no-service --no-run --passphrase-file passphrase"
        )
        (self.root / "token").write_text(setup["token"])
        (self.root / "household.kit").write_text(" ".join(setup["recovery_key"]))
        command = [str(self.program), "node", "run", "--config", f"{self.root}/home/server.toml"]
        server = self.enterContext(subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        self.addCleanup(server.terminate)
        deadline = time.monotonic() + START_TIMEOUT_SECS
        while self.try_program("client list").returncode != 0:
            self.assertLess(time.monotonic(), deadline, "the server has not started")
            time.sleep(0.2)

    def try_program(self, line: str, client: str = "none") -> subprocess.CompletedProcess[str]:
        directories = {"NUTHATCH_HOME": f"{self.root}/home", "NUTHATCH_DATA_DIR": f"{self.root}/{client}"}
        return subprocess.run(
            [str(self.program), *line.split(), "--json"], cwd=self.root, env=os.environ | directories,
            stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
        )

    def run_program(self, line: str, client: str = "none") -> Any:
        done = self.try_program(line, client)
        self.assertEqual(done.returncode, 0, f"{line}: {done.stdout} {done.stderr}")
        return json.loads(done.stdout.splitlines()[-1])

    def enroll(self, client: str, token: str = "token") -> None:
        self.run_program(f"enroll --token-file {token} --name {client} --no-start", client)
        self.run_program(f"key export --output {client}.kit", client)

    def back_up(self, client: str, directory: str) -> str:
        snapshot: str = self.run_program(f"backup {self.root / directory}", client)["snapshot"]
        files = describe(self.root / directory)
        for file in files.values():
            if not stat.S_ISDIR(file["mode"]):
                file["mode"] &= ~(stat.S_ISUID | stat.S_ISGID)  # The reader drops them.
        self.expected[snapshot] = self.root / directory, files
        return snapshot

    def assert_restores(self, kit: str, snapshot: str) -> Path:
        source, files = self.expected[snapshot]
        target = self.restore(self.disk, self.root / f"{kit}.kit", snapshot, source)
        self.assertEqual(describe(target), files)
        return target

    def test_snapshots_are_restored_through_every_change_of_keys(self) -> None:
        write_every_kind_of_entry(self.root / "source")
        self.enroll("ada")
        everything = self.back_up("ada", "source")
        target = self.assert_restores("household", everything)
        self.assertEqual((target / "device").stat().st_rdev, os.makedev(511, 70_000))

        # The second machine deduplicates against the first, and is lost before the domain is rotated.
        self.enroll("bob")
        for name in "noise-3000000", "dropped":
            write_noise(self.root / "notes" / name, 3_000_000)
        write_noise(self.root / "notes/kept", 100_000)
        dropped = self.back_up("bob", "notes")
        (self.root / "notes/dropped").unlink()
        last_of_bob = self.back_up("bob", "notes")

        self.run_program("domain rotate home --yes")
        self.run_program("key rotate --new-kit --yes", "ada")
        self.run_program("key export --output new.kit", "ada")
        write_noise(self.root / "notes/rotated", 100_000)
        rotated = self.back_up("ada", "notes")
        self.run_program(f"snapshot forget --client bob {dropped} --now --yes")
        self.run_program("storage prune --now --max-unused 0")

        self.assert_restores("bob", last_of_bob)
        self.assert_restores("new", everything)
        self.assert_restores("new", rotated)
        self.assert_restores("household", rotated)
        listed = self.listed_ids(self.disk, self.root / "household.kit")
        self.assertEqual(listed, {snapshot[:12] for snapshot in (everything, last_of_bob, rotated)})
        by_old_kit = run_reader(self.disk, self.root / "ada.kit", "list")
        self.assertEqual((by_old_kit.returncode, "do not open 1 of" in by_old_kit.stderr), (3, True))

        shutil.copytree(self.root / "bob", self.root / "clone")
        self.run_program("separate --name clone --yes", "clone")
        self.run_program("key export --output clone.kit", "clone")
        self.assert_restores("clone", self.back_up("clone", "notes"))
        self.assert_restores("clone", last_of_bob)

        self.run_program("domain create strangers --strangers --cipher chacha20-poly1305")
        self.run_program("token create --domain strangers --output other-token")
        self.enroll("eve", "other-token")
        write_noise(self.root / "notes/private", 10_000)
        of_main = self.back_up("eve", "notes")
        self.assert_restores("eve", of_main)
        self.assert_other_job_is_named("eve", of_main)

        abbreviated = self.root / "abbreviated.kit"
        abbreviated.write_text(" ".join(word[:4] for word in (self.root / "household.kit").read_text().split()))
        self.assertIn(rotated[:12], run_reader(self.disk, abbreviated, "list").stdout)

    def assert_other_job_is_named(self, client: str, of_main: str) -> None:
        write_noise(self.root / "notes/work/report", 100)
        self.run_program(f"policy set client:{client} --job work sources={self.root}/notes/work")
        self.run_program("backup --job work", client)
        kit = self.root / f"{client}.kit"
        lines = run_reader(self.disk, kit, "list").stdout.splitlines()
        self.assertEqual([line.split("  ")[3] for line in lines], ["job: main", "job: work"])
        done = run_reader(self.disk, kit, "restore", of_main, self.root / "back", self.root / "notes")
        self.assertEqual((done.returncode, "the job work may have" in done.stderr), (0, True), done.stderr)
        self.restore(self.disk, kit, of_main, self.root / "notes/private")
