"""Upgrades the package on a household's machines, with snapshots from before and after that."""

from pathlib import Path

from machines import Machine, require, wait_for

RUNNING_UNITS = "systemctl list-units --plain --no-legend --state=running 'nuthatch-*' | cut -d ' ' -f 1"
# A process whose program has been replaced still refers to the deleted file.
OLD_PROCESSES = "find /proc/[0-9]*/exe -lname '/usr/bin/nuthatch (deleted)'"


def diary_of(name: str) -> str:
    return "/srv/private/diary.txt" if name == "server" else "/home/ada/diary.txt"


class Upgrade:
    def __init__(self, package: Path) -> None:
        self._package = package
        # For each machine, the snapshot that has each text of its diary.
        self._diaries: dict[str, dict[str, str]] = {}

    def run(self, server: Machine, clients: list[Machine]) -> None:
        """Upgrades the server first, as docs/fleet/upgrades.md says."""
        machines = [server, *clients]
        for machine in machines:
            self._back_up(server, machine, "before the upgrade")
        known_issues = issues(server)

        for machine in machines:
            if machine is not server:
                self._back_up(server, machine, "after the server's upgrade")
            self._install(machine)
            self._back_up(server, machine, "after the upgrade")
            new_issues = issues(server) - known_issues
            require(not new_issues, f"after the upgrade of {machine.name}, status reports {new_issues}")

        (orchestrator,) = server.query("status")["orchestrators"]
        wait_for("the new cluster version", lambda: server.query("status")["level"] == orchestrator["levels"][-1])
        screen = server.type("sudo nuthatch status").succeed()
        require(f"is healthy; it protects {len(machines)} of {len(machines)}" in screen, "status raises an alarm")

    def _install(self, machine: Machine) -> None:
        units = machine.check(RUNNING_UNITS)
        machine.install(self._package)
        require(not machine.attempt(OLD_PROCESSES).stdout, f"{machine.name} still runs the earlier program")
        wait_for(f"the services of {machine.name}", lambda: machine.check(RUNNING_UNITS) == units)

    def _back_up(self, server: Machine, machine: Machine, text: str) -> None:
        """Gives an order, so that the service makes the backup."""
        machine.check(f'echo "{text}" >{diary_of(machine.name)}')
        server.check(f"nuthatch order backup client:{machine.name} --job main --wait 4m")
        newest = machine.query("snapshots --job main")["snapshots"][-1]
        self._diaries.setdefault(machine.name, {})[text] = newest["id"]

    def restore_diaries(self, name: str, machine: Machine) -> None:
        """Restores the snapshots that the machine of this name has made during `run`."""
        for text, snapshot in self._diaries[name].items():
            machine.check(f"nuthatch restore {snapshot} /{snapshot}")
            restored = machine.check(f"cat /{snapshot}{diary_of(name)}")
            require(restored == f"{text}\n", f"the snapshot of {name} from {text} has {restored!r}")


def issues(server: Machine) -> set[tuple[str, str]]:
    return {(issue["kind"], str(issue["about"])) for issue in server.query("status")["issues"]}
