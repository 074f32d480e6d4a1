"""The steps for installation, the service, hooks and upgrades."""

import os
import signal
import sys

from .fleet import LETTER, LETTER_TEXT
from .processes import eventually, run, server
from .windows import DATA, PROGRAM, SERVICE

# The low bytes of the exit codes of Wine's msiexec.
INSTALL_FAILURE, FUNCTION_FAILED = 1603 % 256, 1627 % 256


def install(fleet):
    windows = fleet.empty()
    token = windows.write(r"C:\Downloads\wrong.txt", "not a token")
    windows.run("msiexec", "/i", fleet.msi, "/qn", f"TOKEN_FILE={token}", code=FUNCTION_FAILED)
    assert not windows.has_service()

    fleet.enrolled()
    assert windows.has_service() and "Nuthatch" in windows.search_path()
    assert fleet.client()["owner"] == "company"
    assert windows.run(PROGRAM, "dump", f"latest:{LETTER}") == LETTER_TEXT
    windows.nuthatch("snapshot", "ls", "latest", r"C:\Users\ada\AppData\Local\Temp\scratch.txt", code=1)
    windows.run("msiexec", "/i", fleet.msi, "/qn", "REINSTALL=ALL", code=INSTALL_FAILURE)

    windows.run("net", "stop", SERVICE)
    eventually(lambda: not windows.processes("--supervised"))
    assert "the node is stopping" in windows.log() and "the agent failed" not in windows.log()
    windows.power_off()
    windows.boot()
    eventually(lambda: starts(windows) == 2)


def starts(windows):
    return windows.log().count("the node has started")


def policy(fleet):
    windows = fleet.enrolled()
    windows.write(r"C:\Projects\plan.txt", "kept")
    windows.write(r"C:\Projects\DISK.ISO", "excluded")
    before = fleet.client()["snapshots"]
    # Wine reports every network as unmetered.
    fleet.set_policy(r"sources=c:\projects", "exclude+=*.iso", "schedule=cron * * * * *", "on_metered=false")
    try:
        eventually(fleet.client, lambda client: client["snapshots"] > before)
        listing = windows.run(PROGRAM, "snapshot", "ls", "latest", r"C:\Projects")
        assert "plan.txt" in listing and "DISK.ISO" not in listing, listing
    finally:
        fleet.set_policy("--clear")


def hooks(fleet):
    windows = fleet.enrolled()
    for name, text in {
        "dump": r"echo dumped>C:\Users\ada\dump.txt",
        "report": "echo the result is %NUTHATCH_RESULT%",
        "fail": "echo no database 1>&2\r\nexit 3",
        "hang": "ping -n 987 127.0.0.1 >NUL",
    }.items():
        windows.write(rf"{DATA}\actions\{name}.cmd", f"@echo off\r\n{text}\r\n")
    try:
        fleet.set_policy("before=dump", "after_upload=report.cmd")
        backup = fleet.order_backup()
        assert not backup["failed"], backup
        assert windows.run(PROGRAM, "dump", r"latest:C:\Users\ada\dump.txt") == "dumped\r\n"
        assert "the result is stored" in windows.log()
        for name, reason in (("fail", "no database"), ("absent", "no such .exe")):
            fleet.set_policy(f"before={name}")
            backup = fleet.order_backup()
            assert backup["failed"] and reason in backup["details"], backup

        fleet.set_policy("before=hang", "action_timeout=15s")
        fleet.start_backup()
        eventually(lambda: windows.processes("987"))
        eventually(lambda: "the hook hang timed out" in windows.log())
        eventually(lambda: not windows.processes("987"))
    finally:
        fleet.set_policy("--clear")


def upgrade(fleet):
    windows, www, key = fleet.enrolled(), fleet.work / "www", fleet.work / "release-key"
    original = fleet.programs.windows.read_bytes()
    www.mkdir()
    public = run(fleet.programs.linux, "release", "key", key, *fleet.passphrase).strip()
    fleet.admin("release", "trust", public, "--yes", *fleet.passphrase)

    def await_state(has, state):
        def status():
            return next(it for it in fleet.admin("release", "status")["clients"] if it["name"] == fleet.name)

        eventually(status, lambda it: (it["has"], it["state"]) == (has, state))

    def release(version):
        program = original.replace(f"nuthatch/{fleet.version}".encode(), f"nuthatch/{version}".encode())
        assert program != original, "this step needs an unoptimized Windows program"
        (www / f"nuthatch-{version}-windows-x86_64.exe").write_bytes(program)
        run(fleet.programs.linux, "release", "sign", version, www, "--key", key, *fleet.passphrase)
        before = starts(windows)
        fleet.set_policy(f"upgrade={version}")
        # The trial run already reports the new version.
        eventually(lambda: starts(windows) > before)
        await_state(version, "done")
        assert windows.path(PROGRAM).read_bytes() == program
        return program

    good, crashing = (major + fleet.version[1:] for major in "89")
    command = [sys.executable, "-u", "-m", "http.server", "--bind", "127.0.0.1", "--directory", www, "0"]
    with server(command, fleet.work / "www.log", r"port (\d+) ") as port:
        fleet.set_policy("schedule=manual", f"upgrade_from=http://127.0.0.1:{port[1]}")
        program = release(good)
        assert not fleet.order_backup()["failed"]
        release(crashing)
    for _ in range(3):
        crash_agent(windows)
    await_state(good, "failed")
    assert windows.path(PROGRAM).read_bytes() == program
    assert not fleet.order_backup()["failed"]
    fleet.set_policy("--clear")


def crash_agent(windows):
    before = starts(windows)
    (agent,) = windows.processes("--supervised")
    os.kill(agent, signal.SIGKILL)
    eventually(lambda: starts(windows) > before)


def reinstall(fleet):
    """A newer MSI keeps the enrollment, and removing it leaves only the data directory."""
    windows = fleet.enrolled()
    fleet.install(fleet.package("99.0.0"))
    assert windows.path(PROGRAM).read_bytes() == fleet.programs.windows.read_bytes()
    assert windows.run("uninstaller", "--list").count("Nuthatch") == 1
    assert not fleet.order_backup()["failed"]
    fleet.uninstall()
    assert not windows.has_service() and not windows.processes("--supervised")
    assert not list(windows.path(PROGRAM).parent.glob("*"))
    assert "Nuthatch" not in windows.search_path()
    assert (windows.path(DATA) / "client").exists()


def single_file(fleet):
    windows = fleet.empty()
    assert "not enrolled" in windows.nuthatch("node", "service", "install", code=1)["message"]
    windows.write(LETTER, LETTER_TEXT)
    token = windows.write(r"C:\Downloads\token.txt", fleet.token())
    assert windows.nuthatch("enroll", "--token-file", token)["started"]
    fleet.await_first_backup()
    assert windows.run(PROGRAM, "dump", f"latest:{LETTER}") == LETTER_TEXT
    assert not windows.nuthatch("enroll", "--token-file", token)["acted"]
    assert windows.nuthatch("node", "service", "install")["started"]
    eventually(lambda: starts(windows) == 2)
