"""Builds the cluster of docs/fleet/three-machines.md with the page's own commands, and makes each machine fail in turn.

Usage, as root: python3 .ci/drill NUTHATCH GARAGE
It needs iproute2, nftables, procps and openssl. Everything runs in private namespaces that reach no real network.
After a failure, the machines' files and logs stay in the directory that it names.
"""

import re
import shutil
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path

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
from observers import SETTLE_SECS, SOURCE, Client, Loop, Status, Timing, wait_until

PAGE = REPOSITORY / "docs/fleet/three-machines.md"
PASSPHRASE = "--passphrase-file passphrase"
# The pause that the manual aims for. A busy test machine may miss it, so the drill only reports that.
TARGET_SECS = 10


class Drill:
    """The machines, and what their users have seen."""

    def __init__(self, directory: Path) -> None:
        self.machines = {name: Machine(directory, name) for name in SERVERS | CLIENTS}
        self.clients = [Client(self.machines[name]) for name in CLIENTS]
        self.admin = self.machines["desk"]
        self.statuses: list[Status] = []
        self.loops: list[Loop] = []

    def run(self) -> None:
        self.set_up_one_server()
        laptop = self.clients[0]
        first_snapshot = laptop.back_up()
        laptop.machine.check(f"cp -a {SOURCE} /srv/first")
        self.follow_page()
        self.wait_until("the cluster is whole", lambda: Status.ask(self.admin).is_whole())
        status = Status.ask(self.admin)
        status.require(not status.report["single_points_of_failure"], "names a single point of failure")

        began = time.monotonic()
        self.loops = [Loop(client.round) for client in self.clients]
        self.loops.append(Loop(lambda: self.statuses.append(Status.ask(self.admin))))
        self.wait_for_rounds(began)
        log(f"without a fault: {self.slowest_since(began)}")
        for name in SERVERS:
            server = self.machines[name]
            self.survive(server, "loses power", server.lose_power, server.boot)
            self.survive(server, "is cut off", server.cut_off, server.reconnect)
        # A server that has just returned does not lead, so none of those cuts has hit the leader.
        self.wait_until("there is a leader", lambda: bool(self.statuses[-1].leaders()))
        leader = self.machines[self.statuses[-1].leaders()[0]]
        self.survive(leader, "is cut off", leader.cut_off, leader.reconnect)
        for loop in self.loops:
            loop.stop()
        self.summarize(began)

        self.lose_two_orchestrators()
        laptop.restore("latest")
        laptop.restore(first_snapshot, "/srv/first")
        log("the newest snapshot and the one from before the move are restored through one orchestrator")

    def set_up_one_server(self) -> None:
        """The state in which the page begins."""
        one = self.machines["one"]
        one.check("umask 077; echo 'correct horse battery staple' > passphrase; mkdir /mnt/backup")
        one.check(f"nuthatch setup --dir /mnt/backup --source {SOURCE} {PASSPHRASE}")
        one.check("nuthatch token create --uses 2 --output token")
        for client in self.clients:
            client.machine.check("umask 077; ssh one cat token > token; nuthatch enroll --token-file token")
        log("one server is set up, and the clients are enrolled")

    def follow_page(self) -> None:
        """Runs each `sh` block on the machines that its first line names, and the commands that it prints on `one`."""
        for script in re.findall(r"^```sh\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL):
            heading, first_command, *_ = script.splitlines()
            if not heading.startswith("# On "):
                raise Failure(f"this block of {PAGE.name} names no machine:\n{script}")
            for name in re.split(", | and ", heading.removeprefix("# On ")):
                log(f"{name}$ {first_command} ...")
                output = self.machines[name].check(script)
                for printed in re.findall(r"^ +(nuthatch orchestrator add .*)", output, re.MULTILINE):
                    self.machines["one"].check(f"{printed} {PASSPHRASE}")

    def survive(self, server: Machine, what: str, fail: Callable[[], None], repair: Callable[[], None]) -> None:
        """Keeps a server out until the clients have worked without it, and then waits for its return."""
        # One client meets the failed address first in every command. The other keeps the order that it has.
        self.clients[0].machine.resolve_first(server.name)
        role = "the leader" if server.name in self.statuses[-1].leaders() else "a follower"
        log(f"{server.name}, {role}, {what}")
        fail()
        began = time.monotonic()
        self.wait_for_rounds(began)
        self.wait_until("status has answered", lambda: len(self.statuses_since(began + SETTLE_SECS)) >= 2)
        for status in self.statuses_since(began):
            status.check_without(server.name, began)

        repair()
        repaired = time.monotonic()
        self.wait_until("status shows the return", lambda: any(map(Status.is_whole, self.statuses_since(repaired))))
        self.wait_until("Garage is whole", self.is_garage_whole)
        for status in self.statuses_since(repaired):
            status.require(status.exit_code == 0, "says that backups have stopped")
        log(f"  {self.slowest_since(began)}; whole again {time.monotonic() - repaired:.0f} s after the repair")

    def lose_two_orchestrators(self) -> None:
        log("the orchestrators on one and two are killed")
        self.machines["one"].kill_orchestrator()
        self.machines["two"].kill_orchestrator()
        status = Status.ask(self.admin)
        status.require(status.exit_code == 1 and not status.report["may_lose_one"], "misses the lost quorum")
        status.require(status.names("one") and status.names("two"), "does not name both")

    def is_garage_whole(self) -> bool:
        for name in SERVERS:
            done = self.machines[name].attempt("garage json-api GetClusterHealth")
            if '"status": "healthy"' not in done.stdout:
                return False
        return True

    def wait_for_rounds(self, since: float) -> None:
        def have_worked() -> bool:
            return all(client.rounds and client.rounds[-1] >= since for client in self.clients)

        self.wait_until("each client has backed up and restored", have_worked)

    def wait_until(self, what: str, holds: Callable[[], bool]) -> None:
        wait_until(what, holds, self.loops)

    def statuses_since(self, since: float) -> list[Status]:
        return [status for status in self.statuses if status.began >= since]

    def timings_since(self, since: float) -> list[Timing]:
        return [timing for client in self.clients for timing in client.timings if timing.ended >= since]

    def slowest_since(self, since: float) -> str:
        slowest = max(self.timings_since(since), key=lambda timing: timing.secs)
        return f"the slowest command was a {slowest.command}, with {slowest.secs:.1f} s"

    def summarize(self, began: float) -> None:
        """A pause is the time by which a command took longer than the median of its kind."""
        rounds = sum(len(client.rounds) for client in self.clients)
        log(f"{rounds} backups were restored and compared")
        log(f"status answered {len(self.statuses)} times, within {max(status.secs for status in self.statuses):.1f} s")
        durations: dict[str, list[float]] = {}
        for timing in self.timings_since(began):
            durations.setdefault(timing.command, []).append(timing.secs)
        pause = max(max(secs) - statistics.median(secs) for secs in durations.values())
        log(self.slowest_since(began))
        verdict = "meets" if pause <= TARGET_SECS else "MISSES"
        log(f"longest pause: {pause:.1f} s, which {verdict} the target of {TARGET_SECS} s")


def main() -> None:
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    directory = enter_namespaces()
    prepare(directory, {"nuthatch": Path(sys.argv[1]), "garage": Path(sys.argv[2])})
    try:
        drill = Drill(directory)
        drill.run()
    except Failure as failure:
        sys.exit(f"FAILED: {failure}\nThe logs are in {directory}/*/var/log.")
    for machine in drill.machines.values():
        machine.lose_power()
    shutil.rmtree(directory)
    log("passed")


main()
