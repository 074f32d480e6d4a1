"""Follows docs/start/getting-started.md as a household does, with the package under systemd and the page in Chromium.

The household knows one password and the text of one sheet. It sets up three machines, downloads a file of the server,
replaces a laptop, and gets everything back after a fire from the sheet and a USB disk.

Usage, as root: python3 .ci/household PACKAGE
It needs systemd-container, libnss-systemd, sudo, iproute2, procps and chromium. Everything runs in private namespaces
that reach no real network. After a failure, the machines' files and journals stay in the directory that it names.
"""

import json
import os
import re
import shutil
import sys
import tempfile
from pathlib import Path

from browser import Browser
from machines import Failure, House, Machine, Terminal, run, wait_for

PASSWORD = "one password for the page"
SERVER = "192.0.2.1"
REMINDER = "recovery sheet"
# "kit" alone may be one of the fifteen words.
KIT_ADVICE = "recovery kit|(its|own|new|old) kit|key export"


def require(holds: object, what: str) -> None:
    if not holds:
        raise Failure(what)


class Sheet:
    """The paper: the text that `setup` has shown."""

    def __init__(self, text: str) -> None:
        rows = "\n".join(re.findall(r"^(?: +\d+ [a-z]+){5} *$", text, re.MULTILINE))
        self.words = re.findall("[a-z]+", rows)
        self.key_lines = re.findall(r"^\d: (.*)$", text, re.MULTILINE)
        (self.passphrase,) = re.findall(r"^Passphrase: (.*)$", text, re.MULTILINE)
        self._commands = re.findall(r"^  (sudo nuthatch .*)$", text, re.MULTILINE)

    def command(self, part: str, **values: str) -> str:
        """The first command that has this part, with values for its placeholders."""
        line = next(line for line in self._commands if part in line)
        return " ".join(values.get(word, word) for word in line.split())


class Household:
    def __init__(self, house: House) -> None:
        self.house = house
        self.browser = Browser(house.directory)
        self.usb = house.disk("usb")
        self.server = Machine(house, "server", SERVER, (house.disk("backup"), self.usb))
        self.server.check("mkdir /srv/photos; echo a cat >/srv/photos/cat.jpg")
        self.page = ""

    def run(self) -> None:
        sheet = self.set_up()
        self.sign_in()
        require(REMINDER not in self.browser.text(), "the page asks for a sheet that is confirmed")
        laptop = self.add_machine("laptop", "192.0.2.101")
        self.add_machine("desk", "192.0.2.102")
        self.wait_for_backups(3)
        self.download_a_file_of_the_server()
        laptop.destroy()
        self.replace("laptop", "192.0.2.103", sheet)
        self.add_a_copy()
        self.check_that_no_file_has(sheet.passphrase, " ".join(sheet.words[:3]), PASSWORD)

        self.house.burn()
        self.rebuild(sheet)
        self.sign_in()
        desk = self.replace("desk", "192.0.2.104", sheet)
        self.restore_the_photos_from_the_copy(desk, sheet)

        self.house.burn()
        self.interrupt_a_setup()

    def begin_setup(self, server: Machine, disk: str) -> tuple[Terminal, Sheet]:
        setup = server.type("sudo nuthatch setup --source /home")
        setup.answer("Where should backups be stored", disk)
        setup.answer("Which folders of this machine should be backed up", "/srv/photos")
        setup.answer("do the other machines reach this one", "")
        setup.answer("for a household", "")
        setup.answer(r"may the page restore.*\[/srv/photos\]", "")
        self.choose_password(setup)
        sheet = Sheet(setup.expect(r"(?s)Recovery sheet.*?Print this sheet")[0])
        return setup, sheet

    def choose_password(self, terminal: Terminal) -> None:
        terminal.answer("(?i)password.*: ", PASSWORD)
        terminal.answer("Repeat.*: ", PASSWORD)

    def confirm(self, setup: Terminal, sheet: Sheet) -> None:
        setup.press("\n")
        setup.answer("what is word", "mistake")
        for _ in range(3):
            number = int(setup.expect(r"what is word (\d+)\?")[1])
            setup.press(sheet.words[number - 1] + "\n")
        setup.answer("What is the passphrase", sheet.passphrase)
        setup.answer("last four characters of line", sheet.key_lines[-1][-4:])

    def interrupt_a_setup(self) -> None:
        """Another server is stopped at its sheet, and then after its cluster exists."""
        server = Machine(self.house, "other", "192.0.2.2", (self.house.disk("other"),))
        server.check("mkdir /srv/photos; echo a dog >/srv/photos/dog.jpg")
        setup, _ = self.begin_setup(server, "/mnt/other")
        setup.interrupt()
        has_begun = "test -e /root/.config/nuthatch/root.json || systemctl --quiet is-active nuthatch-orchestrator"
        require(not server.succeeds(has_begun), "something was created before the sheet was confirmed")

        setup, sheet = self.begin_setup(server, "/mnt/other")
        self.confirm(setup, sheet)
        setup.expect("Testing the storage")
        setup.interrupt()
        setup = server.type("sudo nuthatch setup")
        setup.answer("Passphrase for the root key", "not the one on the sheet")
        setup.answer("Passphrase for the root key", sheet.passphrase)
        self.choose_password(setup)
        require("Recovery sheet" not in setup.succeed(), "a setup that continues has made other keys")
        wait_for("a backup", lambda: server.succeeds("nuthatch ls latest"))
        restore = server.type(sheet.command("restore", FOLDER="/back", COPY="/mnt/other", NAME="other"))
        restore.answer("Word 1:", " ".join(sheet.words))
        restore.succeed()
        require("https://" in server.type("sudo nuthatch setup").succeed(), "a repeated setup lacks the address")
        server.destroy()

    def set_up(self) -> Sheet:
        setup, sheet = self.begin_setup(self.server, "/mnt/backup")
        self.confirm(setup, sheet)
        screen = setup.succeed()
        self.page = re.findall(r"https://\S+:8600", screen)[-1]
        require(self.page in "\n".join(screen.splitlines()[-2:]), "the setup does not end with the page's address")
        require(not re.search(KIT_ADVICE, screen), "the setup mentions a kit")

        refusal = self.server.attempt("nuthatch client list", as_root=False).stderr
        require("with sudo" in refusal and "create" not in refusal, f"without sudo, the advice is: {refusal}")
        return sheet

    def sign_in(self) -> None:
        wait_for("the page", lambda: "8600" in self.server.check("ss --no-header --listening --tcp --numeric"))
        self.browser.open(self.page)
        self.browser.submit("input[name=password]", PASSWORD)

    def follow_unlocked(self, selector: str) -> None:
        """Follows a link, and gives the password again if the page is locked."""
        self.browser.follow(selector)
        if self.browser.has("form.unlock input[name=passphrase]"):
            self.browser.submit("form.unlock input[name=passphrase]", PASSWORD)

    def open_machine(self, name: str) -> None:
        self.browser.open(self.page)
        self.browser.follow("main a[href^='/fleet/']", name)

    def add_machine(self, name: str, address: str) -> Machine:
        machine = Machine(self.house, name, address)
        machine.check(f"echo written on {name} >letter.txt", as_root=False)
        self.browser.open(self.page)
        self.follow_unlocked("a#add-machine")
        self.browser.click("#create-token")
        enroll = machine.type(self.browser.text("#enroll-line"))
        enroll.answer("Accept it", "")
        enroll.answer("Please answer y or n", "y")
        require(not re.search(KIT_ADVICE, enroll.succeed()), "a machine that accepts the recovery key hears of a kit")
        return machine

    def wait_for_backups(self, count: int) -> None:
        def are_protected() -> bool:
            clients = json.loads(self.server.check("nuthatch client list --json"))["clients"]
            return sum(client["protected"] for client in clients) == count

        wait_for(f"the first backups of {count} machines", are_protected)

    def download_a_file_of_the_server(self) -> None:
        self.open_machine("server")
        self.follow_unlocked("a#restore")
        self.browser.submit("input[name=pattern]", "cat")
        self.browser.follow("main a", "cat.jpg")
        self.browser.click("main a[href*='/restore/download?']")
        download = self.browser.downloads / "cat.jpg"
        wait_for("the download", download.exists)
        require(download.read_text() == "a cat\n", "the downloaded file differs")

    def replace(self, name: str, address: str, sheet: Sheet) -> Machine:
        self.open_machine(name)
        self.follow_unlocked("a#replace")
        self.browser.click("#recovery button.primary")
        line = self.browser.text("#new-token")

        machine = Machine(self.house, f"new-{name}", address, (self.usb,))
        recover = machine.type(sheet.command("recover"))
        recover.answer("Paste the line", line)
        recover.answer("Into which new folder", "")
        recover.answer("Word 1:", " ".join(sheet.words))
        recover.answer(r"Continue\?", "y")
        recover.expect(r"Start them now\?")
        require(not machine.succeeds("systemctl --quiet is-active nuthatch-client"), "the agent has not waited")
        letter = machine.check("cp /recovered/home/ada/letter.txt .; cat letter.txt", as_root=False)
        require(letter == f"written on {name}\n", "the recovered file differs")
        recover.press("y\n")
        require(not re.search(KIT_ADVICE, recover.succeed()), "a recovery with the words mentions a kit")
        machine.check("systemctl --quiet is-active nuthatch-client; nuthatch backup --wait")
        return machine

    def is_reminded(self) -> tuple[bool, bool]:
        """Whether `status` and the page ask for a current sheet."""
        self.browser.open(self.page)
        return REMINDER in self.server.type("sudo nuthatch status").succeed(), REMINDER in self.browser.text()

    def add_a_copy(self) -> None:
        """Every command after the first is pasted from the output before it."""
        added = self.server.type("sudo nuthatch storage copy add usb --dir /mnt/usb").succeed()
        wait_for("both reminders", lambda: self.is_reminded() == (True, True))
        later = self.server.type(re.findall("`(.*nuthatch sheet)`", added)[0]).succeed()
        require("Keep the first sheet" in later and "Passphrase:" not in later, "a later sheet poses as the first")
        confirm = re.findall(r".*nuthatch sheet --confirm CODE", later)[0]
        self.server.type(confirm.replace("CODE", later.split()[-1])).succeed()
        wait_for("the end of both reminders", lambda: self.is_reminded() == (False, False))
        self.server.type("sudo nuthatch storage copy run usb").succeed()

    def check_that_no_file_has(self, *secrets: str) -> None:
        patterns = "".join(f" -e '{secret}'" for secret in secrets)
        found = self.server.attempt(f"grep -rlF{patterns} /etc /root /var /mnt").stdout
        require(not found, f"the server stores a secret in {found}")

    def rebuild(self, sheet: Sheet) -> None:
        self.server = Machine(self.house, "new-server", SERVER, (self.house.disk("new"), self.usb))
        setup = self.server.type(sheet.command("--from COPY", COPY="/mnt/usb", NEW_DISK="/mnt/new"))
        for number, line in enumerate(sheet.key_lines, 1):
            setup.answer(f"Line {number}:", line)
        setup.answer("Passphrase for the root key", sheet.passphrase.upper())
        setup.answer(r"Continue\?", "y")
        self.choose_password(setup)
        require(not re.search(r"[`:] ?nuthatch (?!alert add --help)", setup.succeed()), "a command lacks sudo")
        refusal = self.server.type(sheet.command("recover"))
        refusal.expect("must never be typed")
        refusal.end()

    def restore_the_photos_from_the_copy(self, machine: Machine, sheet: Sheet) -> None:
        restore = machine.type(sheet.command("restore", FOLDER="/back", COPY="/mnt/usb", NAME="server"))
        restore.answer("Word 1:", " ".join(sheet.words))
        restore.succeed()
        require(machine.check("cat /back/srv/photos/cat.jpg") == "a cat\n", "the server's file differs")


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    if "NUTHATCH_HOUSEHOLD_DIR" not in os.environ:
        directory = tempfile.mkdtemp(prefix="household-")
        os.environ["NUTHATCH_HOUSEHOLD_DIR"] = directory
        # The shell reaps orphans. When it exits, the kernel ends every process in its PID namespace.
        private = ["unshare", "--mount", "--net", "--pid", "--mount-proc", "--kill-child"]
        shell = ["bash", "-c", '"$@"; exit', "household"]
        if os.spawnvp(os.P_WAIT, "unshare", [*private, *shell, sys.executable, "-B", *sys.argv]):
            sys.exit(f"The machines' files are in {directory}.")
        shutil.rmtree(directory)
        print("passed")
        return

    os.umask(0o022)
    # The containers keep their locks there, and another run must not see them.
    run("mount", "-t", "tmpfs", "run", "/run")
    house = House(Path(os.environ["NUTHATCH_HOUSEHOLD_DIR"]), Path(sys.argv[1]))
    try:
        Household(house).run()
    except Failure as failure:
        sys.exit(f"\nFAILED: {failure}")
    finally:
        house.burn()


main()
