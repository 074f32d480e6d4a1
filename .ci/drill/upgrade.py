"""Upgrades a working cluster of the previous release in the order of docs/fleet/upgrades.md, and checks what it keeps.

Usage, as root: python3 .ci/drill/upgrade.py PREVIOUS_NUTHATCH CURRENT_NUTHATCH
It needs iproute2 and nftables. Everything runs in private namespaces that reach no real network.
After a failure, the machines' files and logs stay in the directory that it names.
"""

import json
import os
import re
import shutil
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

from machines import (
    CLIENTS,
    REPOSITORY,
    SERVERS,
    Failure,
    Machine,
    enter_namespaces,
    log,
    prepare,
)
from observers import SOURCE, Loop, Status, wait_until

# Every machine has both programs under these names. Its `nuthatch` leads to one of them through INSTALLED.
PREVIOUS = "nuthatch-previous"
CURRENT = "nuthatch-current"
INSTALLED = "/srv/nuthatch"
PASSPHRASE = "--passphrase-file passphrase"
STORAGE_CONFIG = f"""
data_dir = "/var/lib/nuthatch-storage"
roles = ["storage"]
[storage]
listen = "0.0.0.0:9300"
dir = "/mnt/backup"
names = ["{CLIENTS["desk"]}"]
"""
# The options with which the recovery key reads the storage's disk.
WITH_WORDS = "--kit-file words --from-storage /mnt/backup"
SECRET = f"{SOURCE}/secret"
MIB = 1 << 20


def require(holds: bool, otherwise: str) -> None:
    if not holds:
        raise Failure(otherwise)


def query(machine: Machine, command: str, exit_code: int = 0) -> Any:
    """Runs a command that must end with this exit code, and returns its JSON."""
    done = machine.attempt(f"{command} --json")
    output = done.stdout + done.stderr
    require(done.returncode == exit_code, f"{machine.name}$ {command}\nexited with {done.returncode}:\n{output}")
    return json.loads(done.stdout)


def install(machine: Machine, program: str, unit: str) -> None:
    machine.check(f"ln -sfn /usr/local/bin/{program} {INSTALLED}; systemctl restart {unit}")


class Upgrade:
    """Three orchestrators and two agents. The laptop has the hold. The desk has the erasure, the admin and the storage."""

    def __init__(self, directory: Path) -> None:
        (directory / "bin/nuthatch").symlink_to(INSTALLED)
        self.machines = {name: Machine(directory, name) for name in SERVERS | CLIENTS}
        self.laptop = self.machines["laptop"]
        self.desk = self.machines["desk"]
        self.loops: list[Loop] = []
        # For each client, the start of every backup that has succeeded during the upgrade.
        self.rounds: dict[str, list[float]] = {name: [] for name in CLIENTS}

    def run(self) -> None:
        self.create_cluster()
        self.start_agents()
        held = self.cause_hold()
        erase = self.begin_erasure()
        kept = self.snapshots_in("keep")
        version = Status.ask(self.desk).report["level"]
        log(f"the previous release keeps {len(kept)} snapshots, at cluster version {version}")

        self.loops = [Loop(partial(self.round, name)) for name in CLIENTS]
        for name in SERVERS:
            require(Status.ask(self.desk).report["level"] == version, f"the cluster version changed before {name} did")
            self.upgrade_orchestrator(name)
            self.check_state(kept, held)
        self.wait_for_cluster_version(version)
        self.wait_for_rounds()
        for loop in self.loops:
            loop.stop()
        log(f"the previous release's agents made {sum(map(len, self.rounds.values()))} backups, and none failed")

        # The desk's agent is not restarted, so it still runs the previous release.
        install(self.desk, CURRENT, "nuthatch-storage")
        install(self.laptop, CURRENT, "nuthatch-client")
        self.wait_until_whole()
        log("the storage, the admin's program and the laptop's agent are upgraded")
        originals = self.back_up_edited_file() | {held: "/srv/photos-before"}
        self.check_state(kept, held)
        self.finish_erasure(erase)
        self.check_state(kept, held)
        self.restore_with_previous_release(originals)

    def admin(self, arguments: str, exit_code: int = 0) -> Any:
        return query(self.desk, f"nuthatch {arguments}", exit_code)

    def create_cluster(self) -> None:
        for name in CLIENTS:
            etc = self.machines[name].root / "etc"
            shutil.copytree(REPOSITORY / "deploy/systemd", etc / "systemd/system", dirs_exist_ok=True)
            shutil.copy(REPOSITORY / "deploy/examples/client.toml", etc / "nuthatch")
        (self.desk.root / "etc/nuthatch/storage.toml").write_text(STORAGE_CONFIG)
        self.desk.check("umask 077; echo 'correct horse battery staple' > passphrase; mkdir /mnt/backup")
        install(self.desk, PREVIOUS, "nuthatch-storage")
        orchestrators = " ".join(self.start_orchestrator(name) for name in SERVERS)
        self.admin(f"cluster init --name office --admin ada {PASSPHRASE} {orchestrators}")

        endpoint = f"https://{self.desk.address}:9300/nuthatch/repository"
        access = "--ca-file /mnt/backup/access/ca.pem --credentials-file /mnt/backup/access/credentials"
        self.admin(f"storage add main --endpoint {endpoint} {access}")
        self.admin("storage prune main --enable")
        self.admin("domain create office")
        recovery_key = self.admin("escrow create --words")
        (self.desk.root / "root/words").write_text(" ".join(recovery_key["words"]))
        self.admin(f"escrow set office {recovery_key['key']} --yes {PASSPHRASE}")
        self.admin(f"policy set cluster sources={SOURCE} schedule=manual keep_within=30d")
        self.admin("token create --uses 2 --output token")
        log("the previous release runs a cluster with a recovery key")

    def start_orchestrator(self, name: str) -> str:
        """Returns the option with which `cluster init` adopts it."""
        server = self.machines[name]
        install(server, PREVIOUS, "nuthatch-orchestrator")
        find_code = "grep '^code ' /var/log/nuthatch-orchestrator.log"
        wait_until(f"{name} prints its code", lambda: server.attempt(find_code).returncode == 0, [])
        code = server.check(find_code).split()[1]
        return f"--orchestrator {name}={server.address}:7300#{code}"

    def start_agents(self) -> None:
        for name in CLIENTS:
            client = self.machines[name]
            client.check(f"mkdir {SOURCE}; head -c 1M /dev/urandom > {SOURCE}/first")
            client.check(f"ssh desk cat token | {PREVIOUS} enroll --owner company --no-start")
            install(client, PREVIOUS, "nuthatch-client")
        for job, rule in {"photos": "keep_last=1", "notes": "keep_last=2", "database": "keep_within=30d"}.items():
            self.laptop.check(f"mkdir /srv/{job}")
            self.admin(f"policy set client:laptop --job {job} sources=/srv/{job} {rule}")

    def back_up(self, client: str, job: str) -> None:
        """An order makes the running agent do the work, whichever program is installed."""
        order = self.admin(f"order back-up {client} --job {job} --wait 100s")
        require(order["done"] == 1, f"{client} did not back up the job {job}: {order}")

    def newest_snapshot(self, job: str) -> Any:
        return query(self.laptop, f"nuthatch snapshots --job {job}")["snapshots"][-1]

    def cause_hold(self) -> str:
        """Lets retention expire some notes, and loses the photos. Returns the held snapshot."""
        for number in range(4):
            self.laptop.check(f"echo {number} > /srv/notes/{number}")
            self.back_up("laptop", "notes")
        self.laptop.check("for n in $(seq 200); do head -c 20K /dev/urandom > /srv/photos/$n; done")
        self.laptop.check("cp -a /srv/photos /srv/photos-before")
        self.back_up("laptop", "photos")
        held = str(self.newest_snapshot("photos")["id"])
        self.laptop.check("rm /srv/photos/??? /srv/photos/??")
        for _ in range(2):
            self.back_up("laptop", "photos")
        wait_until("the photos are held", lambda: self.is_held(held), [])
        require(bool(self.snapshots_in("expire", "expired")), "retention keeps everything, so the drill proves nothing")
        return held

    def begin_erasure(self) -> str:
        """Returns the command that continues the erasure, which waits for the seven days to undelete."""
        self.desk.check(f"head -c 300K /dev/urandom > {SECRET}")
        for _ in range(2):
            self.back_up("desk", "main")
        self.desk.check(f"mv {SECRET} secret")
        (command,) = self.admin(f"snapshot rewrite --remove {SECRET} --yes")["commands"]
        erase = f"{command.removeprefix('nuthatch ')} --config /etc/nuthatch/storage.toml"
        self.admin(erase, exit_code=3)
        return erase

    def round(self, client: str) -> None:
        began = time.monotonic()
        self.machines[client].check(f"head -c 20K /dev/urandom > {SOURCE}/{len(self.rounds[client])}")
        self.back_up(client, "main")
        self.rounds[client].append(began)

    def wait_for_rounds(self) -> None:
        since = time.monotonic()

        def have_worked() -> bool:
            return all(rounds and rounds[-1] >= since for rounds in self.rounds.values())

        wait_until("each agent has backed up", have_worked, self.loops)

    def wait_until_whole(self) -> None:
        wait_until("an orchestrator can be stopped", lambda: Status.ask(self.desk).report["may_lose_one"], self.loops)

    def upgrade_orchestrator(self, name: str) -> None:
        self.wait_until_whole()
        role = "the leader" if name in Status.ask(self.desk).leaders() else "a follower"
        server = self.machines[name]
        server.check("systemctl stop nuthatch-orchestrator")
        self.wait_for_rounds()
        install(server, CURRENT, "nuthatch-orchestrator")
        self.wait_until_whole()
        self.wait_for_rounds()
        log(f"{name}, {role}, is upgraded")

    def wait_for_cluster_version(self, previous: int) -> None:
        """A release need not bring a new cluster version, so this waits for the newest one that it supports."""
        newest = max(node["levels"][-1] for node in Status.ask(self.desk).report["orchestrators"])
        wait_until(f"the cluster version is {newest}", lambda: Status.ask(self.desk).report["level"] == newest, self.loops)
        log(f"the cluster version was {previous}, and is {newest}")

    def snapshots_in(self, *states: str) -> set[str]:
        """The snapshots of both clients to which retention gives one of these states."""
        snapshots = [row for name in CLIENTS for row in self.admin(f"snapshot retention {name}")["snapshots"]]
        return {snapshot["id"] for snapshot in snapshots if snapshot["state"] in states}

    def is_held(self, snapshot: str) -> bool:
        listed = query(self.laptop, "nuthatch snapshots --job photos")["snapshots"]
        return any(row["id"] == snapshot and row["held"] for row in listed)

    def is_erasure_noted(self) -> bool:
        return any(issue["kind"] == "erasure" for issue in Status.ask(self.desk).report["issues"])

    def has_secret(self, snapshot: str) -> bool:
        dump = f"nuthatch dump {snapshot}:{SECRET} {WITH_WORDS} --client desk"
        return self.desk.attempt(f"{dump} | cmp - secret").returncode == 0

    def check_state(self, kept: set[str], held: str) -> None:
        lost = kept - self.snapshots_in("keep")
        require(not lost, f"retention no longer keeps {sorted(lost)}")
        require(self.is_held(held), "the hold has ended")

    def back_up_edited_file(self) -> dict[str, str]:
        """Edits a file in place, so that its chunks are split. Returns a copy of the source for each snapshot."""
        self.laptop.check("head -c 8M /dev/urandom > /srv/database/table")
        self.back_up("laptop", "database")
        originals = {}
        for edit in range(1, 4):
            with (self.laptop.root / "srv/database/table").open("r+b") as table:
                for start in range(0, 8 * MIB, MIB):
                    table.seek(start + edit * 100_000)
                    table.write(os.urandom(100))
            self.laptop.check(f"cp -a /srv/database /srv/database-{edit}")
            self.back_up("laptop", "database")
            snapshot = self.newest_snapshot("database")
            originals[snapshot["id"]] = f"/srv/database-{edit}"
            log(f"edit {edit} of the database stored {snapshot['bytes_stored']} bytes")
        self.round("laptop")
        return originals | {self.newest_snapshot("main")["id"]: SOURCE}

    def finish_erasure(self, erase: str) -> None:
        originals = re.findall(r"(\w+)=\w+", erase)
        forgotten = self.snapshots_in("forgotten")
        require(len(forgotten) == len(originals) > 0, f"the forgotten snapshots are {forgotten}, and not {originals}")
        require(self.is_erasure_noted(), "status does not note the unfinished erasure")
        require(all(map(self.has_secret, originals)), "an original is gone before its seven days to undelete")

        self.admin(f"{erase} --now")
        require(not any(map(self.has_secret, originals)), "the storage still has the secret")
        wait_until("status drops the note about the erasure", lambda: not self.is_erasure_noted(), [])
        self.round("desk")
        log("the erasure is finished")

    def restore_with_previous_release(self, originals: dict[str, str]) -> None:
        """Restores on the laptop with its own keys, and on the desk with the recovery key and the storage's disk."""
        for snapshot, original in originals.items():
            # A copy of a source has the source's path, followed by a hyphen and a suffix.
            source = original.partition("-")[0]
            restore = f"{PREVIOUS} restore {snapshot}:{source} /srv/restored"
            for machine, options in [(self.laptop, ""), (self.desk, f"{WITH_WORDS} --client laptop")]:
                machine.check(f"rm -rf /srv/restored; {restore} {options}")
                machine.check(f"diff -r {self.laptop.root}{original} /srv/restored")
        log(f"the previous release has restored {len(originals)} snapshots, also with the recovery key")


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    directory = enter_namespaces()
    prepare(directory, {PREVIOUS: Path(sys.argv[1]), CURRENT: Path(sys.argv[2])})
    try:
        upgrade = Upgrade(directory)
        upgrade.run()
    except Failure as failure:
        sys.exit(f"FAILED: {failure}\nThe logs are in {directory}/*/var/log.")
    for machine in upgrade.machines.values():
        machine.lose_power()
    shutil.rmtree(directory)
    log("passed")


main()
