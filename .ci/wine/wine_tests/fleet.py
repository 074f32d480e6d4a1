"""A Linux cluster, with a Windows machine that steps enroll when they need it."""

from functools import cached_property

from .processes import eventually, run, run_json, server
from .windows import DEPLOY, Windows

LETTER = r"C:\Users\ada\Documents\letter to Zoë.txt"
LETTER_TEXT = "Dear Zoë,\r\n\x1a and the rest\n"


class Fleet:
    def __init__(self, work, programs, cleanup):
        self.work, self.programs, self.cleanup = work, programs, cleanup
        self.version = run(programs.linux, "--version").split()[1]
        self.passphrase = ("--passphrase-file", self.secret("passphrase"))
        # The name of the Windows client, and the MSI that is installed on it.
        self.name = self.installed = None
        self.create_cluster()
        self.windows = Windows(work / "prefix", programs.windows)
        cleanup.callback(self.windows.power_off)
        self.windows.boot()

    def secret(self, name, text=None):
        path = self.work / name
        path.touch(mode=0o600)
        path.write_text(text or f"this-is-the-{name}")
        return path

    def node(self, role, settings, ready):
        config = self.work / f"{role}.toml"
        config.write_text(f'data_dir = "{self.work / role}"\nroles = ["{role}"]\n{settings}')
        command = [self.programs.linux, "node", "run", "--config", config, "--with-parent"]
        return self.cleanup.enter_context(server(command, self.work / f"{role}.log", ready)).groups()

    def create_cluster(self):
        access, secret, listen = self.secret("access-key"), self.secret("secret-key"), 'listen = "127.0.0.1:0"'
        settings = f'[storage]\n{listen}\naccess_key_file = "{access}"\nsecret_key_file = "{secret}"'
        (endpoint,) = self.node("storage", settings, r"serving (http\S+)\n")
        self.address, code = self.node("orchestrator", listen, r"(?ms)^listening on (\S+).*^code (\S+)\n")
        self.admin("cluster", "init", "--name", "home", f"--orchestrator=one={self.address}#{code}", *self.passphrase)
        self.admin("storage", "add", "main", "--endpoint", endpoint, "--bucket", "nuthatch",
                   "--access-key-file", access, "--secret-key-file", secret)
        self.admin("domain", "create", "all")
        # The cluster's policy names only a Linux path.
        self.admin("policy", "set", "cluster", f"sources={self.work / 'source'}", "jitter=0s", "on_battery=run")

    def admin(self, *args, code=0):
        return run_json(self.programs.linux, *args, "--home", self.work / "home", code=code)

    def linux(self, *args):
        return run_json(self.programs.linux, *args, "--data-dir", self.work / "client")

    def token(self):
        return self.admin("token", "create")["token"]

    def client(self):
        return self.admin("client", "show", self.name)

    def set_policy(self, *settings):
        self.admin("policy", "set", f"client:{self.name}", *settings)

    def start_backup(self):
        # The exit code is 1 if the backup fails within the wait.
        answer = self.admin("order", "back-up", f"client:{self.name}", "--wait", "1s", code=None)
        assert "order" in answer, answer

    def order_backup(self):
        """Has the service back up, and returns the result."""
        def last():
            return self.windows.nuthatch("schedule", "status")["backup"]

        before = eventually(last)["at_ms"]
        self.start_backup()
        return eventually(last, lambda backup: backup["at_ms"] > before)

    def package(self, version):
        run(DEPLOY / "package", self.programs.windows, version, self.windows.path(r"C:\Downloads"))
        return rf"C:\Downloads\nuthatch-{version}-windows-x86_64.msi"

    @cached_property
    def msi(self):
        return self.package(self.version)

    def install(self, msi, *properties):
        self.windows.run("msiexec", "/i", msi, "/qn", *properties)
        self.installed = msi

    def uninstall(self):
        self.windows.run("msiexec", "/x", self.installed, "/qn")
        self.installed = None

    def enrolled(self):
        """The Windows machine, installed from the MSI, after its service has made a backup."""
        if not self.installed:
            self.empty().write(LETTER, LETTER_TEXT)
            self.windows.write(r"C:\Users\ada\AppData\Local\Temp\scratch.txt", "excluded by default")
            # Windows PowerShell redirects output as UTF-16.
            token = self.windows.write(r"C:\Downloads\token.txt", f"{self.token()}\r\n".encode("utf-16"))
            self.name = f"laptop-{len(self.admin('client', 'list')['clients'])}"
            self.install(self.msi, f"TOKEN_FILE={token}", f"CLIENT_NAME={self.name}", "OWNER=company")
            self.await_first_backup()
        return self.windows

    def await_first_backup(self):
        backup = eventually(lambda: self.windows.nuthatch("schedule", "status")["backup"])
        assert not backup["failed"] and not backup["problems"], backup

    def empty(self):
        """The Windows machine, with nothing but the downloaded program."""
        if self.installed:
            self.uninstall()
        self.windows.erase()
        return self.windows
