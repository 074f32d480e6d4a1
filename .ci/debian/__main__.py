"""Follows the manual on Debian 13 under QEMU's software emulation, with UEFI, systemd, AppArmor and Docker's engine.

    python3 .ci/debian PROGRAM [nas] [containers] [usb] [server] [system]

Without parts, all of them run. Each starts from the same saved machine, so it can be repeated alone. The machine's
network is the loopback device of a new namespace. Needs root, and the packages that `.ci/extended debian` installs.
Remove target/debian to rebuild the machine. After a failure, target/debian/run has the output of its console.
"""

import os
import subprocess
import sys
from pathlib import Path

import containers
import nas
import server
import system
import usb
from guest import HOST_ADDRESS, Guest, prepare, step
from manual import Failure

PARTS = {"nas": nas, "containers": containers, "usb": usb, "server": server, "system": system}


def has_passed(name: str) -> bool:
    step(f"the part {name}")
    guest = Guest()
    try:
        for run_step in PARTS[name].STEPS:
            run_step(guest)
    except (Failure, subprocess.SubprocessError) as failure:
        guest.show_logs()
        step(f"The part {name} has failed. {failure}")
        return False
    finally:
        guest.stop()
    step(f"The part {name} has passed.")
    return True


def run_parts(names: list[str]) -> None:
    for arguments in ["link set lo up", f"address add {HOST_ADDRESS}/32 dev lo"]:
        subprocess.run(["ip", *arguments.split()], check=True)
    failed = [name for name in names if not has_passed(name)]
    if failed:
        sys.exit(f"These parts have failed: {' '.join(failed)}")


if __name__ == "__main__":
    chosen = sys.argv[2:] or list(PARTS)
    if len(sys.argv) < 2 or not set(chosen) <= PARTS.keys():
        sys.exit(__doc__)
    if sys.argv[1] == "--in-namespace":
        run_parts(chosen)
    else:
        os.umask(0o022)
        prepare(Path(sys.argv[1]).resolve())
        os.execvp("unshare", ["unshare", "--net", sys.executable, "-B", sys.argv[0], "--in-namespace", *chosen])
