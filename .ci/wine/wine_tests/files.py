"""The steps for the file operations that differ on Windows."""

import os
from pathlib import PurePosixPath

from .processes import run

DATA_DIR = r"C:\Standalone\data"


def nuthatch(fleet, *args, code=0):
    """Runs a command of a client that has no service."""
    windows = fleet.windows
    if not windows.path(DATA_DIR).exists():
        token = windows.write(r"C:\Downloads\standalone-token.txt", fleet.token())
        windows.nuthatch("enroll", "--name", "standalone", "--token-file", token, "--data-dir", DATA_DIR)
    return windows.nuthatch(*args, "--data-dir", DATA_DIR, code=code)


def overwrite(fleet):
    """A restore replaces entries of every type, including read-only ones."""
    windows = fleet.windows
    source, target = windows.path(r"C:\Original"), windows.path(r"C:\Copy")
    # These names need several calls to be listed.
    many = [rf"many\{number:0200}" for number in range(80)]
    for name in ["read-only", "linked", "file", r"directory\inner", "CON", "dot.", *many]:
        windows.write(rf"C:\Original\{name}", name)
    windows.write(r"C:\Original\large", os.urandom(3 << 20))
    os.link(source / "linked", source / "directory/link")
    os.utime(source / "file", ns=(0, 1_000_000_000_123_456_700))
    # Wine shows a file without write permission as read-only.
    (source / "read-only").chmod(0o444)
    nuthatch(fleet, "snapshot", "create", r"C:\Original")

    def restore(*options):
        result = nuthatch(fleet, "restore", r"latest:C:\Original", r"C:\Copy", *options)
        run("diff", "-r", source, target)
        assert (target / "linked").samefile(target / "directory/link")
        assert (target / "file").stat().st_mtime_ns == (source / "file").stat().st_mtime_ns
        assert (target / "read-only").stat().st_mode & 0o222 == 0
        return result

    restore()
    assert target.stat().st_mode & 0o007 == 0, "other users can read the new target"
    assert restore("--overwrite", "if-changed")["files"] == 0
    run("rm", "-rf", target / "directory", target / "file", target / "read-only")
    (target / "file").mkdir()
    for name in ["directory", "read-only", r"extra\deep\file"]:
        windows.path(windows.write(rf"C:\Copy\{name}", "damaged")).chmod(0o444)
    with (target / "large").open("ab") as file:
        file.write(b"appended")
    # The self-test cannot pass under Wine, so --delete stays off.
    options = ("--overwrite", "if-changed", "--delete", "--yes")
    assert nuthatch(fleet, "restore", r"latest:C:\Original", r"C:\Copy", *options, code=1)["code"] == "denied"
    assert (target / "extra/deep/file").exists()
    run("rm", "-rf", target / "extra")
    restore("--overwrite", "if-changed")
    restore("--overwrite", "always")


def foreign_names(fleet):
    """The entries of a Linux snapshot that Windows cannot hold are reported, and leave nothing behind."""
    windows, source, data = fleet.windows, fleet.work / "foreign", ("--data-dir", fleet.work / "foreign-client")
    refused = [r"..\escaped", r"C:\Foreign\escaped", "Name:stream", "name", "NUL", "dot."]
    source.mkdir()
    for name in ["Name", *refused]:
        (source / name).write_text(name)
    (source / "link").symlink_to("..")
    os.mkfifo(source / "pipe")
    share, token = r"C:\Downloads\foreign-share", fleet.secret("token", fleet.token())
    run(fleet.programs.linux, "enroll", "--name", "foreign", "--no-start", "--token-file", token, *data)
    run(fleet.programs.linux, "snapshot", "create", source, *data)
    run(fleet.programs.linux, "share", "create", f"latest:{source}", "--output", windows.path(share), *data)

    result = windows.nuthatch("restore", f"latest:{source}", r"C:\Foreign\target", "--share-file", share, code=3)
    reported = {PurePosixPath(problem["path"]).name for problem in result["problem_list"]}
    assert reported == {*refused, "link", "pipe"}, result
    assert [path.name for path in windows.path(r"C:\Foreign").rglob("*")] == ["target", "Name"]
    assert windows.path(r"C:\Foreign\target\Name").read_text() == "Name"
