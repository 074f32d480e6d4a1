"""What the parts do with a server and an agent that run under systemd."""

import json

from guest import Guest
from manual import eventually

RUNS = "journalctl --output cat --unit nuthatch-client | grep -E 'run (finished|failed).*work=Backup'"
# The command also succeeds if the machine has not answered in time, so its callers check the outcome.
ORDER = "nuthatch order back-up client:nas --wait 10m --json"
COMPLETE = '"outcome":"complete"'


def set_up(guest: Guest, sources: list[str]) -> None:
    """Sets up a server on /mnt/backup, and enrolls its own machine without starting the agent."""
    options = "".join(f" --source {source}" for source in sources)
    said = guest.run(f"nuthatch setup --dir /mnt/backup --address nas.lan --passphrase-file passphrase --json{options}")
    guest.write("/root/token", json.loads(said.splitlines()[-1])["token"])
    guest.run("nuthatch enroll --token-file token --no-start")


def await_first_backup(guest: Guest) -> None:
    eventually("the agent's backup", lambda: guest.succeeds(RUNS), pause_secs=8)
    guest.run(RUNS, "run finished")


def order_backup(guest: Guest) -> None:
    """Has the agent back up, within the sandbox of its unit."""
    guest.run(ORDER, COMPLETE)


def check_backup(guest: Guest, text: str) -> None:
    """Changes the letter, and reads it back from the agent's next backup."""
    guest.run(f"echo '{text}' >/home/ada/letter")
    order_backup(guest)
    guest.run("nuthatch dump latest:/home/ada/letter", text)


def start_agent(guest: Guest) -> None:
    guest.run("systemctl enable --now nuthatch-client")
    await_first_backup(guest)
