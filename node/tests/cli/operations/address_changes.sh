#!/bin/sh
# Renumbers three orchestrators on a network without a default route. address_changes.rs runs it in an empty directory
# and in new mount, network and process namespaces, with the program as its argument. The admin and the storage have
# the host number 254 in each network.
set -eu
program=$1
export NUTHATCH_HOME="$PWD/home" NO_PROXY='*' no_proxy='*'

fail() {
    echo "$*" >&2
    tail -n 5 ./*.log >&2
    exit 1
}

# within SECONDS COMMAND...: repeats the command until it succeeds.
within() {
    deadline=$(($(date +%s) + $1))
    shift
    until "$@" >command.log 2>&1; do
        [ "$(date +%s)" -lt "$deadline" ] || fail "this never succeeded: $*"
        sleep 1
    done
}

# start_at PREFIX [COMMAND]: restarts orchestrator N at the address PREFIXN, after the command has run in its namespace.
orchestrators=
start_at() {
    for process in $orchestrators; do kill "$process"; done
    for process in $orchestrators; do wait "$process" || true; done
    orchestrators=
    for n in 1 2 3; do
        ip netns exec "o$n" sh -ec "ip address flush dev eth; ip address add $1$n/24 dev eth; ${2:-}"
        ip netns exec "o$n" "$program" node run --config "o$n.toml" >"o$n.log" 2>&1 &
        orchestrators="$orchestrators $!"
    done
    for n in 1 2 3; do within 60 grep -q '^listening on' "o$n.log"; done
}

# A token needs a commit, and so a quorum.
commit() { "$program" token create --domain office; }

mount -t tmpfs none /run
ip link set lo up
ip link add lan up type bridge
for network in 0 1 2 3; do ip address add "10.0.$network.254/24" dev lan; done
for n in 1 2 3; do
    ip netns add "o$n"
    ip link add "v$n" type veth peer name eth netns "o$n"
    ip link set "v$n" master lan up
    ip netns exec "o$n" sh -ec 'ip link set lo up; ip link set eth up'
    printf 'data_dir = "%s"\nroles = ["orchestrator"]\n' "$PWD/o$n" >"o$n.toml"
done
mkdir disk
cat >storage.toml <<END
data_dir = "$PWD/storage"
roles = ["storage"]
[storage]
listen = "0.0.0.0:9300"
dir = "$PWD/disk"
names = ["10.0.0.254"]
END
"$program" node run --config storage.toml >storage.log 2>&1 &
within 60 grep -q '^serving' storage.log

start_at 10.0.0.
set --
for n in 1 2 3; do
    within 60 grep -q '^code' "o$n.log"
    set -- "$@" --orchestrator "o$n=10.0.0.$n:7300#$(awk '/^code/ { print $2 }' "o$n.log")"
done
echo 'correct horse battery staple' >passphrase
"$program" cluster init --name office --passphrase-file passphrase "$@"
"$program" storage add main --endpoint https://10.0.0.254:9300/nuthatch/repository \
    --ca-file disk/access/ca.pem --credentials-file disk/access/credentials
"$program" domain create office

# They stay in their network, and find each other through the storage.
start_at 10.0.0.5
within 60 "$program" cluster reconnect 10.0.0.51:7300
within 120 commit

# They move to another network, and have a route to the storage alone.
start_at 10.0.1. 'ip route add 10.0.0.254 via 10.0.1.254'
within 60 "$program" cluster reconnect 10.0.1.1:7300
within 120 commit

# They have no route to any address that they know, so only the admin can tell them their own.
start_at 10.0.2.
within 60 "$program" cluster reconnect 10.0.2.1:7300 10.0.2.2:7300 10.0.2.3:7300
within 60 commit

# The admin reaches them, but they do not reach each other.
start_at 10.0.3. 'ip route add unreachable 10.0.3.0/25'
if "$program" cluster reconnect 10.0.3.1:7300 10.0.3.2:7300 10.0.3.3:7300 >command.log 2>&1; then
    fail "reconnect succeeded although the orchestrators cannot connect"
fi
tr -s '\n ' ' ' <command.log | grep -q 'do not reach the others: o1 at 10.0.3.1:7300' || fail "the error is wrong"
