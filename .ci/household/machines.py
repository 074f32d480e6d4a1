"""Containers that boot systemd and install the package with dpkg, on one bridge without a way out."""

import json
import os
import pty
import re
import select
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

TIMEOUT_SECS = 300
PATH = "/usr/sbin:/usr/bin"
FIRST_USER_ID = 1000
ETC = {
    "nsswitch.conf": "passwd: files systemd\ngroup: files systemd\nhosts: files\n",
    "fstab": "",
    "sudoers": "ada ALL=(ALL) NOPASSWD: ALL\nDefaults use_pty, !fqdn\n",
    "pam.d/other": "".join(f"{step} required pam_permit.so\n" for step in ["auth", "account", "session"]),
}

Found = TypeVar("Found")


class Failure(Exception):
    """Something did not go as the manual says."""


def require(holds: object, what: str) -> None:
    if not holds:
        raise Failure(what)


def run(*words: str | Path) -> None:
    """Runs a command of the test itself, outside the machines."""
    subprocess.run(words, check=True)


def wait_for(what: str, find: Callable[[], Found | None]) -> Found:
    deadline = time.monotonic() + TIMEOUT_SECS
    while time.monotonic() < deadline:
        if found := find():
            return found
        time.sleep(0.5)
    raise Failure(f"timed out on {what}")


class House:
    """The network, the packages and the disks that the machines share."""

    def __init__(self, directory: Path, package: Path, earlier_package: Path | None) -> None:
        self.directory = directory
        self.package = package
        # New machines install this one while it is set.
        self.earlier_package = earlier_package
        self.machines: list[Machine] = []
        run("ip", "link", "set", "lo", "up")
        run("ip", "link", "add", "lan", "up", "type", "bridge")
        run("ip", "address", "add", "192.0.2.254/24", "dev", "lan")

    def disk(self, name: str) -> Path:
        path = self.directory / name
        path.mkdir()
        run("mount", "-t", "tmpfs", "-o", "mode=755", name, path)
        return path

    def burn(self, survivor: "Machine | None" = None) -> None:
        self.earlier_package = None
        for machine in self.machines:
            if machine is not survivor:
                machine.destroy()


class Machine:
    """A new installation with ordinary users, who get their ids in the given order. `ada` types, and may use sudo."""

    def __init__(
        self, house: House, name: str, address: str, disks: tuple[Path, ...] = (), users: tuple[str, ...] = ("ada",)
    ) -> None:
        self.name = name
        self._user_ids = {user: number for number, user in enumerate(users, FIRST_USER_ID)}
        label = f"m{len(house.machines)}"
        self.root = house.directory / f"{label}-{name}"
        self._create_root()
        own_usr = self.root.with_suffix(".usr")
        own_usr.mkdir()
        # Each systemd takes the control group that it finds itself in for its own.
        hierarchies = [Path("/sys/fs/cgroup", below) for below in ["", "unified", "systemd"]]
        self._groups = [path / f"{house.directory.name}-{label}" for path in hierarchies if is_hierarchy(path)]
        for group in self._groups:
            group.mkdir()
        join = "".join(f"echo $$ >{group}/cgroup.procs; " for group in self._groups)
        options = f"--quiet --boot --machine={label} --hostname={name} --register=no --keep-unit --private-network"
        options += f" --link-journal=no --console=passive --timezone=off --overlay=/usr:{own_usr}:/usr"
        options += "".join(f" --bind={disk}:/mnt/{disk.name}" for disk in disks)
        boot = f"{join}exec systemd-nspawn {options} --directory={self.root} -- --unit=basic.target"
        with self.root.with_suffix(".log").open("w") as log:
            self._container = subprocess.Popen(["sh", "-ec", boot], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self._init = ""
        self._link = label
        house.machines.append(self)

        self._init = wait_for(f"the systemd of {name}", self._find_init)
        wait_for(f"the boot of {name}", lambda: self.succeeds("systemctl --quiet is-active basic.target"))
        run("ip", "link", "add", label, "type", "veth", "peer", "name", "eth", "netns", self._init)
        run("ip", "link", "set", label, "master", "lan", "up")
        self.check(f"ip link set eth up; ip address add {address}/24 dev eth")
        self.install(house.earlier_package or house.package)

    def install(self, package: Path) -> None:
        """Installs or upgrades as a script would, so a question of dpkg is a failure."""
        shutil.copy(package, self.root / "nuthatch.deb")
        # The dependencies are in the host's /usr, of which this dpkg has no record.
        self.check("dpkg --install --force-depends /nuthatch.deb; rm /nuthatch.deb")

    def _create_root(self) -> None:
        for path in ["usr", "etc/pam.d", "root", "srv", "var/lib", "var/log/journal"]:
            (self.root / path).mkdir(parents=True)
        for path in ["bin", "sbin", "lib", "lib64"]:
            (self.root / path).symlink_to(f"usr/{path}")
        (self.root / "root").chmod(0o700)
        shutil.copy("/etc/os-release", self.root / "etc")
        own = {"machine-id": os.urandom(16).hex() + "\n", "hosts": f"127.0.0.1 localhost {self.name}\n"}
        own |= {"passwd": "root:x:0:0::/root:/bin/sh\n", "group": "root:x:0:\n"}
        for user, number in self._user_ids.items():
            own["passwd"] += f"{user}:x:{number}:{number}::/home/{user}:/bin/sh\n"
            own["group"] += f"{user}:x:{number}:\n"
            (self.root / "home" / user).mkdir(parents=True)
            os.chown(self.root / "home" / user, number, number)
        for path, text in (ETC | own).items():
            (self.root / "etc" / path).write_text(text)

    def _find_init(self) -> str:
        if self._container.poll() is not None:
            raise Failure(f"{self.name} cannot boot")
        find = ["pgrep", "--exact", "--parent", str(self._container.pid), "systemd"]
        return subprocess.run(find, capture_output=True, text=True, check=False).stdout.strip()

    def _entering(self, script: str, as_root: bool) -> list[str]:
        user = [] if as_root else [f"--{kind}={self._user_ids['ada']}" for kind in ["setuid", "setgid"]]
        enter = ["nsenter", f"--target={self._init}", "-m", "-u", "-i", "-n", "-p", "-r", "-w", *user]
        home = "/root" if as_root else "/home/ada"
        return [*enter, "env", "-i", f"--chdir={home}", f"HOME={home}", f"PATH={PATH}", "sh", "-ec", script]

    def attempt(self, script: str, as_root: bool = True) -> subprocess.CompletedProcess[str]:
        command = self._entering(script, as_root)
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=TIMEOUT_SECS, check=False
        )

    def succeeds(self, script: str) -> bool:
        return self.attempt(script).returncode == 0

    def check(self, script: str, as_root: bool = True) -> str:
        """Runs a script that must succeed, and returns its output."""
        done = self.attempt(script, as_root)
        if done.returncode != 0:
            raise Failure(f"{self.name}$ {script}\nexited with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout

    def query(self, command: str) -> Any:
        """Runs a command of the program that must succeed, and returns its JSON."""
        return json.loads(self.check(f"nuthatch {command} --json"))

    def type(self, line: str) -> "Terminal":
        """The user types a command."""
        print(f"\n{self.name}$ {line}", flush=True)
        return Terminal(self._entering(line, as_root=False))

    def destroy(self) -> None:
        if self._container.poll() is None:
            subprocess.run(["ip", "link", "delete", self._link], check=False)
            os.kill(int(self._init or self._container.pid), signal.SIGKILL)
            self._container.wait()
        while self._groups:
            run("find", self._groups.pop(), "-depth", "-type", "d", "-delete")


def is_hierarchy(path: Path) -> bool:
    return (path / "cgroup.procs").exists()


class Terminal:
    """A command on a terminal of its own. Everything that it shows is also printed."""

    def __init__(self, command: list[str]) -> None:
        self._keyboard, terminal = pty.openpty()
        # A shell's background job ignores Ctrl-C, and its children would inherit that.
        in_session = ["env", "--default-signal=INT", "setsid", "--ctty", "--wait", *command]
        self._process = subprocess.Popen(in_session, stdin=terminal, stdout=terminal, stderr=terminal)
        os.close(terminal)
        self.screen = ""
        self._seen = 0

    def _read(self) -> bool:
        """Returns whether the terminal is still open."""
        if not select.select([self._keyboard], [], [], TIMEOUT_SECS)[0]:
            raise Failure("the command waits for an answer that nobody has, or hangs")
        try:
            shown = os.read(self._keyboard, 65536).decode(errors="replace")
        except OSError:
            return False
        shown = re.sub(r"\r|\x1b\[[0-9;?]*[A-Za-z]", "", shown)
        print(shown, end="", flush=True)
        self.screen += shown
        return True

    def expect(self, pattern: str) -> re.Match[str]:
        while not (found := re.compile(pattern).search(self.screen, self._seen)):
            if not self._read():
                raise Failure(f"the command has ended without showing {pattern!r}")
        self._seen = found.end()
        return found

    def press(self, keys: str) -> None:
        # A prompt for a password discards what was typed before it has turned the echo off.
        time.sleep(0.3)
        os.write(self._keyboard, keys.encode())

    def interrupt(self) -> None:
        os.write(self._keyboard, b"\x03")
        if self.end() == 0:
            raise Failure("an interrupted command has succeeded")

    def answer(self, question: str, line: str) -> None:
        self.expect(question)
        self.press(line + "\n")

    def end(self) -> int:
        while self._read():
            pass
        os.close(self._keyboard)
        return self._process.wait()

    def succeed(self) -> str:
        if status := self.end():
            raise Failure(f"the command has exited with {status}")
        return self.screen
