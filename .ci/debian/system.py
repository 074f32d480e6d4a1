"""docs/restore/whole-system.md for a machine that boots with UEFI. The server runs on the host."""

import atexit
import json
import subprocess

import services
from guest import (
    CACHE,
    HOST_ADDRESS,
    PROGRAM,
    WORK,
    Guest,
    blank_disk,
    blank_variables,
    direct_boot,
    on_host,
    step,
)
from manual import PASSPHRASE, blocks, command, eventually, require

HOME = WORK / "home"
# What a restore must bring back.
DESCRIPTION = """
    sfdisk --dump /dev/vda | grep -v last-lba
    findmnt --real --raw --noheadings --output TARGET,FSTYPE,UUID,LABEL
    find /boot /etc /home /usr -name lost+found -o -name restore-system.sh -o -name 'fstab*' -o \\
        -type d -printf '%p %m %u %g\\n' -o -printf '%p %m %u %g %s %n %l\\n' | sort"""


def as_admin(line: str) -> str:
    return on_host("env", f"NUTHATCH_HOME={HOME}", PROGRAM, *line.split()[1:])


def start_server(_: Guest) -> None:
    step("a server")
    (WORK / "passphrase").touch(0o600)
    (WORK / "passphrase").write_text(PASSPHRASE)
    as_admin(
        f"nuthatch setup --dir storage --address {HOST_ADDRESS} --no-service --no-run --passphrase-file passphrase --json"
    )
    with (WORK / "server.log").open("w") as log:
        server = subprocess.Popen([PROGRAM, "node", "run", "--config", HOME / "server.toml"], stdout=log, stderr=log)
    atexit.register(server.terminate)
    eventually("the server", lambda: "serving" in (WORK / "server.log").read_text(), pause_secs=1)
    as_admin(command("restore/whole-system.md", "--preset system"))
    as_admin("nuthatch token create --tag servers --output token")


def back_up(guest: Guest) -> None:
    step("the backup")
    guest.install_package()
    # Emulation is slow, and these programs are most of the system.
    guest.run(
        "rm /usr/bin/{docker*,containerd*,rclone,runc} /usr/sbin/dockerd /usr/libexec/docker/*/* -f; rm -r /var/lib/docker"
    )
    guest.write("/root/token", (WORK / "token").read_text())
    guest.run("nuthatch enroll --token-file token && nuthatch key export --output /tmp/kit")
    services.await_first_backup(guest)
    guest.run("nuthatch snapshot show latest --json", '"problem_list":[]')
    guest.run("sed '/^# The rest of this file/,$d' /etc/nuthatch/restore-system.sh", "grub-install --efi-directory")
    (WORK / "kit").write_text(guest.attempt("cat /tmp/kit")[1])
    (WORK / "original").write_text(guest.attempt(DESCRIPTION)[1])
    guest.stop()


def start_rescue(guest: Guest) -> None:
    step("a rescue system on a new machine, whose firmware has no boot entry")
    disks = [f"format=raw,snapshot=on,file={CACHE}/rescue.img", f"format=raw,file={blank_disk('new', 7)}"]
    guest.start(blank_variables(WORK / "variables.qcow2"), disks, direct_boot("/dev/vda"))
    guest.install_package()
    guest.write("/root/kit", (WORK / "kit").read_text())
    # These make the manual's examples true.
    guest.run(f"ln -s vdb /dev/sda && echo '{HOST_ADDRESS} nas.lan' >/etc/hosts")


def restore(guest: Guest) -> None:
    guest.run(blocks("restore/whole-system.md", "Restore onto a blank disk")[0][1])
    guest.shut_down()


def boot(guest: Guest) -> None:
    step("the restored system")
    guest.start(WORK / "variables.qcow2", [f"format=raw,file={WORK}/new.img"], [])
    guest.run("systemctl is-system-running && efibootmgr", "debian")
    (WORK / "restored").write_text(guest.attempt(DESCRIPTION)[1])
    require(subprocess.call(["diff", "original", "restored"], cwd=WORK) == 0, "The restored system differs.")
    eventually("the next backup", lambda: guest.succeeds(services.RUNS.replace("journalctl", "journalctl --boot")))
    clients = json.loads(as_admin("nuthatch client list --json"))["clients"]
    require([(client["name"], client["snapshots"]) for client in clients] == [("nas", 2)], f"The clients are {clients}")


STEPS = [start_server, Guest.resume, back_up, start_rescue, restore, boot]
