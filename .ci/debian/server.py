"""A server from install.sh: it is opened, gets copies on remotes under AppArmor, reboots, and is lost and rebuilt."""

import hashlib
import re
import shutil

import services
from guest import PROGRAM, WORK, Guest, on_host, step
from manual import ROOT, command, eventually


def install(guest: Guest) -> None:
    step("install.sh")
    release = WORK / "release"
    release.mkdir(exist_ok=True)
    shutil.copy(PROGRAM, release / "nuthatch-1.0.0-linux-x86_64")
    on_host(ROOT / "deploy/units", "1.0.0", release)
    sums = [f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in release.glob("nuthatch-*")]
    (release / "SHA256SUMS").write_text("".join(sums))
    on_host("tar", "-c", "-f", "release.tar", "release", "-C", ROOT / "deploy", "install.sh")
    guest.feed(WORK / "release.tar", "tar -x")
    guest.run("sh install.sh file:///root/release", "start at boot")


def set_up(guest: Guest) -> None:
    step("the quick start, and `setup --address`")
    guest.run("mkdir -p /mnt/backup /home/ada && echo first >/home/ada/letter")
    guest.answers = {r"Which folders[^\n]*\]\s*$": "/home/ada", r"other machines, type none[^\n]*\]\s*$": "none"}
    guest.type(command("start/quick-start.md", "nuthatch setup --dir"))
    guest.type(command("start/quick-start.md", "setup --address"))
    services.check_backup(guest, "after the opening")


def authorize_server(guest: Guest, add: str) -> None:
    """Adds the SFTP copy with a command of the manual, and runs a round."""
    fingerprint = guest.run("ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub").split()[1]
    # Without a terminal, the command is refused, and prints the key that the account must accept.
    refusal = guest.run(f"{add} --host-key {fingerprint}", status=1)
    key = re.findall(r"ssh-ed25519 \S+", refusal)[0]
    guest.run(f"echo {key} >>/home/u123/.ssh/authorized_keys")
    guest.type(add)
    guest.run(command("safety/remotes.md", "copy run box"), "up to date")


def add_sftp_copy(guest: Guest) -> None:
    step("a copy on an SFTP server, with AppArmor's profile for fusermount3")
    guest.run("cat /sys/kernel/security/apparmor/profiles", "fusermount3 (enforce)")
    # The guest's own SSH server stands for the manual's provider.
    guest.run("""
        useradd --create-home u123; install -d -o u123 /home/u123/.ssh
        echo '127.0.0.1 box.example.org' >>/etc/hosts
        printf 'Port 22\\nPort 23\\n' >/etc/ssh/sshd_config.d/box.conf; systemctl restart ssh""")
    authorize_server(guest, command("safety/remotes.md", "copy add box"))


def add_rclone_copy(guest: Guest) -> None:
    step("a copy through Debian's rclone")
    guest.run("mkdir /srv/cloud")
    guest.write("/root/cloud.conf", "[nextcloud]\ntype = alias\nremote = /srv/cloud\n")
    guest.type(command("safety/remotes.md", "copy add cloud"))
    guest.run("nuthatch storage copy run cloud", "up to date")


def reboot(guest: Guest) -> None:
    step("a reboot")
    guest.reboot()
    services.check_backup(guest, "after the reboot")
    for name in ["box", "cloud"]:
        eventually(f"the copy {name}", lambda name=name: guest.succeeds(f"nuthatch storage copy run {name}"))
        guest.run(f"nuthatch dump latest:/home/ada/letter --from-copy {name}", "after the reboot")


def lose_server(guest: Guest) -> None:
    """Leaves only the disk, the remotes, the sheet and the client."""
    guest.run("rm -f sheet.html; nuthatch sheet --page sheet.html")
    guest.run("""
        units=$(systemctl list-units --all --plain --no-legend 'nuthatch-*' | cut -d ' ' -f 1 | grep -v client)
        systemctl --quiet disable $units; systemctl stop $units
        rm -rf .config/nuthatch /etc/systemd/system/nuthatch-* /var/lib/{,private/}nuthatch-*
        find /etc/nuthatch -mindepth 1 -maxdepth 1 ! -name client.toml -exec rm -r {} +""")
    guest.run("sh install.sh file:///root/release")


def rebuild_on_disk(guest: Guest) -> None:
    step("a rebuild on the old disk")
    lose_server(guest)
    # The rebuild tries root's own login for the SFTP copy, and must also succeed without one.
    guest.answers[r"continue connecting[^\n]*\? $"] = "no"
    guest.type(command("emergencies/lost-server.md", "--root-key sheet.html --dir"))
    guest.run("systemctl is-enabled nuthatch-orchestrator nuthatch-storage")
    services.check_backup(guest, "after the rebuild")
    authorize_server(guest, command("safety/remotes.md", "backups --adopt"))


def rebuild_from_copy(guest: Guest) -> None:
    step("a rebuild from the SFTP copy")
    lose_server(guest)
    guest.run("""
        rm -r /mnt/backup; mkdir /mnt/new
        ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; cat .ssh/id_ed25519.pub >>/home/u123/.ssh/authorized_keys
        ssh-keyscan -p 23 box.example.org >.ssh/known_hosts""")
    guest.type(command("emergencies/lost-server.md", "--from sftp:").replace("--root-key -", "--root-key sheet.html"))
    services.check_backup(guest, "after the fire")
    authorize_server(guest, command("safety/remotes.md", "backups --adopt"))
    guest.run("nuthatch dump latest:/home/ada/letter --from-copy box", "after the fire")


STEPS = [Guest.resume, install, set_up, add_sftp_copy, add_rclone_copy, reboot, rebuild_on_disk, rebuild_from_copy]
