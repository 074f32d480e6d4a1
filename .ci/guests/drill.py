"""Takes a real guest through 30 backups between random events, and runs the manual's page on virtual machines.

Usage: drill.py PROGRAM [SEED]
"""

import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from host import Host, run, running_host, wait_until

PAGE = Path(__file__).parents[2] / "docs/backup/guests.md"
BACKUPS = 30
DISKS = ["vda", "vdb"]
# Stands in for virsh. It reads each disk in full as soon as a job has begun, which gives the truth about that moment.
RECORDING_VIRSH = """#!/bin/sh
/usr/bin/virsh "$@" || exit
[ "$2" = backup-begin ] && [ -e {0}/record ] || exit 0
for disk in vda vdb; do
    qemu-img convert "nbd+unix:///$disk?socket=$(ls {0}/config/libvirt/qemu/lib/*web/nuthatch.nbd)" {0}/truth-$disk.raw
done
"""
WRITER = """(while :; do
    dd if=/dev/urandom of=/data/file$((RANDOM % 8)) bs=64k count=$((RANDOM % 9)) conv=fsync
    dd if=/dev/urandom of=/dev/vdb bs=4k count=1 seek=$((RANDOM % 8192)) conv=fsync
    [ ! -e /stop ] || break; sleep 0.1
done) >/dev/null 2>&1 </dev/null &"""


class Drill:
    def __init__(self, host: Host, seed: int) -> None:
        self.host = host
        self.random = random.Random(seed)
        self.size_mib = 64
        wrapper = host.dir / "bin/virsh"
        wrapper.write_text(RECORDING_VIRSH.format(host.dir))
        wrapper.chmod(0o755)

    def start_writing(self) -> None:
        self.host.start_guest()
        self.host.in_guest("touch /stop; sleep 0.5; rm /stop\n" + WRITER)

    def back_up(self, source: str, code: int = 0) -> dict[str, object]:
        """Backs up, and compares the snapshot with a full read of its moment."""
        host = self.host
        for disk in DISKS:
            (host.dir / f"truth-{disk}.raw").unlink(missing_ok=True)
            if host.virsh("domstate", "web") == "shut off":
                run("qemu-img", "convert", host.images / f"{disk}.qcow2", host.dir / f"truth-{disk}.raw")
        (host.dir / "record").touch()
        report: dict[str, object] = json.loads(run("nuthatch", "backup", source, "--json", code=code).stdout)
        (host.dir / "record").unlink()

        shutil.rmtree(host.dir / "out", ignore_errors=True)
        run("nuthatch", "restore", f"{report['snapshot']}:{source}", host.dir / "out", "--exclude", "kernel")
        for disk in DISKS:
            [restored] = (host.dir / "out").glob(f"{disk}.*")
            run("qemu-img", "compare", "-F", "raw", restored, host.dir / f"truth-{disk}.raw")
        self.assert_unharmed()
        return report

    def assert_unharmed(self) -> None:
        host = self.host
        assert not list(host.images.glob("*.nuthatch-scratch"))
        if host.virsh("domstate", "web") != "shut off":
            assert "Backup" not in host.virsh("domjobinfo", "web")
            assert host.virsh("domstate", "web") == "running"
            assert host.agent("guest-fsfreeze-status") == "thawed"
        for disk in DISKS:
            assert "bitmaps" not in run("qemu-img", "info", "-U", host.images / f"{disk}.qcow2").stdout

    def grow(self) -> None:
        self.size_mib += 3
        self.host.virsh("blockresize", "web", "vdb", f"{self.size_mib}M")

    def shrink_and_grow(self) -> None:
        for size_mib in [self.size_mib - 16, self.size_mib]:
            self.host.virsh("blockresize", "web", "vdb", f"{size_mib}M")

    def reset(self) -> None:
        self.host.virsh("reset", "web")
        self.start_writing()

    def shut_down(self) -> None:
        self.host.in_guest("(sleep 1; sync; poweroff -f) >/dev/null 2>&1 </dev/null &")
        wait_until(lambda: self.host.virsh("domstate", "web") == "shut off", "the guest shuts down")

    def kill_qemu(self) -> None:
        os.kill(int((self.host.dir / "run/libvirt/qemu/run/web.pid").read_text()), signal.SIGKILL)
        wait_until(lambda: self.host.virsh("domstate", "web") == "shut off", "libvirt notices the kill")

    def edit_offline(self) -> None:
        self.shut_down()
        run("qemu-io", "-c", f"write -P {self.random.randrange(256)} 40M 4k", self.host.images / "vdb.qcow2")
        self.start_writing()

    def put_back_older_copy(self) -> None:
        self.shut_down()
        run("cp", self.host.dir / "older.qcow2", self.host.images / "vda.qcow2")
        self.start_writing()

    def trim(self) -> None:
        self.host.in_guest("rm -f /data/file*; sync; fstrim /data")

    def revert_to_internal_snapshot(self) -> None:
        self.host.virsh("snapshot-create-as", "web", "internal")
        self.back_up("vm:web")
        self.host.virsh("snapshot-revert", "web", "internal")
        self.host.virsh("snapshot-delete", "web", "internal")

    def commit_external_snapshot(self) -> None:
        self.host.virsh("snapshot-create-as", "web", "external", "--disk-only", "--no-metadata")
        if self.random.random() < 0.5:
            self.back_up("vm:web")
        for disk in DISKS:
            self.host.virsh("blockcommit", "web", disk, "--active", "--pivot", "--wait")
            (self.host.images / f"{disk}.external").unlink()

    def kill_backup(self) -> None:
        """Kills a backup while the guest is frozen, or during its job."""
        marker = self.random.choice(["nuthatch.frozen", "nuthatch.nbd"])
        [directory] = (self.host.dir / "config/libvirt/qemu/lib").glob("*web")
        with subprocess.Popen(["nuthatch", "backup", "vm:web", "--quiet"], stderr=subprocess.DEVNULL) as backup:
            while backup.poll() is None and not (directory / marker).exists():
                time.sleep(0.002)
            backup.kill()
            assert backup.wait() == -signal.SIGKILL
        wait_until(lambda: run("flock", "-n", directory, "true", code=None).returncode == 0, "the watcher ends")
        self.assert_unharmed()

    def run_events(self) -> None:
        host = self.host
        self.shut_down()
        shutil.copy(host.images / "vda.qcow2", host.dir / "older.qcow2")
        events: list[Callable[[], None]] = [self.grow, self.shrink_and_grow, self.reset, self.shut_down, self.kill_qemu]
        events += [self.edit_offline, self.put_back_older_copy, self.trim, self.revert_to_internal_snapshot]
        events += [self.commit_external_snapshot, *[self.kill_backup] * 4]
        events += self.random.choices([self.grow, self.shrink_and_grow, self.trim, *[self.assert_unharmed] * 3], k=BACKUPS - len(events))
        self.random.shuffle(events)
        for event in events:
            if host.virsh("domstate", "web") == "shut off":
                self.start_writing()
            event()
            source = self.random.choice(["vm:web", "vm:web", str(host.images)])
            print(f"{event.__name__}, then {source}: read {self.back_up(source)['bytes_read']} bytes", flush=True)

    def falsify_map(self) -> None:
        """After a full reading, the audits take the groups of 8 MiB in order. The second one meets the hidden write."""
        host = self.host
        run("virsh", "destroy", "web", code=None)
        host.start_guest()
        good = self.back_up("vm:web")["snapshot"]
        host.in_guest("dd if=/dev/urandom of=/dev/vdb bs=4k count=1 seek=2100 conv=fsync")
        node = host.qmp("query-block")[1]["inserted"]
        for bitmap in node["dirty-bitmaps"]:
            host.qmp("block-dirty-bitmap-clear", node=node["node-name"], name=bitmap["name"])
        doubtful = json.loads(run("nuthatch", "backup", "vm:web", "--json").stdout)["snapshot"]
        repaired = self.back_up("vm:web", code=3)
        assert "an audit found changes" in str(repaired["problem_list"])
        self.back_up("vm:web")
        for snapshot, code in [(good, 0), (doubtful, 3), (repaired["snapshot"], 0)]:
            done = run("nuthatch", "restore", f"{snapshot}:vm:web/vdb.raw", host.dir / str(snapshot), "--json", code=code)
            assert ("doubtful_disk" in done.stdout) == (code == 3)
        print("the audit has found the falsified map, and has marked the snapshot that relied on it")

    def fill_scratch_disk(self) -> None:
        """Stops a backup during its job, and has the guest overwrite more than fits beside its images."""
        host = self.host
        host.virsh("destroy", "web")
        host.images.rename(host.dir / "moved")
        host.images.mkdir()
        size_kib = int(run("du", "-sk", host.dir / "moved").stdout.split()[0]) + 24 * 1024
        run("mount", "-t", "tmpfs", "-o", f"size={size_kib}k", "none", host.images)
        try:
            run("cp", "-aT", host.dir / "moved", host.images)
            host.start_guest()
            with subprocess.Popen(["nuthatch", "backup", "vm:web"], stderr=subprocess.PIPE, text=True) as backup:
                while backup.poll() is None and not list(host.images.glob("*.nuthatch-scratch")):
                    time.sleep(0.002)
                backup.send_signal(signal.SIGSTOP)
                wait_until(lambda: "Backup" in host.virsh("domjobinfo", "web"), "the job begins")
                host.qmp("human-monitor-command", **{"command-line": 'qemu-io -d /machine/peripheral/virtio-disk1/virtio-backend "write 0 32M"'})
                wait_until(lambda: not list(host.images.glob("*.nuthatch-scratch")), "the watcher ends the job")
                backup.send_signal(signal.SIGCONT)
                assert "ended early" in backup.communicate()[1] and backup.returncode == 3
            self.assert_unharmed()
            self.back_up("vm:web")
            print("a full scratch disk has ended the backup, and the guest runs on")
        finally:
            run("virsh", "destroy", "web", code=None)
            run("umount", "--lazy", host.images)


def run_page(host: Host) -> None:
    """Runs the page's commands. Each line that it shows must be printed, apart from numbers, ids and units."""

    def outline(text: str) -> str:
        return " ".join(re.sub(r"\b[0-9a-f]{8}\b|[0-9][0-9.,:-]*( ?([kMG]?B(/s)?|m?s)\b)?", "N", text).split())

    pool = host.dir / "pool"
    pool.mkdir()
    for block in re.findall(r"```console\n(.*?)```", PAGE.read_text(), re.DOTALL):
        for step in re.split(r"^(?:kvm|admin)\$ ", block.replace("/var/lib/libvirt/images", str(pool)), flags=re.MULTILINE)[1:]:
            command, *shown = step.splitlines()
            print("$", command, flush=True)
            if " order " in command:
                host.spawn("nuthatch", "node", "run", "--config", host.dir / "client/client.toml")
            done = run("sh", "-c", command, cwd=host.dir / "source")
            for line in shown:
                assert outline(line) in outline(done.stdout + done.stderr), f"no {line!r} in:\n{done.stdout}{done.stderr}"
    assert (host.dir / "source/hosts").read_text() == "127.0.0.1 web\n"
    assert not list(Path("/var/tmp").glob("nuthatch-boot-*"))


def main() -> None:
    program = Path(sys.argv[1])
    seed = int(sys.argv[2]) if sys.argv[2:] else int(time.time())
    print("seed", seed)
    with running_host(program, second_disk_mib=64) as host:
        drill = Drill(host, seed)
        drill.run_events()
        drill.falsify_map()
        drill.fill_scratch_disk()
    with running_host(program, second_disk_mib=64) as host:
        run_page(host)


if __name__ == "__main__":
    main()
