"""Machines that consist of a network, a mount and a host name namespace, on one bridge without a way out."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parent.parent
SERVERS = {"one": "192.0.2.1", "two": "192.0.2.2", "three": "192.0.2.3"}
CLIENTS = {"laptop": "192.0.2.101", "desk": "192.0.2.102"}
# The directories that each machine has for itself.
PRIVATE = ["etc", "mnt", "root", "run", "srv", "var/lib", "var/log"]
# What programs need from this system's /etc.
SYSTEM_FILES = ["alternatives", "group", "ld.so.cache", "login.defs", "passwd", "protocols"]
COMMAND_TIMEOUT_SECS = 120


class Failure(Exception):
    """Something did not go as the manual says."""


def run(line: str) -> None:
    """Runs a command of the drill itself, outside the machines."""
    subprocess.run(line.split(), check=True)


def enter_namespaces() -> Path:
    """Starts this program again in private namespaces. There, it returns the drill's directory."""
    if "NUTHATCH_DRILL_DIR" not in os.environ:
        os.environ["NUTHATCH_DRILL_DIR"] = tempfile.mkdtemp(prefix="drill-", dir="/tmp")
        # The shell reaps orphans. When it exits, the kernel ends every process in its PID namespace.
        private = ["unshare", "--mount", "--net", "--pid", "--mount-proc", "--kill-child"]
        os.execvp("unshare", [*private, "bash", "-c", '"$@"; exit', "drill", sys.executable, "-B", *sys.argv])
    return Path(os.environ["NUTHATCH_DRILL_DIR"])


def prepare(directory: Path, programs: dict[str, Path]) -> None:
    """Creates the bridge, and the /usr/local/bin of all machines, which has the programs under these names."""
    directory.chmod(0o755)
    (directory / "bin").mkdir()
    for name, program in (programs | {"ssh": HERE / "ssh", "systemctl": HERE / "systemctl"}).items():
        shutil.copy(program, directory / "bin" / name)
    run("ip link add lan up type bridge")
    # The bridge drops the packets, because a sender would notice a filter on its own machine.
    run("nft add table bridge drill")
    run("nft add set bridge drill cut { type ipv4_addr . ipv4_addr ; }")
    run("nft add chain bridge drill filter { type filter hook forward priority 0 ; }")
    run("nft add rule bridge drill filter ip saddr . ip daddr @cut drop")


class Machine:
    """A server or a client. An idle process holds its namespaces, and survives its power losses."""

    def __init__(self, directory: Path, name: str) -> None:
        self.name = name
        self.address = (SERVERS | CLIENTS)[name]
        self.root = directory / name
        self.environment = {
            "PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": "/root",
            "USER": "root",
            "NUTHATCH_DRILL_DIR": str(directory),
        }
        self._ssh = directory / "bin/ssh"
        self._install()

        mounts = [f"mount --bind {self.root / path} /{path}" for path in PRIVATE]
        steps = [f"hostname {name}", f"mount --bind {directory}/bin /usr/local/bin", *mounts, "echo", "exec sleep inf"]
        holder = ["unshare", "--mount", "--net", "--uts", "sh", "-ec", "; ".join(steps)]
        self._holder = subprocess.Popen(holder, stdout=subprocess.PIPE, env=self.environment)
        if not (self._holder.stdout and self._holder.stdout.readline()):
            raise Failure(f"cannot create the namespaces of {name}")
        (self.root / "holder").write_text(str(self._holder.pid))

        run(f"ip link add {name} type veth peer name eth netns {self._holder.pid}")
        run(f"ip link set {name} master lan up")
        self.check(f"ip link set lo up; ip link set eth up; ip address add {self.address}/24 dev eth")

    def _install(self) -> None:
        for path in [*PRIVATE, "etc/nuthatch", "etc/sysctl.d", "etc/systemd/system"]:
            (self.root / path).mkdir(parents=True)
        etc = self.root / "etc"
        subprocess.run(["cp", "-a", *(f"/etc/{name}" for name in SYSTEM_FILES), etc], check=True)
        (etc / "nsswitch.conf").write_text("hosts: files\n")
        (etc / "host.conf").write_text("multi on\n")
        self.resolve_first("one")
        if self.name in SERVERS:
            (self.root / "run/systemd/system").mkdir(parents=True)
            shutil.copytree(REPOSITORY / "deploy/systemd", etc / "systemd/system", dirs_exist_ok=True)
            shutil.copy(REPOSITORY / "deploy/examples/orchestrator.toml", etc / "nuthatch")

    def resolve_first(self, server: str) -> None:
        """Makes this server the first address of the storage's name."""
        ordered = sorted(SERVERS, key=lambda name: name != server)
        hosts = self.root / "etc/hosts.new"
        hosts.write_text("".join(f"{SERVERS[name]} storage.example.org\n" for name in ordered))
        hosts.rename(self.root / "etc/hosts")

    def attempt(self, script: str) -> subprocess.CompletedProcess[str]:
        """Runs a script as root. It stops at the first command that fails."""
        try:
            return subprocess.run(
                [self._ssh, self.name, script],
                env=self.environment,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=COMMAND_TIMEOUT_SECS,
                check=False,
            )
        except subprocess.TimeoutExpired as error:
            raise Failure(f"{self.name}$ {script}\ndid not end: {error.stderr!r}") from error

    def check(self, script: str) -> str:
        """Runs a script that must succeed, and returns its output."""
        done = self.attempt(script)
        if done.returncode != 0:
            raise Failure(f"{self.name}$ {script}\nexited with {done.returncode}:\n{done.stdout}{done.stderr}")
        return done.stdout

    def lose_power(self) -> None:
        """Takes the link down first, so that no peer sees a connection close."""
        run(f"ip link set {self.name} down")
        network = os.readlink(f"/proc/{self._holder.pid}/ns/net")
        # This /proc lists only the processes of the drill, which has its own PID namespace.
        for process in Path("/proc").glob("[0-9]*"):
            try:
                if int(process.name) != self._holder.pid and os.readlink(process / "ns/net") == network:
                    os.kill(int(process.name), signal.SIGKILL)
            except (FileNotFoundError, ProcessLookupError):
                continue

    def boot(self) -> None:
        run(f"ip link set {self.name} up")
        self.check("systemctl boot")

    def cut_off(self) -> None:
        """Drops all traffic with the other servers. Clients still reach this one, and get its errors."""
        for name, address in SERVERS.items():
            if name != self.name:
                run(f"nft add element bridge drill cut {{ {self.address} . {address}, {address} . {self.address} }}")

    def reconnect(self) -> None:
        run("nft flush set bridge drill cut")

    def kill_orchestrator(self) -> None:
        self.check("kill -KILL $(cat /run/nuthatch-orchestrator.pid)")


def log(text: str) -> None:
    print(f"{time.strftime('%H:%M:%S', time.gmtime())} {text}", flush=True)
