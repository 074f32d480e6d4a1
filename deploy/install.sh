#!/bin/sh
# Downloads the static Linux program for this machine, verifies its checksum, and installs it. In /usr/local/bin of a
# machine with systemd, it also installs the units, so that `nuthatch setup` and `nuthatch enroll` outlast a reboot.
#
#     sh install.sh URL [DIRECTORY]
#
# URL is the directory of one release, which has the programs and SHA256SUMS. DIRECTORY is /usr/local/bin for root, and
# ~/.local/bin for other users.
set -eu
fail() {
    echo "$1" >&2
    exit "${2:-1}"
}
[ $# = 1 ] || [ $# = 2 ] || fail "usage: sh install.sh URL [DIRECTORY]" 2
url=${1%/}
if [ "$(id -u)" = 0 ]; then directory=${2:-/usr/local/bin}; else directory=${2:-$HOME/.local/bin}; fi

download() { # NAME
    if command -v curl >/dev/null; then
        curl --fail --silent --show-error --location --output "$work/$1" "$url/$1"
    elif command -v wget >/dev/null; then
        wget -q -O "$work/$1" "$url/$1"
    else
        fail "The download needs curl or wget. Install one of them."
    fi || fail "$url/$1 cannot be downloaded. Check the address of the release."
}

# Downloads the file whose name ends with a text, and sets $name. Returns 1 if the release has none.
download_verified() { # ENDING
    entry=$(grep -E -m 1 "^[0-9a-f]{64}  nuthatch-[0-9A-Za-z.+-]+-$1\$" "$work/SHA256SUMS") || return 1
    name=${entry#*  }
    download "$name"
    [ "$(cd "$work" && sha256sum "$name")" = "$entry" ] ||
        fail "$name does not match its checksum, so nothing was installed. Run this command again."
}

# The units run /usr/local/bin/nuthatch, and would hide those of the Debian package.
can_use_units() {
    [ "$(id -u)" = 0 ] && [ "${directory%/}" = /usr/local/bin ] && [ -d /run/systemd/system ] &&
        [ ! -e /usr/lib/systemd/system/nuthatch-client.service ]
}

install_units() {
    install -d -m 755 /usr/local/lib/systemd/system /etc/nuthatch /etc/nuthatch/actions
    install -m 644 "$work"/systemd/* /usr/local/lib/systemd/system
    for config in client.toml orchestrator.toml; do
        [ -e "/etc/nuthatch/$config" ] || install -m 644 "$work/examples/$config" /etc/nuthatch
    done
    systemctl daemon-reload
    systemctl try-restart 'nuthatch-copy@*.service' 'nuthatch-remote@*.service' \
        nuthatch-client nuthatch-orchestrator nuthatch-storage nuthatch-web
}

[ "$(uname -s)" = Linux ] || fail "This installer is for Linux. Download the file for your system from $url."
case $(uname -m) in
arm64) machine=aarch64 ;;
armv7l | armv8l) machine=armv7 ;;
*) machine=$(uname -m) ;;
esac

if ! mkdir -p "$directory" || [ ! -w "$directory" ]; then
    fail "$directory is not writable. Name another directory after the URL."
fi
# The last step is a rename within this directory, so an interruption leaves the old program in place.
work=$(mktemp -d "$directory/.nuthatch.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM

download SHA256SUMS
units=
if can_use_units && download_verified systemd.tar; then
    command -v tar >/dev/null || fail "The systemd units need tar, so nothing was installed. Install tar, and run this command again."
    tar -x -f "$work/$name" -C "$work" || fail "$name cannot be unpacked, so nothing was installed."
    units=yes
fi
download_verified "linux-$machine" || fail "This release has no program for $machine. Build one from the source."

chmod 755 "$work/$name"
version=$("$work/$name" --version) || fail "$name does not run on this machine. Build the program from the source."
mv -f "$work/$name" "$directory/nuthatch"
echo "Installed $version as $directory/nuthatch."
if [ -n "$units" ]; then
    install_units
    echo "Installed its systemd units. The services that you set up will start at boot."
else
    echo "No systemd units were installed. For backups after a reboot, see \"Start at boot\" in docs/start/install.md."
fi
case :$PATH: in
*:"$directory":*) ;;
*) echo "Add $directory to your PATH to run it by name." ;;
esac
