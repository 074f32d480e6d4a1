"""Times the backups and the restore of a running guest, and of a stopped copy of its disk by each peer on the PATH.

Usage: benchmark.py PROGRAM [MIB]    The program must be an optimized build. The disk has 8,192 MiB of data by default.
"""

import json
import os
import random
import shutil
import sys
from pathlib import Path

from host import Host, run, running_host

WRITES = 200
VYKAR_CONFIG = "repositories:\n  - url: {0}/repository\nsources:\n  - {0}/copy\ncache_dir: {0}/cache\n"
# The commands that create a repository, back up `copy`, and restore it to `restored`.
PEERS = {
    "restic": ["restic init", "restic backup copy", "restic restore latest --target restored"],
    "vykar": ["vykar init", "vykar backup", "vykar restore latest restored"],
    "bupstash": [
        "bupstash init && bupstash new-key -o key",
        "bupstash put copy >id",
        "mkdir restored && bupstash restore --into restored id=$(cat id)",
    ],
}


def timed(command: str, directory: Path) -> tuple[float, float, int, str]:
    """Returns a command's seconds, its processor seconds, its peak memory in MiB and its output."""
    os.sync()
    done = run("/usr/bin/time", "-f", "%e %U %S %M", "sh", "-c", command, cwd=directory)
    seconds, user, system, kib = map(float, done.stderr.splitlines()[-1].split())
    return seconds, user + system, int(kib) >> 10, done.stdout


def scatter_writes(host: Host, size_mib: int) -> list[int]:
    """Has the guest write single pages, and returns their offsets."""
    pages = random.Random(1).sample(range(size_mib << 8), WRITES)
    host.in_guest(f"for page in {' '.join(map(str, pages))}; do dd if=/dev/urandom of=/dev/vdb bs=4k count=1 seek=$page; done; sync")
    return [page << 12 for page in pages]


def time_nuthatch(host: Host, size_mib: int) -> tuple[list[float], list[int]]:
    first = timed("nuthatch backup vm:web", host.dir)
    offsets = scatter_writes(host, size_mib)
    changed_bytes = host.qmp("query-block")[1]["inserted"]["dirty-bitmaps"][0]["count"]
    second = timed("nuthatch backup vm:web --json", host.dir)
    report = json.loads(second[3])
    host.virsh("destroy", "web")
    restore = timed("nuthatch restore latest:vm:web/vdb.raw restored", host.dir)
    run("qemu-img", "compare", host.images / "vdb.qcow2", host.dir / "restored/vdb.raw")
    shutil.rmtree(host.dir / "restored")

    print(f"read after {WRITES} writes: {report['bytes_read'] / (size_mib << 20):.2%} of the data")
    print(f"stored: {report['bytes_stored'] / changed_bytes:.2f} times the {changed_bytes} changed bytes")
    for name, (seconds, processor, mib, _) in [("first", first), ("second", second), ("restore", restore)]:
        print(f"nuthatch, {name}: {seconds:.1f} s, {processor:.2f} s of processor time, {mib} MiB", flush=True)
    return [first[0], second[0], restore[0]], offsets


def time_peer(host: Host, name: str, offsets: list[int]) -> list[float]:
    directory = host.dir / name
    (directory / "copy").mkdir(parents=True)
    image = directory / "copy/vdb.qcow2"
    (host.images / "vdb.qcow2").rename(image)
    (directory / "vykar.yaml").write_text(VYKAR_CONFIG.format(directory))
    repository = f"{directory}/repository"
    os.environ.update(RESTIC_REPOSITORY=repository, RESTIC_PASSWORD="benchmark", VYKAR_PASSPHRASE="benchmark")
    os.environ.update(BUPSTASH_REPOSITORY=repository, BUPSTASH_KEY=f"{directory}/key", XDG_CACHE_HOME=f"{directory}/cache")
    create, back_up, restore = PEERS[name]
    timed(create, directory)
    runs = [timed(back_up, directory)]
    pattern = random.randrange(256)
    run("qemu-io", *(f"--cmd=write -q -P {pattern} {offset} 4k" for offset in offsets), image)
    runs += [timed(back_up, directory), timed(restore, directory)]
    image.rename(host.images / "vdb.qcow2")
    shutil.rmtree(directory)
    print(f"{name}: " + ", ".join(f"{seconds:.1f} s ({mib} MiB)" for seconds, _, mib, _ in runs), flush=True)
    return [seconds for seconds, *_ in runs]


def main() -> None:
    size_mib = int(sys.argv[2]) if sys.argv[2:] else 8192
    with running_host(Path(sys.argv[1]), size_mib) as host:
        ours, offsets = time_nuthatch(host, size_mib)
        peers = [time_peer(host, name, offsets) for name in PEERS if shutil.which(name)]
    for name, seconds, *theirs in zip(["first backup", "second backup", "restore"], ours, *peers, strict=True):
        if theirs:
            print(f"{name}: {seconds / min(theirs):.2f} of the best peer's time")


if __name__ == "__main__":
    main()
