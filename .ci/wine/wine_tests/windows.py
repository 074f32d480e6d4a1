"""A Windows machine, which is a Wine prefix with its own server."""

import shutil
from contextlib import suppress
from pathlib import Path, PureWindowsPath

from .processes import ENVIRONMENT, run, run_json

WINE = Path(__file__).resolve().parent.parent
DEPLOY = WINE.parent.parent / "deploy/windows"
PROGRAM = r"C:\Program Files\Nuthatch\nuthatch.exe"
DOWNLOAD = r"C:\Downloads\nuthatch.exe"
DATA = r"C:\ProgramData\Nuthatch"
SERVICE = "nuthatch-client"


class Windows:
    def __init__(self, prefix, program):
        self.prefix = prefix
        self.env = ENVIRONMENT | {"WINEPREFIX": str(prefix), "WINEDEBUG": "-all"}
        run(WINE / "wine-prefix", prefix)
        self.write(DOWNLOAD, program.read_bytes())

    def boot(self):
        # Without this, Wine stops its services when the last command exits.
        run("wineserver", "--persistent", env=self.env)
        self.run("cmd", "/c", "exit")

    def power_off(self):
        run("wineserver", "--kill", env=self.env, code=None)
        run("wineserver", "--wait", env=self.env)

    def path(self, path):
        """The Linux path of a path on drive C."""
        first, *rest = PureWindowsPath(path).parts[1:]
        return self.prefix.joinpath("drive_c", "users" if first.lower() == "users" else first, *rest)

    def write(self, path, content):
        self.path(path).parent.mkdir(parents=True, exist_ok=True)
        self.path(path).write_bytes(content.encode() if isinstance(content, str) else content)
        return path

    def run(self, *command, code=0):
        return run("wine", *command, env=self.env, code=code)

    def nuthatch(self, *args, code=0):
        """Runs the installed program, or else the downloaded one."""
        return run_json("wine", PROGRAM if self.path(PROGRAM).exists() else DOWNLOAD, *args, env=self.env, code=code)

    def log(self):
        log = self.path(DATA) / "agent.log"
        return log.read_text(errors="replace") if log.exists() else ""

    def has_service(self):
        return SERVICE in self.run("reg", "query", r"HKLM\System\CurrentControlSet\Services")

    def search_path(self):
        return self.run("reg", "query", r"HKLM\System\CurrentControlSet\Control\Session Manager\Environment")

    def processes(self, argument):
        """The Linux ids of this machine's processes that have an argument."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                is_own = (process / "cwd").readlink().is_relative_to(self.prefix.resolve())
                if is_own and argument.encode() in (process / "cmdline").read_bytes():
                    found.append(int(process.name))
        return found

    def erase(self):
        """Removes the service, the program, the keys and the test user's files."""
        self.nuthatch("node", "service", "remove")
        for directory in (self.path(PROGRAM).parent, self.path(DATA), self.path(r"C:\Users\ada")):
            if directory.exists():
                shutil.rmtree(directory)
