"""The steps for backups and restores on Windows, and between Windows and Linux."""

import json
import random
import re
import time

from .browser import Browser
from .fleet import LETTER, LETTER_TEXT
from .processes import eventually, run, server
from .windows import PROGRAM

LARGE_BYTES = 3 << 20


def fill(directory, seed):
    """Creates a tree with a file of several chunks, and a path of over 260 characters."""
    for name, content in {
        "large.bin": random.Random(seed).randbytes(LARGE_BYTES),
        "empty": b"",
        "Grüße/日本語 🐦.txt": LETTER_TEXT.encode(),
        "/".join(["a long name" * 5] * 6): seed.encode(),
    }.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content)
    (directory / "empty directory").mkdir()


def browser(fleet):
    windows = fleet.enrolled()
    windows.path(LETTER).unlink()
    assert not fleet.order_backup()["failed"]
    with server(["wine", PROGRAM, "web", "--json"], fleet.work / "web.log", r'"url":"(.*?)"', windows.env) as url:
        page = Browser(url[1])
        page.submit("Search", pattern="letter")
        assert "Deleted or moved" in page.page and r"\ada\Documents" in page.page, page.page
        for link in ("letter to Zoë.txt", "Restore…", "In place"):
            page.follow(link)
        page.submit("Restore")
        eventually(lambda: page.open(page.url), lambda text: "The restore is complete" in text)
    assert windows.path(LETTER).read_bytes() == LETTER_TEXT.encode()


def unchanged(fleet):
    windows, source = fleet.enrolled(), r"C:\Unchanged"
    fill(windows.path(source), "unchanged")
    windows.run("attrib", "+h", "+r", rf"{source}\large.bin")
    # A file that changed just before a backup is read again by the next one.
    time.sleep(5)
    first, second = (windows.nuthatch("snapshot", "create", source, "--wait") for _ in range(2))
    assert first["bytes_read"] > LARGE_BYTES, first
    assert (second["bytes_read"], second["files_unchanged"]) == (0, 4), second
    windows.write(rf"{source}\empty", "changed")
    third = windows.nuthatch("snapshot", "create", source, "--wait")
    assert third["bytes_read"] == len("changed"), third


def exchange(fleet):
    """Each system deduplicates against the other's data, and restores the other's shared snapshot."""
    windows, source = fleet.enrolled(), fleet.work / "source"
    fleet.linux("enroll", "--name", "server", "--no-start", "--token-file", fleet.secret("token", fleet.token()))
    machines = [(windows.nuthatch, r"C:\Shared", windows.path(r"C:\Shared")), (fleet.linux, source, source)]
    for name, order in (("first on Windows", machines), ("first on Linux", machines[::-1])):
        stored = []
        for nuthatch, path, directory in order:
            fill(directory / name, name)
            stored.append(nuthatch("snapshot", "create", path, "--wait")["bytes_new"])
            await_index(nuthatch)
        assert stored[0] >= LARGE_BYTES and stored[1] < LARGE_BYTES / 100, (name, stored)

    fleet.linux("share", "create", f"latest:{source}", "--output", windows.path(r"C:\Downloads\linux-share"))
    windows.nuthatch("restore", "latest", r"C:\FromLinux", "--share-file", r"C:\Downloads\linux-share")
    run("diff", "-r", source, windows.path(r"C:\FromLinux") / source.relative_to("/"))

    windows.nuthatch("share", "create", r"latest:C:\Shared", "--output", r"C:\Downloads\windows-share")
    share = fleet.secret("share", windows.path(r"C:\Downloads\windows-share").read_text())
    readers = [(fleet.programs.linux, r"C:\Shared"), *((old, "/C:/Shared") for old in fleet.programs.released)]
    for number, (program, path) in enumerate(readers):
        target = fleet.work / f"from-windows-{number}"
        run(program, "restore", f"latest:{path}", target, "--share-file", share)
        run("diff", "-r", windows.path(r"C:\Shared"), target)


def await_index(nuthatch):
    """Waits until the orchestrator has checked a client's newest snapshot."""
    eventually(lambda: nuthatch("snapshot", "list")["snapshots"][-1], lambda it: it["state"] == "present")


def recover(fleet):
    windows, kit = fleet.enrolled(), r"C:\Downloads\kit.txt"
    assert not fleet.order_backup()["failed"]
    windows.nuthatch("key", "export", "--output", kit)
    fleet.empty()
    fleet.install(fleet.msi)
    assert not windows.has_service() and not windows.path(LETTER).exists()
    windows.nuthatch("recover", "--orchestrator", fleet.address, "--kit-file", kit, "--owner", "company",
                     "--to", r"C:\Recovered", "--yes")
    assert windows.path(LETTER.replace(r"C:\Users", r"C:\Recovered\C\users")).read_bytes() == LETTER_TEXT.encode()
    windows.nuthatch("restore", r"latest:C:\Users\ada", r"C:\Users\ada")
    assert windows.path(LETTER).read_bytes() == LETTER_TEXT.encode()
    windows.path(LETTER).unlink()
    windows.nuthatch("recover", "--kit-file", kit, "--to", "/", "--overwrite", "if-changed", "--yes")
    assert windows.path(LETTER).read_bytes() == LETTER_TEXT.encode()
    before = fleet.client()["snapshots"]
    assert windows.nuthatch("node", "service", "install")["started"]
    fleet.start_backup()
    eventually(fleet.client, lambda client: client["snapshots"] > before)


def self_test(fleet):
    """The service's own run of the self-test and an administrator's have the same results."""
    windows = fleet.enrolled()
    logged = eventually(lambda: re.search(r"the self-test has not passed.* report=(.*)\n", windows.log()))
    # A service that was stopped by a power cut may have left its files.
    files_before = set(windows.path(r"C:\Users").rglob("nuthatch-self-test-*"))
    passed = ["contents", "names", "attributes", "hard-links", "changes", "overwrite", "pipe-caller"]
    unsupported = ["symbolic-links", "unfinished-files", "permissions", "link-in-target", "link-above-target",
                   "junctions", "invalid-unicode", "preserved-times", "open-files", "shadow-copies", "delete",
                   "pipe-guards"]
    for report in (json.loads(logged[1]), windows.nuthatch("self-test")):
        results = {check["name"]: check["result"] for check in report["checks"]}
        assert results == dict.fromkeys(passed, "passed") | dict.fromkeys(unsupported, "unsupported"), report
        assert not report["all_passed"]
    # The service may be in another run, after a restart.
    eventually(lambda: set(windows.path(r"C:\Users").rglob("nuthatch-self-test-*")) - files_before, lambda it: not it)
