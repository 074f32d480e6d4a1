# These functions create the layout, and the commands after them run the restore.
# shellcheck shell=sh disable=SC2154,SC2317 # the first part sets variables and calls functions
set -eu
umask 022
PATH=$PATH:/usr/sbin:/sbin
root=/mnt/system
# This file exists while the restore is unfinished, so that a second run can tell it from a system that is in use.
unfinished=$root/.nuthatch-unfinished
status=0

fail() {
    note "$@"
    exit 1
}

unsupported() { # MOUNT_POINT
    fail "This script cannot create the file system of $1. Create all file systems yourself, with the UUIDs at the top" \
        "of the script, mount them at and below $root, and run it again."
}

check_programs() {
    for program; do
        command -v "$program" >/dev/null || fail "This rescue system lacks the program $program. Install it."
    done
}

check_disk() { # DISK BYTES SECTOR_BYTES
    signatures=$(wipefs --no-act "$1")
    [ -z "$signatures" ] ||
        fail "$1 is not blank. Check with lsblk that it is the right disk. To erase it, run: wipefs --all $1"
    [ "$(blockdev --getsize64 "$1")" -ge "$2" ] ||
        fail "$1 is smaller than the $2 bytes that the layout needs. Use a larger disk, or reduce the sizes in this script."
    [ "$(blockdev --getss "$1")" = "$3" ] ||
        fail "$1 does not have sectors of $3 bytes. Use another disk, or convert the partition table in this script."
}

partition() { # DISK NUMBER
    case $1 in
    *[0-9]) echo "$1p$2" ;;
    *) echo "$1$2" ;;
    esac
}

await_partitions() { # DISK
    # udev may be reading the table at the same time. A partition that is missing fails the next command.
    udevadm settle 2>/dev/null || true
    partx --update "$1" 2>/dev/null || true
    udevadm settle 2>/dev/null || true
}

create_subvolume() { # DEVICE PATH
    mount_at / -t btrfs "$1"
    mkdir -p "$(dirname "$root$2")"
    btrfs subvolume create "$root$2"
    umount "$root"
}

set_default_subvolume() { # DEVICE PATH
    mount_at / -t btrfs "$1"
    btrfs subvolume set-default "$root$2"
    umount "$root"
}

# New subvolumes have other ids, except for the top level, which is 5 or 0. A mount by an old id stops the boot.
check_subvolume_ids() {
    ! grep -Eqs '^[^#]*subvolid=[0-9]{2}' "$root/etc/fstab" ||
        incomplete "The ids of the Btrfs subvolumes have changed. Before you reboot, remove each option subvolid= from" \
            "$root/etc/fstab, and name the subvolume with subvol= instead, as \`findmnt -R $root\` shows it."
}

mount_at() { # MOUNT_POINT ARGUMENT...
    point=$root$1
    shift
    mkdir -p "$point"
    mount "$@" "$point"
}

in_new_system() { # COMMAND...
    # shellcheck disable=SC2016 # the inner shell expands them
    unshare --mount sh -ec 'for name in dev proc run sys; do mount --rbind "/$name" "$0/$name"; done; exec chroot "$0" "$@"' \
        "$root" "$@"
}

# A second run does not check the disks, and their names may have changed with a reboot.
install_boot_code() { # PROGRAM DISK
    for source in $(findmnt --submounts --noheadings --nofsroot --raw --output SOURCE "$root"); do
        if lsblk --inverse --noheadings --raw --paths --output NAME "$source" 2>/dev/null | grep -qxF "$(readlink -f "$2")"; then
            in_new_system "$1" --target=i386-pc "$2"
            return
        fi
    done
    fail "$2 holds no file system that is mounted at or below $root, so it gets no boot loader. Name the right disk."
}

# Lets the key file that /etc/crypttab names open a new LUKS volume.
add_key_file() { # NAME DEVICE
    [ -f "$root/etc/crypttab" ] || return 0
    while read -r name _ file _ <&3; do
        if [ "$name" = "$1" ] && [ -f "$root/$file" ]; then
            echo "Adding the key file $file to the encrypted volume $1"
            cryptsetup luksAddKey "$2" "$root/$file"
        fi
    done 3<"$root/etc/crypttab"
}

[ "$(id -u)" = 0 ] || fail "Run this script as root."
named=' '
for number in $(seq "$disks"); do
    [ -b "${1:-}" ] || fail "Name $disks disk(s) first, as the top of this script describes. '${1:-}' is not a block device."
    disk=$(readlink -f "$1")
    case $named in *" $disk "*) fail "$disk is named twice." ;; esac
    named="$named$disk "
    eval "disk$number=\$disk"
    shift
done
[ ! -b "${1:-}" ] || fail "The system had only $disks disk(s), so leave out $1."
check_programs nuthatch awk blkid chroot findmnt mountpoint unshare xargs
[ "$firmware" != UEFI ] || [ -d /sys/firmware/efi ] || fail "The system booted with UEFI. Boot the rescue system with UEFI too."

if ! mountpoint -q "$root"; then
    check_layout
    # A second run must not restore into some of the file systems only.
    trap 'umount --recursive "$root" 2>/dev/null' EXIT
    trap 'exit 1' HUP INT TERM
    create_layout
    mount_layout
    trap - EXIT HUP INT TERM
elif [ -e "$root/etc/passwd" ] && [ ! -e "$unfinished" ]; then
    fail "$root already holds a system, and nothing was changed."
fi

# After a power failure, a file may have its length and time without its content, and this rescue system may be a new one.
overwrite=if-changed
[ ! -e "$unfinished" ] || overwrite=always
: >"$unfinished"
prepare_other_mounts
set -f
IFS=$newline
# shellcheck disable=SC2086 # each line is one option
set -- $exclusions "$@"
unset IFS
set +f
nuthatch recover --to "$root" --new-system --overwrite "$overwrite" --trust-directories --yes "$@" || status=$?
case $status in
0) ;;
3) incomplete "Some files were not restored. To try them again before you reboot, run \`touch $unfinished\` and repeat this command." ;;
*) fail "The restore has failed. Correct the cause and repeat this command, which continues." ;;
esac

# This list names the old disks by their serial numbers, and LVM would ignore the new ones.
[ ! -f "$root/etc/lvm/devices/system.devices" ] || mv "$root/etc/lvm/devices/system.devices" "$root/etc/lvm/devices/system.devices.old"
[ ! -f "$root/etc/selinux/config" ] || : >"$root/.autorelabel"
make_bootable
check_subvolume_ids
explain_other_mounts
check_tables
rm "$unfinished"
sync
if [ "$status" = 0 ]; then
    echo "The system is restored. Remove the rescue medium, and reboot."
else
    note "The system is not ready. Follow the messages above before you reboot."
fi
exit "$status"
