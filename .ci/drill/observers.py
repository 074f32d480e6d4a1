"""The users of the cluster during the drill: clients that back up and restore, and an admin who asks for the status."""

import json
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from machines import SERVERS, Failure, Machine

SOURCE = "/srv/files"
STATUS_SECS_MAX = 10
# The time in which the cluster must have noticed a fault, and elected a leader.
SETTLE_SECS = 6
WAIT_SECS_MAX = 120


class Loop(threading.Thread):
    """Repeats a step until it is stopped, or the step fails."""

    def __init__(self, step: Callable[[], None]) -> None:
        super().__init__(daemon=True)
        self._step = step
        self._stopping = threading.Event()
        self._error: Exception | None = None
        self.start()

    def run(self) -> None:
        try:
            while not self._stopping.wait(0.2):
                self._step()
        except (Failure, OSError, ValueError, KeyError) as error:
            self._error = error

    def check(self) -> None:
        if self._error:
            raise self._error

    def stop(self) -> None:
        self._stopping.set()
        self.join()
        self.check()


def wait_until(what: str, holds: Callable[[], bool], loops: list[Loop]) -> None:
    """Waits for a condition, and fails as soon as one of the loops does."""
    deadline = time.monotonic() + WAIT_SECS_MAX
    while not holds():
        for loop in loops:
            loop.check()
        if time.monotonic() > deadline:
            raise Failure(f"waited {WAIT_SECS_MAX} s until {what}")
        time.sleep(0.5)


@dataclass
class Timing:
    """A command that has succeeded, with times of the monotonic clock."""

    command: str
    began: float
    ended: float

    @property
    def secs(self) -> float:
        return self.ended - self.began


class Client:
    """An enrolled machine that changes a file before each backup."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.timings: list[Timing] = []
        # The start of each backup that has been restored and compared.
        self.rounds: list[float] = []

    def back_up(self) -> str:
        file = f"{SOURCE}/{len(self.rounds) % 3}"
        self.machine.check(f"mkdir -p {SOURCE}; head -c 3M /dev/urandom > {file}")
        return str(json.loads(self._timed("backup", f"nuthatch snapshot create {SOURCE} --json"))["snapshot"])

    def restore(self, snapshot: str, original: str = SOURCE) -> None:
        self.machine.check("rm -rf /srv/restored")
        self._timed("restore", f"nuthatch restore {snapshot}:{SOURCE} /srv/restored")
        self.machine.check(f"diff -r {original} /srv/restored")

    def round(self) -> None:
        began = time.monotonic()
        self.restore(self.back_up())
        self.rounds.append(began)

    def _timed(self, name: str, command: str) -> str:
        began = time.monotonic()
        output = self.machine.check(command)
        self.timings.append(Timing(f"{name} on {self.machine.name}", began, time.monotonic()))
        return output


@dataclass
class Status(Timing):
    """One answer of `nuthatch status`."""

    exit_code: int
    report: dict[str, Any]

    @classmethod
    def ask(cls, machine: Machine) -> "Status":
        began = time.monotonic()
        done = machine.attempt("nuthatch status --json")
        status = cls("status", began, time.monotonic(), done.returncode, json.loads(done.stdout))
        status.require(status.secs <= STATUS_SECS_MAX, f"took {status.secs:.1f} s")
        status.require("orchestrators" in status.report, "lists no orchestrators")
        status.require(len(status.leaders()) <= 1, "shows several leaders")
        return status

    def leaders(self) -> list[str]:
        return [node["name"] for node in self.report["orchestrators"] if node.get("leader")]

    def is_whole(self) -> bool:
        return self.exit_code == 0 and self.report["may_lose_one"] and len(self.leaders()) == 1

    def names(self, server: str) -> bool:
        """Whether an issue is about this server, or says that it is cut off."""
        is_alone = f"The side with {server} has no quorum"
        return any(issue["about"] == server or is_alone in issue["text"] for issue in self.report["issues"])

    def check_without(self, victim: str, since: float) -> None:
        """Checks an answer that was given while one server was missing."""
        self.require(not self.report["may_lose_one"] or self.began < since + 2, "says that another may be lost")
        if self.began < since + SETTLE_SECS:
            return
        self.require(self.exit_code == 0, "says that backups have stopped")
        self.require(self.leaders() not in ([], [victim]), "shows no leader among the survivors")
        self.require(self.names(victim), f"does not name {victim}")
        for survivor in SERVERS.keys() - {victim}:
            self.require(not self.names(survivor), f"blames {survivor}")

    def require(self, holds: bool, otherwise: str) -> None:
        if not holds:
            raise Failure(f"`status` {otherwise}. It exited with {self.exit_code}:\n{json.dumps(self.report)}")
