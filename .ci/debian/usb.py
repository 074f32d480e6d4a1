"""USB disks as the storage and as a copy, which are pulled out and plugged in again."""

import services
from guest import Guest, blank_disk, on_host, step
from manual import command, eventually, require


def new_disk(guest: Guest, name: str) -> None:
    on_host("/sbin/mkfs.ext4", "-q", "-E", "lazy_itable_init=0", "-L", name, blank_disk(name, 2))
    guest.plug_in(name)


def set_up(guest: Guest) -> None:
    step("the storage on a USB disk")
    guest.install_package()
    new_disk(guest, "backup")
    guest.run("""
        mkdir /mnt/backup /mnt/usb /home/ada; echo first >/home/ada/letter
        echo 'LABEL=backup /mnt/backup ext4 nofail 0 0' >>/etc/fstab
        echo 'LABEL=usb /mnt/usb ext4 noauto 0 0' >>/etc/fstab
        systemctl daemon-reload; mount /mnt/backup""")
    services.set_up(guest, ["/home/ada"])
    services.start_agent(guest)


def replug_storage(guest: Guest) -> None:
    step("the storage's disk is pulled out while it is mounted")
    guest.run("umount /mnt/backup", "busy", status=32)
    guest.pull_out("backup")
    eventually("the status", lambda: "The backup disk is not mounted" in guest.attempt("nuthatch status")[1])
    guest.plug_in("backup")
    services.check_backup(guest, "after the disk has returned")
    guest.run("nuthatch verify")


def update_copy(guest: Guest, text: str) -> None:
    services.check_backup(guest, text)
    guest.run(command("safety/off-site.md", "&& systemctl stop"), "up to date")
    guest.pull_out("usb")
    guest.plug_in("usb")
    said = guest.run("fsck.ext4 -n /dev/disk/by-label/usb", "clean")
    require("journal recovery" not in said, "The disk was still mounted when it was pulled out.")
    guest.run(
        "mount /mnt/usb && nuthatch dump latest:/home/ada/letter --from-storage /mnt/usb && umount /mnt/usb", text
    )


def add_copy(guest: Guest) -> None:
    step("a copy on a second disk")
    new_disk(guest, "usb")
    guest.run("mount /mnt/usb")
    guest.type(command("safety/off-site.md", "add usb --dir /mnt/usb"))
    guest.run("nuthatch storage copy run usb && umount /mnt/usb")
    update_copy(guest, "for the copy")


def replug_copy(guest: Guest) -> None:
    step("the copy's disk is pulled out while it is mounted")
    guest.run("mount /mnt/usb && nuthatch storage copy run usb")
    guest.pull_out("usb")
    guest.plug_in("usb")
    update_copy(guest, "after the copy has returned")


def replace_copy(guest: Guest) -> None:
    step("a new disk replaces the copy's")
    guest.pull_out("usb")
    new_disk(guest, "usb")
    guest.run("mount /mnt/usb")
    guest.type("nuthatch storage copy add usb --dir /mnt/usb --adopt")
    guest.run("nuthatch storage copy run usb && umount /mnt/usb")
    update_copy(guest, "for the new disk")


def restore_to_stick(guest: Guest) -> None:
    step("a restore to a stick with FAT, and with exFAT")
    new_disk(guest, "stick")
    device = guest.run("realpath /dev/disk/by-label/stick").strip()
    for file_system in ["vfat", "exfat"]:
        guest.run(f"""
            wipefs --all --quiet {device}; mkfs.{file_system} {device} >/dev/null; mount {device} /media
            nuthatch restore latest:/home/ada /media/ada
            diff -r /home/ada /media/ada; umount /media""")


STEPS = [Guest.resume, set_up, replug_storage, add_copy, replug_copy, replace_copy, restore_to_stick]
