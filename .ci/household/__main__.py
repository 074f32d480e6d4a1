"""Follows docs/start/getting-started.md as a household does, with the package under systemd and the page in Chromium.

The household knows one password and the text of one sheet. Its server has folders of its own, `desk` has two users and
three jobs, and `laptop` declines the recovery key. A fire leaves only that laptop and the older of two USB disks. One
command on each new machine then brings everything back.

Usage, as root: python3 .ci/household PACKAGE [EARLIER_PACKAGE]
With the package of an earlier release, the household begins with that, and upgrades to PACKAGE before the fire.
It needs systemd-container, libnss-systemd, sudo, iproute2, procps and chromium. Everything runs in private namespaces
that reach no real network. After a failure, the machines' files and journals stay in the directory that it names.
"""

import os
import re
import shutil
import sys
import tempfile
from pathlib import Path

from browser import Browser
from machines import Failure, House, Machine, Terminal, require, run, wait_for
from upgrade import Upgrade

PASSWORD = "one password for the page"
SERVER = "192.0.2.1"
REMINDER = "recovery sheet"
# "kit" alone may be one of the fifteen words.
KIT_ADVICE = "recovery kit|(its|own|new|old) kit|key export"
DESK_POLICIES = [
    "sources=/etc sources+=/home",
    "--job main exclude+=/home/bob/videos",
    "--job work sources=/home/ada/work 'schedule=every 1h'",
    "--job videos sources=/home/bob/videos",
]
DESK_FILES = ["ada/work/report.txt", "bob/school/essay.txt", "bob/videos/holiday.mp4"]
WITHHELD_PAGES = {"/storage/sheet": "not allowed", "/fleet/desk/kit": "not allowed", "/restore/confirm": "no such page"}


def list_files(machine: Machine, folders: str) -> list[str]:
    """Each path below these folders with its owner and mode, and each file's checksum."""
    listing = machine.check(f"find {folders} -printf '%p %u:%g %m\\n' -type f -exec sha256sum {{}} +")
    return sorted(listing.splitlines())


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
        self.away_disk = house.disk("usb-away")
        disks = (house.disk("backup"), house.disk("usb-home"), self.away_disk)
        self.server = Machine(house, "server", SERVER, disks)
        self.server.check("""install -d -o ada -g ada /srv/photos; install -d -m 700 /srv/private
            echo a will >/srv/private/will.txt""")
        self.server.check("cd /srv/photos; echo a kitten >cat.jpg; touch -d '7 days ago' cat.jpg", as_root=False)
        self.page = ""

    def run(self) -> None:
        upgrade = Upgrade(self.house.package) if self.house.earlier_package else None
        sheet = self.set_up()
        self.sign_in()
        require(REMINDER not in self.browser.text(), "the page asks for a sheet that is confirmed")
        laptop = self.add_machine(Machine(self.house, "laptop", "192.0.2.101"), accepts_key=False)
        desk = self.add_machine(Machine(self.house, "desk", "192.0.2.102", users=("ada", "bob")))
        attic = self.add_machine(Machine(self.house, "attic", "192.0.2.103"))
        self.wait_for_backups(4)
        self.work(desk)
        require(self.download_the_photo(0) == "a cat\n", "the downloaded file differs")
        self.add_the_copies()
        if upgrade:
            self.upgrade(upgrade, [laptop, desk, attic])
        files = {machine.name: list_files(machine, "/home") for machine in [desk, attic]}
        files_of_server = list_files(self.server, "/srv/*")
        self.take_a_disk_away()
        secrets = (sheet.passphrase, " ".join(sheet.words[:3]), PASSWORD)
        self.check_that_no_file_has(*secrets)

        self.house.burn(survivor=laptop)
        self.rebuild(sheet)
        require(list_files(self.server, "/srv/*") == files_of_server, "the server's files differ")
        self.check_that_no_file_has(*secrets)
        self.sign_in()
        require(self.download_the_photo(1) == "a kitten\n", "last week's version of the photo differs")
        for name, address, users in [("desk", "192.0.2.104", ("bob", "ada")), ("attic", "192.0.2.105", ("ada",))]:
            machine = Machine(self.house, f"new-{name}", address, (self.away_disk,), users)
            self.replace(name, machine, sheet)
            require(list_files(machine, "/home") == files[name], f"the files of {name} differ")
            if upgrade:
                upgrade.restore_diaries(name, machine)
        if upgrade:
            upgrade.restore_diaries("server", self.server)
            upgrade.restore_diaries("laptop", laptop)
        for survivor in [laptop, self.server]:
            survivor.check("nuthatch backup --wait")
        require(self.server.query("setup")["pruning"], "pruning is off")
        self.restore_the_photos_from_the_copy(machine, sheet)

        if not upgrade:
            self.house.burn()
            self.interrupt_a_setup()

    def begin_setup(self, server: Machine, disk: str, folders: str = "/srv/photos") -> tuple[Terminal, Sheet]:
        setup = server.type("sudo nuthatch setup --source /home")
        setup.answer("Where should backups be stored", disk)
        setup.answer("Which folders of this machine should be backed up", folders)
        setup.answer("do the other machines reach this one", "")
        setup.answer("for a household", "")
        setup.answer(rf"may the page restore.*\[{folders}\]", "/srv/photos")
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
        setup, sheet = self.begin_setup(self.server, "/mnt/backup", "/srv/photos, /srv/private")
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

    def follow_unlocked(self, selector: str, text: str = "") -> None:
        """Follows a link, and gives the password again if the page is locked."""
        self.browser.follow(selector, text)
        if self.browser.has("form.unlock input[name=passphrase]"):
            self.browser.submit("form.unlock input[name=passphrase]", PASSWORD)

    def open_machine(self, name: str) -> None:
        self.browser.open(self.page)
        self.browser.follow("main tbody a[href^='/fleet/']", name)

    def add_machine(self, machine: Machine, accepts_key: bool = True) -> Machine:
        machine.check(f"echo written on {machine.name} >letter.txt", as_root=False)
        self.browser.open(self.page)
        self.follow_unlocked("a#add-machine")
        self.browser.click("#create-token")
        enroll = machine.type(self.browser.text("#enroll-line"))
        enroll.answer("Accept it", "")
        enroll.answer("Please answer y or n", "y" if accepts_key else "n")
        if accepts_key:
            require(not re.search(KIT_ADVICE, enroll.succeed()), "a machine with the recovery key hears of a kit")
        else:
            enroll.answer("Show the recovery kit now", "n")
            enroll.succeed()
        return machine

    def wait_for_backups(self, count: int) -> None:
        def are_protected() -> bool:
            clients = self.server.query("client list")["clients"]
            return sum(client["protected"] for client in clients) == count

        wait_for(f"the first backups of {count} machines", are_protected)

    def work(self, desk: Machine) -> None:
        """The desk gets its jobs and files, and the photo a second version."""
        for path in DESK_FILES:
            owner, folder, _ = path.split("/")
            desk.check(f"mkdir /home/{owner}/{folder}; echo {path} >/home/{path}; chown -R {owner}: /home/{owner}")
        for policy in DESK_POLICIES:
            self.server.check(f"nuthatch policy set client:desk {policy}")
        for job in ["main", "work", "videos"]:
            desk.check(f"nuthatch backup --wait --job {job}")
        self.server.check("echo a cat >/srv/photos/cat.jpg; nuthatch backup --wait")

    def download_the_photo(self, age: int) -> str:
        """Returns a version of the photo. The newest has the age 0."""
        self.open_machine("server")
        self.follow_unlocked("a#restore")
        self.browser.submit("input[name=pattern]", "cat")
        self.browser.follow("main a", "cat.jpg")
        if age:
            self.browser.follow(f"ol.versions li:nth-child({age + 1}) a")
        self.browser.click("main a[href*='/restore/download?']")
        download = self.browser.downloads / "cat.jpg"
        wait_for("the download", lambda: download.exists() and download.stat().st_size)
        content = download.read_text()
        download.unlink()
        return content

    def replace(self, name: str, machine: Machine, sheet: Sheet) -> None:
        self.browser.open(self.page)
        self.follow_unlocked("main a[href$='/recovery']", name)
        self.browser.click("#recovery button.primary")
        line = self.browser.text("#new-token")

        recover = machine.type(sheet.command("recover"))
        recover.answer("Paste the line", line)
        recover.answer("Into which new folder", "")
        recover.answer("Word 1:", " ".join(sheet.words))
        recover.answer(r"Continue\?", "y")
        recover.answer("Put these folders back", "y")
        recover.expect(r"Start them now\?")
        require(not machine.succeeds("systemctl --quiet is-active nuthatch-client"), "the agent has not waited")
        recover.press("y\n")
        require(not re.search(KIT_ADVICE, recover.succeed()), "a recovery with the words mentions a kit")
        machine.check("systemctl --quiet is-active nuthatch-client; nuthatch backup --wait")

    def is_reminded(self) -> tuple[bool, bool]:
        """Whether `status` and the page ask for a current sheet."""
        self.browser.open(self.page)
        return REMINDER in self.server.type("sudo nuthatch status").succeed(), REMINDER in self.browser.text()

    def add_the_copies(self) -> None:
        """Every command after the first is pasted from the output before it."""
        self.server.type("sudo nuthatch storage copy add usb-home --dir /mnt/usb-home").succeed()
        added = self.server.type("sudo nuthatch storage copy add usb-away --dir /mnt/usb-away").succeed()
        wait_for("both reminders", lambda: self.is_reminded() == (True, True))
        later = self.server.type(re.findall("`(.*nuthatch sheet)`", added)[0]).succeed()
        require("Keep the first sheet" in later and "Passphrase:" not in later, "a later sheet poses as the first")
        confirm = re.findall(r".*nuthatch sheet --confirm CODE", later)[0]
        self.server.type(confirm.replace("CODE", later.split()[-1])).succeed()
        wait_for("the end of both reminders", lambda: self.is_reminded() == (False, False))

    def upgrade(self, upgrade: Upgrade, clients: list[Machine]) -> None:
        powers = self.powers_of_the_page()
        upgrade.run(self.server, clients)
        self.server.check("nuthatch web sessions --revoke-all")
        self.sign_in()
        require(self.is_reminded() == (False, False), "the upgrade asks for a new sheet")
        later_powers = self.powers_of_the_page()
        require(later_powers == powers, f"the page's powers were {powers}, and are now {later_powers}")

    def powers_of_the_page(self) -> list[object]:
        """Returns its keys, roles, folders, settings and sandbox, and checks what it withholds while it is unlocked."""
        for name, is_granted in [("cat.jpg", True), ("will.txt", False)]:
            self.open_machine("server")
            self.follow_unlocked("a#restore")
            self.browser.submit("input[name=pattern]", name.split(".")[0])
            require((name in self.browser.text("main")) == is_granted, f"the search for {name} ignores the grant")
        for path, refusal in WITHHELD_PAGES.items():
            self.browser.open(self.page + path)
            require(refusal in self.browser.text(), f"the page offers {path}")

        fields = {"admin list": "admins", "person list": "people", "web files": "folders"}
        records = [self.server.query(command)[field] for command, field in fields.items()]
        files = self.server.check("cd /var/lib/nuthatch-web; sha256sum admin.json unlock.json web.toml household")
        sandbox = self.server.check("systemctl cat nuthatch-web | grep -v '^#'")
        return [*records, files, sandbox]

    def take_a_disk_away(self) -> None:
        """That disk then lacks a folder of the server, with its policy and its grant."""
        self.server.type("sudo nuthatch storage copy run usb-away").succeed()
        self.server.check("umount /mnt/usb-away")
        wait_for("the disk's release", lambda: not self.server.attempt("grep -s usb-away /proc/*/mounts").stdout)
        self.server.check("""mkdir /srv/music; echo a song >/srv/music/song.ogg
            nuthatch policy set client:server sources+=/srv/music
            nuthatch web files /srv/photos /srv/music
            nuthatch backup --wait""")
        self.server.type("sudo nuthatch storage copy run usb-home").succeed()

    def check_that_no_file_has(self, *secrets: str) -> None:
        patterns = "".join(f" -e '{secret}'" for secret in secrets)
        found = self.server.attempt(f"grep -rlF{patterns} /etc /root /var /mnt").stdout
        require(not found, f"the server stores a secret in {found}")

    def rebuild(self, sheet: Sheet) -> None:
        disks = (self.house.disk("new"), self.away_disk)
        self.server = Machine(self.house, "new-server", SERVER, disks, users=("bob", "ada"))
        setup = self.server.type(sheet.command("--from COPY", COPY="/mnt/usb-away", NEW_DISK="/mnt/new"))
        for number, line in enumerate(sheet.key_lines, 1):
            setup.answer(f"Line {number}:", line)
        setup.answer("Passphrase for the root key", sheet.passphrase.upper())
        setup.answer(r"Continue\?", "y")
        self.choose_password(setup)
        setup.expect("Word 1:")
        require(not self.server.succeeds("pgrep -f '[n]uthatch (node|web)'"), "a service runs before the words")
        setup.press(" ".join(sheet.words) + "\n")
        setup.answer(r"may the page restore.*\[/srv/photos\]", "")
        setup.answer("Put these folders back", "y")
        require(not re.search(r"[`:] ?nuthatch (?!alert add --help)", setup.succeed()), "a command lacks sudo")
        self.server.check("systemctl --quiet is-active nuthatch-client")
        granted = self.server.query("web files")["folders"]
        require(granted == ["/srv/photos"], f"the page may restore {granted}")

    def restore_the_photos_from_the_copy(self, machine: Machine, sheet: Sheet) -> None:
        restore = machine.type(sheet.command("restore", FOLDER="/back", COPY="/mnt/usb-away", NAME="server"))
        restore.answer("Word 1:", " ".join(sheet.words))
        restore.succeed()
        require(machine.check("cat /back/srv/photos/cat.jpg") == "a cat\n", "the server's file differs")


def main() -> None:
    if len(sys.argv) not in (2, 3):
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
    earlier_package = Path(sys.argv[2]) if len(sys.argv) == 3 else None
    house = House(Path(os.environ["NUTHATCH_HOUSEHOLD_DIR"]), Path(sys.argv[1]), earlier_package)
    try:
        Household(house).run()
    except Failure as failure:
        sys.exit(f"\nFAILED: {failure}")
    finally:
        house.burn()


main()
