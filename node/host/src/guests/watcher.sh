# shellcheck shell=sh
# Begins the backup job of one guest, and ends it when standard input closes, however the backup has ended.
#   sh -c "$(cat watcher.sh)" nuthatch-watcher UUID DIRECTORY [SCRATCH RESERVED_BYTES]...
# It prints "ready" once it is the guest's only watcher, and has ended what an earlier one left. It then reads the job's
# XML as one line, and prints "frozen" or "running". Any other line is an error message.
trap '' HUP INT PIPE TERM
guest=$1 directory=$2
shift 2
frozen=$directory/nuthatch.frozen
ask() { virsh --quiet "$@" </dev/null 9<&-; }
# The first question spares libvirt's log the error of the second.
has_job() { ask domjobinfo "$guest" | grep -q Backup && ask backup-dumpxml "$guest" 2>/dev/null | grep -qF "/nuthatch.nbd"; }
is_thawed() { ask qemu-agent-command "$guest" '{"execute":"guest-fsfreeze-status"}' 2>/dev/null | grep -q thawed; }
thaw() { [ ! -e "$frozen" ] || { { ask domfsthaw "$guest" >/dev/null || is_thawed; } && rm -f "$frozen"; }; }

# Fails if it must be repeated, as while libvirt restarts.
try_release() {
    ask domstate "$guest" >/dev/null || return
    thaw
    if has_job; then
        had_job=yes
        ask domjobabort "$guest" >/dev/null
        ! has_job || return
    fi
    # QEMU pauses a guest whose scratch file cannot grow.
    case $had_job$(ask domstate --reason "$guest" || echo unknown) in
        *unknown) return 1 ;;
        yes*'I/O error'*) ask resume "$guest" >/dev/null || return ;;
    esac
    [ ! -e "$frozen" ]
}

# libvirt removes the directory when the guest stops.
release() {
    tries=0
    until try_release 2>/dev/null || [ ! -d "$directory" ] || [ "$((tries += 1))" -gt "$1" ]; do
        if [ "$tries" -gt 10 ]; then sleep 2; else sleep 0.1; fi
    done
}

is_space_low() {
    while [ $# -gt 0 ]; do
        space=$(stat -f -c '%a %S' "${1%/*}/") && [ "$((${space% *} * ${space#* }))" -lt "$2" ] && return
        shift 2
    done
    return 1
}

remove_scratch() {
    while [ $# -gt 0 ]; do
        rm -f "$1"
        shift 2
    done
}

# systemd kills all processes of a unit that has failed, so this one moves to a scope of its own.
if [ "${INVOCATION_ID:-}" ]; then
    if [ "$(id -u)" = 0 ]; then bus=--system; else bus=--user; fi
    busctl "$bus" call org.freedesktop.systemd1 /org/freedesktop/systemd1 org.freedesktop.systemd1.Manager \
        StartTransientUnit 'ssa(sv)a(sa(sv))' "nuthatch-watcher-$$.scope" fail 1 PIDs au 1 $$ 0 >/dev/null 2>&1 </dev/null
fi

[ -r "$directory" ] || { echo "this account cannot read $directory" && exit; }
exec 9<"$directory"
flock -w "${LOCK_TIMEOUT:-0}" 9 || { echo "another backup is reading the guest" && exit; }
had_job=
release 20
remove_scratch "$@"
echo ready
read -r job || exit

# A guest that somebody else has frozen stays so. The marker outlasts a failure, after which the guest may be frozen
# all the same, and lets a later watcher thaw it if this one dies too.
state=running
if is_thawed && touch "$frozen" 2>/dev/null && ask domfsfreeze "$guest" >/dev/null 2>&1; then state=frozen; fi
if error=$(printf %s "$job" | virsh --quiet backup-begin "$guest" /dev/stdin 2>&1 9<&-); then
    had_job=yes
    thaw 2>/dev/null || release 10
    (
        until is_space_low "$@"; do sleep 0.25; done
        release 10
    ) </dev/null >/dev/null 2>&1 9<&- &
    guard=$!
    echo "$state"
    cat >/dev/null
    kill -KILL "$guard" 2>/dev/null
else
    printf '%s\n' "$error" | tr '\n' ' '
    echo
fi
release 1800
