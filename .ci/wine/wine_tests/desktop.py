"""The steps for a person who has no terminal: the MSI, and the pages behind the Start menu."""

import os
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from .browser import Browser
from .fleet import LETTER, LETTER_TEXT, Fleet
from .processes import eventually, run
from .windows import DATA, PROGRAM, Windows

# Wine puts the entries for all users into the profile.
MENU = r"AppData\Roaming\Microsoft\Windows\Start Menu\Programs"
OPENED = r"C:\Downloads\opened.txt"


def without_terminal(fleet: Fleet) -> None:
    windows = fleet.empty()
    windows.write(LETTER, LETTER_TEXT)
    clients = len(fleet.admin("client", "list")["clients"])
    fleet.name = f"desktop-{clients}"
    with ordinary_user(windows):
        windows.run("msiexec", "/i", fleet.msi)
        fleet.installed = fleet.msi
        setup = next_page(windows)
        (host_name,) = re.findall(r'name="name" value="(.*?)"', setup.page)
        enroll(fleet, setup)
        page = next_page(windows)
        eventually(fleet.client, lambda client: client["snapshots"])
        eventually(lambda: page.open(page.url), lambda text: "The last complete backup of this computer" in text)

        # Neither the setup page nor the command makes a second client.
        start(windows, "Nuthatch setup")
        again = next_page(windows)
        assert "This computer is set up" in again.page, again.page
        token = windows.write(r"C:\Downloads\token.txt", fleet.token())
        assert "already has a client" in windows.nuthatch("enroll", "--token-file", token, code=1)["message"]
        assert len(fleet.admin("client", "list")["clients"]) == clients + 1

        restore_own_file(fleet, host_name)


def enroll(fleet: Fleet, page: Browser) -> None:
    revoked = fleet.admin("token", "create", "--name", fleet.name)["token"]
    fleet.admin("token", "revoke", fleet.name, "--yes")
    page.submit("Start backups", status=400, token=revoked, name=fleet.name, custody="kit")
    page.submit("Start backups", token=fleet.token(), name=fleet.name, custody="kit")
    assert "makes backups by itself" in page.page, page.page
    words = re.findall(r"<li>(\w+)</li>", page.page)
    page.follow("I have saved the kit")
    page.submit("Check", words=" ".join(words))
    page.submit("Finish")


def restore_own_file(fleet: Fleet, host_name: str) -> None:
    windows = fleet.windows
    own = windows.write(rf"{profile(windows)}\Documents\thesis.txt", "my thesis")
    fleet.set_policy("local_users=status,restore")
    fleet.start_backup()
    eventually(lambda: windows.nuthatch("find", "thesis.txt", code=None), lambda it: "self-test" in str(it))
    eventually(fleet.client, lambda client: client["snapshots"] > 1)
    # The service has tried the self-test, which cannot pass under Wine. The test records a pass in its place.
    eventually(windows.log, lambda log: "the self-test has not passed" in log)
    record = bytes([2, 1, len(host_name)]) + host_name.encode()
    checksum = run("b3sum", "--no-names", windows.path(windows.write(rf"{DATA}\self-test", record)))
    windows.write(rf"{DATA}\self-test", record + bytes.fromhex(checksum))

    windows.path(own).unlink()
    start(windows, "My backups")
    page = next_page(windows)
    page.follow("Restore files")
    page.submit("Search", pattern=".txt")
    assert "letter to" not in page.page, "another profile is visible"
    page.follow("Put back…")
    page.submit("Restore")
    eventually(lambda: page.open(page.url), lambda text: "The restore is complete" in text)
    assert windows.path(own).read_text() == "my thesis"
    windows.run(PROGRAM, "dump", f"latest:{LETTER}", code=1)


def profile(windows: Windows) -> str:
    return windows.run("cmd", "/c", "echo %USERPROFILE%").strip()


@contextmanager
def ordinary_user(windows: Windows) -> Iterator[None]:
    """Runs programs without elevation unless they ask for it, and records what a browser would open."""
    command = rf"C:\windows\system32\cmd.exe /c echo %1 >{OPENED}"
    windows.run("reg", "add", r"HKCR\http\shell\open\command", "/ve", "/d", command, "/f")
    windows.env["WINE_ORDINARY_USER"] = "1"
    try:
        yield
    finally:
        del windows.env["WINE_ORDINARY_USER"]
        for process in windows.processes("--web") + windows.processes("--open"):
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)


def start(windows: Windows, entry: str) -> None:
    windows.run("start", rf"{profile(windows)}\{MENU}\{entry}.lnk")


def next_page(windows: Windows) -> Browser:
    """Opens the next link that a program gives to the browser."""
    opened = windows.path(OPENED)
    link = eventually(lambda: opened.exists() and opened.read_text(), lambda text: text and text.endswith("\n"))
    opened.unlink()
    return Browser(link.strip())
