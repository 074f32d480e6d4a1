"""A Debian machine under QEMU's software emulation. Commands reach it by SSH, and its hardware by QEMU's monitor."""

import json
import os
import shlex
import shutil
import socket
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

from manual import PASSPHRASE, ROOT, TIMEOUT_SECS, at_terminal, eventually, require

CACHE = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "debian"
WORK = CACHE / "run"
PROGRAM = WORK / "bin/nuthatch"
# QEMU's name for the loopback device of its host. The drill has a network namespace of its own, so all ports are free.
HOST_ADDRESS = "10.0.2.2"
SSH_PORT, MONITOR_PORT = 2222, 4444
DATABASES = f"format=raw,readonly=on,file={CACHE}/databases.img"
FIRMWARE = Path("/usr/share/OVMF")
SSH = shlex.split(f"""
    ssh -F none -p {SSH_PORT} -i ../key -S control -o ControlMaster=auto -o ControlPersist=yes -o ConnectTimeout=60
    -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=quiet -o BatchMode=yes root@127.0.0.1""")
QEMU = shlex.split(f"""
    qemu-system-x86_64 -machine q35,sata=off -accel tcg -cpu Westmere,+sha-ni -smp 1 -m 2G -vga none -display none
    -serial file:console -qmp tcp:127.0.0.1:{MONITOR_PORT},server,nowait -device qemu-xhci
    -netdev user,id=lan,ipv6=off,hostfwd=tcp:127.0.0.1:{SSH_PORT}-:22 -device virtio-net-pci,netdev=lan,romfile=
    -device virtio-rng-pci -drive if=pflash,format=raw,readonly=on,file={FIRMWARE}/OVMF_CODE_4M.fd""")
BEGAN = time.monotonic()


def step(text: str) -> None:
    print(f"\n-- {text} (at {time.monotonic() - BEGAN:.0f} s)", flush=True)


def on_host(*arguments: str | Path) -> str:
    return subprocess.run(arguments, check=True, cwd=WORK, stdout=subprocess.PIPE, text=True).stdout


def blank_disk(name: str, gibibytes: int) -> Path:
    path = WORK / f"{name}.img"
    with path.open("wb") as file:
        file.truncate(gibibytes << 30)
    return path


def blank_variables(path: Path) -> Path:
    """Creates the UEFI variables of a new machine, which have no boot entry."""
    on_host("qemu-img", "convert", "-O", "qcow2", FIRMWARE / "OVMF_VARS_4M.fd", path)
    return path


def direct_boot(root_device: str) -> list[str]:
    """The options with which the firmware starts the kernel without a boot loader."""
    options = f"root={root_device} rw console=ttyS0 quiet mitigations=off cryptomgr.notests lsm=apparmor init_on_alloc=0 nokaslr"
    options += f" systemd.default_device_timeout_sec={TIMEOUT_SECS} systemd.default_timeout_start_sec={TIMEOUT_SECS}"
    return ["-kernel", f"{CACHE}/root/vmlinuz", "-initrd", f"{CACHE}/root/initrd.img", "-append", options]


class Guest:
    """The one machine that runs at a time."""

    def __init__(self) -> None:
        self.process: subprocess.Popen[bytes] | None = None
        self.answers: dict[str, str] = {}

    def start(self, variables: Path, disks: list[str], options: list[str]) -> None:
        arguments = [*QEMU, "-drive", f"if=pflash,file={variables}"]
        for disk in disks:
            arguments += ["-drive", f"if=virtio,cache=unsafe,{disk}"]
        self.process = subprocess.Popen(arguments + options, cwd=WORK, stdin=subprocess.DEVNULL)
        self.await_boot()

    def resume(self) -> None:
        """Starts the machine as it was after its first boot. Whatever an earlier part has done to it is gone."""
        disk = CACHE / "installed.qcow2"
        if not disk.exists():
            self.install(disk)
        self.start(CACHE / "variables.qcow2", [f"file={disk}", DATABASES], ["-loadvm", "booted"])
        self.run(f"date --set @{time.time():.0f} >/dev/null")
        self.write("/root/passphrase", PASSPHRASE)

    def install(self, disk: Path) -> None:
        step("the boot loader and the containers' image, once")
        new = disk.with_suffix(".new")
        on_host("qemu-img", "create", "-q", "-f", "qcow2", "-F", "raw", "-b", CACHE / "disk.img", new)
        self.start(blank_variables(CACHE / "variables.qcow2"), [f"file={new}"], direct_boot("/dev/vda2"))
        self.run("""
            mkfs.vfat -n ESP /dev/vda1; mkdir -p /boot/efi
            echo "UUID=$(blkid -o value -s UUID /dev/vda2) / ext4 defaults 0 0" >/etc/fstab
            echo "UUID=$(blkid -o value -s UUID /dev/vda1) /boot/efi vfat umask=0077 0 0" >>/etc/fstab
            systemctl daemon-reload; mount /boot/efi
            grub-install; update-grub
            systemctl start docker""")
        self.feed(CACHE / "app.tar", "docker import - app")
        self.shut_down()
        self.start(CACHE / "variables.qcow2", [f"file={new}", DATABASES], [])
        self.disconnect()
        refusal = self.monitor("human-monitor-command", {"command-line": "savevm booted"})
        require(not refusal, f"The machine cannot be saved: {refusal}")
        self.stop()
        new.rename(disk)

    def await_boot(self, earlier_boot: str = "") -> None:
        def is_up() -> bool:
            require(self.process is None or self.process.poll() is None, "QEMU has ended.")
            status, boot = self.attempt("cat /proc/sys/kernel/random/boot_id")
            return status == 0 and boot != earlier_boot

        eventually("the boot", is_up, pause_secs=2)
        self.attempt("systemctl is-system-running --wait")

    def reboot(self) -> None:
        boot = self.attempt("cat /proc/sys/kernel/random/boot_id")[1]
        self.attempt("systemctl reboot")
        self.await_boot(boot)

    def reset(self) -> None:
        """Restarts the machine without a shutdown, as a loss of power does."""
        self.monitor("system_reset", {})
        self.disconnect()
        self.await_boot()

    def shut_down(self) -> None:
        self.attempt("systemctl poweroff")
        if self.process:
            self.process.wait(TIMEOUT_SECS)
        self.stop()

    def stop(self) -> None:
        self.disconnect()
        if self.process:
            self.process.terminate()
            self.process.wait()
        self.process = None

    def disconnect(self) -> None:
        subprocess.run([*SSH, "-O", "exit"], check=False, cwd=WORK, capture_output=True)

    def monitor(self, name: str, arguments: Mapping[str, object]) -> object:
        with socket.create_connection(("127.0.0.1", MONITOR_PORT)) as connection:
            replies = (reply for reply in map(json.loads, connection.makefile()) if {"return", "error"} & reply.keys())
            for request in [{"execute": "qmp_capabilities"}, {"execute": name, "arguments": arguments}]:
                connection.sendall(json.dumps(request).encode())
                reply = next(replies)
                require("return" in reply, f"QEMU refuses {name}: {reply}")
        return reply["return"]

    def plug_in(self, name: str) -> None:
        """Connects the USB disk that has this label."""
        drive = f"if=none,id={name},format=raw,cache=unsafe,file={name}.img"
        self.monitor("human-monitor-command", {"command-line": f"drive_add 0 {drive}"})
        self.monitor("device_add", {"driver": "usb-storage", "id": name, "drive": name})
        eventually(f"the disk {name}", lambda: self.succeeds(f"test -e /dev/disk/by-label/{name}"), pause_secs=2)

    def pull_out(self, name: str) -> None:
        self.monitor("device_del", {"id": name})
        eventually(f"the loss of {name}", lambda: self.succeeds(f"test ! -e /dev/disk/by-label/{name}"), pause_secs=2)

    def attempt(self, script: str) -> tuple[int, str]:
        """Runs commands until one fails. Returns the exit code and all output."""
        done = subprocess.run(
            [*SSH, f"set -eo pipefail; exec 2>&1; {script}"],
            check=False,
            cwd=WORK,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            errors="replace",
            timeout=TIMEOUT_SECS,
        )
        return done.returncode, done.stdout

    def succeeds(self, script: str) -> bool:
        return self.attempt(script)[0] == 0

    def run(self, script: str, says: str = "", status: int = 0) -> str:
        print(f"# {script.strip()}", flush=True)
        actual, said = self.attempt(script)
        print(said, end="", flush=True)
        require(actual == status, f"The exit code is {actual}, and not {status}.")
        require(says in said, f"The output lacks {says!r}.")
        return said

    def type(self, line: str, directory: str = "/root") -> str:
        """Runs a command at a terminal."""
        print(f"# {line}", flush=True)
        script = f"cd {directory}; export NO_COLOR=1 COMPOSE_PROGRESS=plain TERM=xterm; {line}"
        return at_terminal([*SSH, "-t", script], WORK, self.answers)

    def feed(self, source: Path, script: str) -> None:
        """Runs commands with a file as their input. SSH's encryption would take longer than the commands."""
        with socket.create_server(("127.0.0.1", 0)) as listener, source.open("rb") as file:
            listener.settimeout(TIMEOUT_SECS)
            redirection = f"exec </dev/tcp/{HOST_ADDRESS}/{listener.getsockname()[1]}"
            reader = subprocess.Popen([*SSH, f"{redirection}; {script}"], cwd=WORK, stdin=subprocess.DEVNULL)
            with listener.accept()[0] as connection:
                connection.sendfile(file)
        require(reader.wait(TIMEOUT_SECS) == 0, f"{script} has failed.")

    def write(self, path: str, text: str, mode: str = "600") -> None:
        script = f"install -D -m {mode} /dev/stdin {shlex.quote(path)}"
        subprocess.run([*SSH, script], check=True, cwd=WORK, input=text, text=True)

    def install_package(self) -> None:
        self.feed(WORK / "nuthatch.deb", "cat >/tmp/nuthatch.deb && dpkg --install /tmp/nuthatch.deb >/dev/null")

    def show_logs(self) -> None:
        print(self.attempt("systemctl --failed --no-pager; journalctl --no-pager --lines 80")[1])


def prepare(program: Path) -> None:
    """Builds whatever the cache lacks, and packages the program."""
    shutil.rmtree(WORK, ignore_errors=True)
    PROGRAM.parent.mkdir(parents=True)
    if not (CACHE / "disk.img").exists():
        on_host(ROOT / ".ci/debian/image", CACHE)
    if not (CACHE / "databases.img").exists():
        on_host(ROOT / ".ci/debian/databases", CACHE)
    on_host("strip", "-o", PROGRAM, program)
    package = on_host("env", "COMPRESSION=none", ROOT / "deploy/package", PROGRAM, WORK)
    Path(package.strip()).rename(WORK / "nuthatch.deb")
