# The rest of this file is the same for every machine. These functions account for the old system's mounts and tables.
# shellcheck shell=sh disable=SC2154,SC2317 # the first part sets variables and calls functions
newline='
'
# The options of `recover` that leave out the contents of other mounts, and their mount points, one on each line.
exclusions=
left_out=

note() { printf 'restore-system: %s\n' "$*" >&2; }

incomplete() {
    note "$@"
    status=3
}

# Keeps the files of a mount out of the file system below it, unless something was mounted in its place.
leave_out() { # MOUNT_POINT PATTERN
    ! mountpoint -q "$root$1" || return 0
    exclusions=$exclusions--exclude=$2$newline
    left_out=$left_out$1$newline
}

is_left_out() { printf %s "$left_out" | grep -qxF -- "$1"; }

explain_share() { # MOUNT_POINT ORIGIN
    ! is_left_out "$1" ||
        note "$1 was a mount of $2, so its files were not restored. To get those that were backed up, use" \
            "\`nuthatch restore latest:PATH DIRECTORY\`."
}

# Unlike the files of a share, these may exist nowhere else.
explain_local() { # MOUNT_POINT ORIGIN
    ! is_left_out "$1" ||
        incomplete "$1 was a mount of $2, which this script does not create, so its files were not restored. Attach" \
            "its disks, or make a place for the files and use \`nuthatch restore latest:PATH DIRECTORY\`."
}

# The backup has the files of this bind mount only under its mount point, so they are restored through it.
bind_at() { # MOUNT_POINT SOURCE
    mountpoint -q "$root$1" || { mkdir -p "$root$2" && mount_at "$1" --bind "$root$2"; }
}

check_bind() { # MOUNT_POINT SOURCE
    ! is_left_out "$1" || [ -e "$root$2" ] ||
        incomplete "$1 was a bind mount of $2, which the backup lacks. Restore the first into the second with" \
            "\`nuthatch restore latest:MOUNT_POINT ${root}SOURCE\`."
}

tag_of() { blkid --cache-file /dev/null --output value --match-tag "$1" "$2" || true; }

# Prints the devices that a name of fstab or crypttab will mean after the boot. A kernel name such as /dev/sda2 may then
# mean any disk, so it has none.
devices_named() { # NAME
    case $1 in
    /dev/disk/by-uuid/*) devices_named "UUID=${1##*/}" ;;
    /dev/disk/by-partuuid/*) devices_named "PARTUUID=${1##*/}" ;;
    ID=*) devices_named "/dev/disk/by-id/${1#ID=}" ;;
    /dev/*/*) [ ! -b "$1" ] || readlink -f "$1" ;;
    [A-Z]*=*) blkid --cache-file /dev/null --output device --match-token "$1" | xargs -r readlink -f ;;
    esac
}

is_device_name() {
    case $1 in
    /dev/zram*) return 1 ;;
    /dev/* | UUID=* | LABEL=* | PARTUUID=* | PARTLABEL=* | ID=*) return 0 ;;
    *) return 1 ;;
    esac
}

has_option() { # OPTIONS OPTION...
    listed=,$1,
    shift
    for option; do
        case $listed in *",$option,"* | *",$option="*) return 0 ;; esac
    done
    return 1
}

mounted_at() { findmnt --noheadings --nofsroot --output "$2" --mountpoint "$root$1" | tail -n 1; }

# The table is $table, and the line is $line. The first change saves the table as it was restored.
rename_device() { # FIELD OLD NEW
    [ -e "$root$table.before-restore" ] || cp -p "$root$table" "$root$table.before-restore"
    escaped=$(printf '%s\n' "$3" | sed 's/[\\|&]/\\&/g')
    sed -i -E "${line}s|[^[:space:]]+|$escaped|$1" "$root$table"
    printf '%s\n' "In $table, $2 is now $3."
    [ "$table" != /etc/crypttab ] || stale_boot="/etc/crypttab has changed"
}

# Checks a device that is not mounted, and corrects its name if the new disks have it under another.
has_device() { # FIELD NAME MAY_BE_BLANK
    lasting=$2
    [ -n "$(devices_named "$2")" ] || lasting=$(lasting_name "$2")
    device=$(devices_named "$lasting" | head -n 1)
    [ -n "$device" ] || return 1
    [ "$3" = true ] || [ -n "$(tag_of TYPE "$device")" ] || return 1
    [ "$lasting" = "$2" ] || rename_device "$1" "$2" "$lasting"
}

report_missing() { # NAME OPTIONS
    if has_option "$2" nofail noauto; then
        note "Line $line of $table names $1, which this machine lacks. The system boots without it."
    else
        incomplete "Line $line of $table names $1, which is missing or blank, and the boot would wait for it. Correct" \
            "that line in $root$table, or add the option nofail."
    fi
}

is_in_crypttab() { # NAME
    [ -f "$root/etc/crypttab" ] && awk '{ print "/dev/mapper/" $1 }' "$root/etc/crypttab" | grep -qxF -- "$1"
}

check_mounted() { # NAME MOUNT_POINT TYPE DEVICE
    devices_named "$1" | grep -qxF "$(readlink -f "$4")" || rename_device 1 "$1" "UUID=$(tag_of UUID "$4")"
    actual=$(mounted_at "$2" FSTYPE)
    has_option "$3" '' auto "$actual" ||
        incomplete "Line $line of $table expects $3 at $2, which is now $actual. Correct that line in $root$table."
}

# The boot does not depend on shares and swap files, but it does on an image file.
check_without_device() { # NAME TYPE OPTIONS
    [ "${1#/dev/}" = "$1" ] || return 0
    case $2 in
    swap) [ -e "$root$1" ] || note "The swap file $1 was not backed up. Create it again after the boot." ;;
    cifs | smb3 | fuse* | mergerfs) ;;
    *) [ "${1#/}" = "$1" ] || [ -e "$root$1" ] || report_missing "$1" "$3" ;;
    esac
}

check_fstab_line() { # NAME MOUNT_POINT TYPE OPTIONS
    # systemd creates both directories of a bind mount.
    ! has_option "$4" bind rbind || return 0
    mounted=$(mounted_at "$2" SOURCE)
    if ! is_device_name "$1"; then
        check_without_device "$1" "$3" "$4"
    elif [ "${mounted#/dev/}" != "$mounted" ]; then
        check_mounted "$1" "$2" "$3" "$mounted"
    elif ! is_in_crypttab "$1" && ! has_device 1 "$1" false; then
        report_missing "$1" "$4"
    elif is_left_out "$2"; then
        incomplete "$2 was not mounted when the layout was recorded, so its files were not restored. If its disk is" \
            "new, restore them after the boot with \`nuthatch restore\`."
    fi
}

check_crypttab_line() { # VOLUME NAME KEY_FILE OPTIONS
    if is_device_name "$2" && has_option "$4" swap tmp plain; then
        # Such a volume is formatted at the boot, even with nofail, and the name may then mean another disk.
        has_device 2 "$2" true ||
            incomplete "Line $line of $table names $2, which is not on the new disks, and the boot may overwrite" \
                "whatever has that name. Correct or remove that line in $root$table."
    elif is_device_name "$2"; then
        has_device 2 "$2" false || report_missing "$2" "$4"
    else
        [ -e "$root$2" ] || report_missing "$2" "$4"
    fi
    case $3 in
    /dev/* | *:*) ;;
    /*) [ -e "$root$3" ] || has_option "$4" keyscript || report_missing "$3" "$4" ;;
    esac
}

# Calls a function with the first four fields of each line of a table.
check_table() { # TABLE FUNCTION
    table=$1
    if [ -L "$root$table" ]; then
        incomplete "$table is a symbolic link, so it was not checked. Compare its devices with \`lsblk --fs\`."
    elif [ -f "$root$table" ]; then
        line=0
        while read -r first second third fourth _ <&3; do
            line=$((line + 1))
            case $first in '' | '#'*) continue ;; esac
            "$2" "$(unquoted "$first")" "$(unquoted "$second")" "$third" "$fourth"
        done 3<<END
$(cat "$root$table")
END
    fi
}

unquoted() { printf '%s\n' "$1" | sed 's/\\040/ /g; s/"//g'; }

# The boot menu and the initial RAM disk name these file systems by their UUIDs.
check_boot_device() { # MOUNT_POINT UUID
    [ "$(tag_of UUID "$(mounted_at "$1" SOURCE)")" = "$2" ] || stale_boot="the file system of $1 has another UUID"
}

# The initial RAM disk assembles only the arrays that mdadm.conf lists, and a new array has a new id.
check_arrays() {
    command -v mdadm >/dev/null || return 0
    arrays=$(cat "$root/etc/mdadm/mdadm.conf" "$root/etc/mdadm.conf" 2>/dev/null | grep '^ARRAY') || return 0
    for uuid in $(mdadm --detail --scan | grep -o 'UUID=[0-9a-f:]*'); do
        case $arrays in
        *"$uuid"*) ;;
        *) stale_boot="mdadm.conf lacks the array with $uuid, so give it the lines of \`mdadm --detail --scan\`" ;;
        esac
    done
}

# Corrects the names of devices that have changed, and reports whatever else would stop the boot.
check_tables() {
    stale_boot=
    check_table /etc/crypttab check_crypttab_line
    check_table /etc/fstab check_fstab_line
    check_boot_devices
    check_arrays
    [ -z "$stale_boot" ] ||
        incomplete "The system may not boot: $stale_boot. Before you reboot, rebuild the initial RAM disk and the boot" \
            "menu, as the manual's page whole-system.md describes."
}
