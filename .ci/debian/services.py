"""What the parts do with a server and an agent that run under systemd."""

import json

from guest import Guest
from manual import eventually, require

RUNS = "journalctl --output cat --unit nuthatch-client | grep -E 'run (finished|failed).*work=Backup'"


def set_up(guest: Guest, sources: list[str]) -> None:
    """Sets up a server on /mnt/backup, and enrolls its own machine without starting the agent."""
    options = "".join(f" --source {source}" for source in sources)
    said = guest.run(f"nuthatch setup --dir /mnt/backup --address nas.lan --passphrase-file passphrase --json{options}")
    guest.write("/root/token", json.loads(said.splitlines()[-1])["token"])
    guest.run("nuthatch enroll --token-file token --no-start")


def runs(guest: Guest) -> list[str]:
    return guest.attempt(RUNS)[1].splitlines()


def await_backup(guest: Guest, earlier_runs: int) -> None:
    eventually("the agent's backup", lambda: len(runs(guest)) > earlier_runs, pause_secs=8)
    last = runs(guest)[-1]
    print(last, flush=True)
    require("run finished" in last, "The agent's backup has failed.")


def order_backup(guest: Guest) -> None:
    """Has the agent back up, within the sandbox of its unit."""
    earlier_runs = len(runs(guest))
    guest.run("nuthatch order back-up client:nas")
    await_backup(guest, earlier_runs)


def check_backup(guest: Guest, text: str) -> None:
    """Changes the letter, and reads it back from the agent's next backup."""
    guest.run(f"echo '{text}' >/home/ada/letter")
    order_backup(guest)
    guest.run("nuthatch dump latest:/home/ada/letter", text)


def start_agent(guest: Guest) -> None:
    guest.run("systemctl enable --now nuthatch-client")
    await_backup(guest, 0)
