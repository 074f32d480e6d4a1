"""A virtualization host in one directory: a private libvirt with the guest `web`, and a Nuthatch server and client.

The daemon runs as `nobody`. The guest has software emulation and no network, and lives in its initrd. It starts its
agent only if the ext4 file system on vda mounts. vdb has no file system.
"""

import base64
import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

MODULES = "virtio_ring virtio virtio_pci_legacy_dev virtio_pci_modern_dev virtio_pci virtio_blk virtio_console"
INIT = f"""#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t devtmpfs none /dev; mount -t proc none /proc; mount -t sysfs none /sys
for module in {MODULES}; do insmod /$module.ko; done
mount -t ext4 /dev/vda /data || poweroff -f
until [ -e /dev/vport*1 ]; do sleep 0.1; done
qemu-ga -p /dev/vport*1 -t / -f /agent.pid &
while :; do wait; sleep 1; done
"""
DEFINITION = """<domain type='qemu'>
  <name>web</name><memory unit='MiB'>192</memory><features><acpi/></features>
  <os><type arch='x86_64' machine='pc'>hvm</type><kernel>{0}/kernel</kernel><initrd>{0}/initrd</initrd>
    <cmdline>console=ttyS0 quiet mitigations=off</cmdline></os>
  <devices>
    <disk type='file'><driver type='qcow2' discard='unmap'/><source file='{0}/images/vda.qcow2'/><target dev='vda'/></disk>
    <disk type='file'><driver type='qcow2'/><source file='{0}/images/vdb.qcow2'/><target dev='vdb'/></disk>
    <channel type='unix'><source mode='bind' path='{0}/run/agent'/><target type='virtio' name='org.qemu.guest_agent.0'/></channel>
    <controller type='usb' model='none'/><memballoon model='none'/>
  </devices>
</domain>"""
AS_NOBODY = ["setpriv", "--reuid", "nobody", "--regid", "nogroup", "--clear-groups"]


def run(*command: str | Path, code: int | None = 0, **options: Any) -> "subprocess.CompletedProcess[str]":
    """Runs a program, which must exit with `code` unless that is None."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, stdin=subprocess.DEVNULL, **options)
    assert code in (None, done.returncode), f"{command} exited with {done.returncode}:\n{done.stdout}{done.stderr}"
    return done


def wait_until(condition: Callable[[], object], what: str, seconds: float = 120) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.2)


def free_port() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return str(listener.getsockname()[1])


class Host:
    def __init__(self, directory: Path, program: Path) -> None:
        self.dir = directory
        self.images = directory / "images"
        self.processes: list[subprocess.Popen[bytes]] = []
        for name in ["bin", "run", "images", "config/libvirt", "storage", "source"]:
            (directory / name).mkdir(parents=True)
        (directory / "bin/nuthatch").symlink_to(program.resolve())
        os.environ.update(
            PATH=f"{directory}/bin:{os.environ['PATH']}:/usr/sbin",
            LIBVIRT_DEFAULT_URI=f"qemu+unix:///session?socket={directory}/run/libvirt/libvirt-sock",
            LIBGUESTFS_BACKEND_SETTINGS="force_tcg",
            NUTHATCH_HOME=f"{directory}/home",
            NUTHATCH_DATA_DIR=f"{directory}/client",
        )

    def spawn(self, *command: str | Path) -> None:
        with (self.dir / "log").open("ab") as log:
            self.processes.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log))

    def build_guest(self, second_disk_mib: int) -> None:
        tree = self.dir / "tree"
        kernel = max(Path("/boot").glob("vmlinuz-*-cloud-amd64"))
        shutil.copy(kernel, self.dir / "kernel")
        for name in ["bin", "dev", "proc", "sys", "data"]:
            (tree / name).mkdir(parents=True)
        for module in MODULES.split():
            shutil.copy(next(Path("/lib/modules", kernel.name.removeprefix("vmlinuz-")).rglob(f"{module}.ko")), tree)
        run("sh", "-ec", "apt-get download qemu-guest-agent; dpkg-deb -x qemu-guest-agent*.deb agent", cwd=self.dir)
        for program in [Path("/bin/busybox"), self.dir / "agent/usr/sbin/qemu-ga"]:
            shutil.copy(program, tree / "bin")
        for library in re.findall(r"/\S+", run("ldd", tree / "bin/qemu-ga").stdout):
            run("install", "-D", library, f"{tree}{library}")
        (tree / "init").write_text(INIT)
        (tree / "init").chmod(0o755)
        run("sh", "-c", "find . | busybox cpio -o -H newc >../initrd", cwd=tree)

        (self.dir / "files/etc").mkdir(parents=True)
        (self.dir / "files/etc/hosts").write_text("127.0.0.1 web\n")
        run("mke2fs", "-q", "-t", "ext4", "-d", self.dir / "files", self.dir / "vda.raw", "64M")
        run("sh", "-c", f"openssl enc -aes-128-ctr -k 1 </dev/zero | head -c {second_disk_mib}M >vdb.raw", cwd=self.dir)
        for disk in ["vda", "vdb"]:
            run("qemu-img", "convert", "-O", "qcow2", self.dir / f"{disk}.raw", self.images / f"{disk}.qcow2")
            (self.dir / f"{disk}.raw").unlink()
        (self.dir / "web.xml").write_text(DEFINITION.format(self.dir))

    def start_libvirt(self) -> None:
        (self.dir / "config/libvirt/qemu.conf").write_text('security_driver = "none"\nstdio_handler = "file"\nmax_core = 0\n')
        run("chown", "-Rh", "nobody:nogroup", self.dir)
        directories = [f"HOME={self.dir}", f"XDG_RUNTIME_DIR={self.dir}/run", f"XDG_CONFIG_HOME={self.dir}/config"]
        self.spawn(*AS_NOBODY, "env", "-i", "PATH=/usr/sbin:/usr/bin", *directories, "libvirtd")
        wait_until(lambda: run("virsh", "version", code=None).returncode == 0, "libvirt starts")
        self.virsh("define", self.dir / "web.xml")

    def start_nuthatch(self) -> None:
        (self.dir / "passphrase").write_text("correct horse battery staple\n")
        addresses = ["--address", "127.0.0.1", "--port", free_port(), "--storage-port", free_port()]
        places = ["--dir", f"{self.dir}/storage", "--source", f"{self.dir}/source", "--passphrase-file", f"{self.dir}/passphrase"]
        done = run("nuthatch", "setup", *addresses, *places, "--no-service", "--no-run", "--json")
        (self.dir / "token").write_text(json.loads(done.stdout)["token"])
        self.spawn("nuthatch", "node", "run", "--config", self.dir / "home/server.toml")
        wait_until(lambda: run("nuthatch", "client", "list", code=None).returncode == 0, "the server starts")
        run("nuthatch", "enroll", "--token-file", self.dir / "token", "--name", "kvm", "--no-start")

    def virsh(self, *arguments: str | Path) -> str:
        return run("virsh", "--quiet", *arguments).stdout.strip()

    def qmp(self, command: str, **arguments: object) -> Any:
        request = json.dumps({"execute": command, "arguments": arguments})
        return json.loads(self.virsh("qemu-monitor-command", "web", request))["return"]

    def agent(self, command: str, **arguments: object) -> Any:
        request = json.dumps({"execute": command, "arguments": arguments})
        return json.loads(self.virsh("qemu-agent-command", "web", request))["return"]

    def start_guest(self) -> None:
        if self.virsh("domstate", "web") == "shut off":
            self.virsh("start", "web")
        ping = ["virsh", "qemu-agent-command", "web", "--timeout", "2", '{"execute": "guest-ping"}']
        wait_until(lambda: run(*ping, code=None).returncode == 0, "the agent answers")

    def in_guest(self, script: str) -> str:
        pid = self.agent("guest-exec", path="/bin/sh", arg=["-ec", script], **{"capture-output": True})["pid"]
        while not (status := self.agent("guest-exec-status", pid=pid))["exited"]:
            time.sleep(0.2)
        assert status["exitcode"] == 0, f"{script}: {base64.b64decode(status.get('err-data', ''))!r}"
        return base64.b64decode(status.get("out-data", "")).decode()

    def stop(self) -> None:
        for name in run("virsh", "list", "--name", code=None).stdout.split():
            run("virsh", "destroy", name, code=None)
        for process in reversed(self.processes):
            process.send_signal(signal.SIGTERM)
            process.wait()


@contextlib.contextmanager
def running_host(program: Path, second_disk_mib: int) -> Iterator[Host]:
    # The path must be short, because it holds sockets.
    with tempfile.TemporaryDirectory(prefix="kvm-", dir="/var/tmp") as directory:
        host = Host(Path(directory), program)
        try:
            host.build_guest(second_disk_mib)
            host.start_libvirt()
            host.start_nuthatch()
            host.start_guest()
            yield host
        finally:
            host.stop()
