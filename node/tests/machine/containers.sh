# shellcheck shell=sh
# Backs up a host of real Podman containers with the preset `containers`. The arguments are the program and the case.
# It must run as root in new mount, network and process namespaces, whose end stops the containers and the cluster.
set -eux
program=$1
manual=$(realpath "$(dirname "$0")/../../../docs/backup/containers.md")
to=/var/backups/containers/podman
for directory in /run /srv /var/backups /var/lib /var/log; do
    mount -t tmpfs -o mode=755 none $directory
done
ip link set lo up
mkdir /run/test
cd /run/test
export NUTHATCH_HOME=/run/test/home NUTHATCH_DATA_DIR=/run/test/client NUTHATCH_ACTIONS_DIR=/run/test/actions
export NUTHATCH_TEST_WEAK_KDF=1 NO_PROXY=127.0.0.1 CONTAINERS_CONF=/run/test/podman.conf STORAGE_DRIVER=vfs

nuthatch() {
    "$program" "$@"
}

eventually() {
    for _ in $(seq 600); do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 0.3
    done
    "$@"
}

backup_fails() {
    if nuthatch backup >said 2>&1; then exit 1; fi
    grep -F "$1" said
}

# The images use this machine's programs, so that they need no registry.
make_images() {
    cat >podman.conf <<'END'
[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
netns = "none"
volumes = ["/usr:/usr:ro"]
[engine]
cgroup_manager = "cgroupfs"
events_logger = "none"
lock_type = "file"
runtime = "runc"
[network]
network_backend = "netavark"
END
    mkdir -p image/etc image/usr image/var/lib image/run
    install -d -m 1777 image/tmp image/run/postgresql image/run/mysqld
    cp -a /bin /sbin /lib /lib64 image
    cp -a /etc/passwd /etc/group /etc/alternatives image/etc
    ln -s /run image/var/run
    # As in the official images, the first start initializes the server from the environment.
    cat >image/postgres <<'END'
install -d -o postgres "$PGDATA"
as_postgres="setpriv --reuid postgres --regid postgres --clear-groups"
echo "$POSTGRES_PASSWORD" >/tmp/password
[ -e "$PGDATA/PG_VERSION" ] || $as_postgres initdb --no-sync -U "$POSTGRES_USER" --auth scram-sha-256 --pwfile /tmp/password
echo "CREATE DATABASE $POSTGRES_USER" | $as_postgres postgres --single postgres
exec $as_postgres postgres -c fsync=off -c jit=off
END
    cat >image/mariadb <<'END'
mariadb-install-db --user=mysql --datadir=/var/lib/mysql --skip-test-db --innodb-log-file-size=8M
health="$(cat /proc/sys/kernel/random/uuid)\"&/"
printf '[client]\nuser=healthcheck\npassword=%s\n' "$health" >/var/lib/mysql/.my-healthcheck.cnf
cat >/tmp/init <<SQL
ALTER USER root@localhost IDENTIFIED BY '$(cat "${MARIADB_ROOT_PASSWORD_FILE:-/proc/sys/kernel/random/uuid}")';
CREATE USER healthcheck@localhost IDENTIFIED BY '$health';
CREATE DATABASE shop;
GRANT ALL ON shop.* TO shop@localhost IDENTIFIED BY 'of the shop';
SQL
exec mariadbd --user=mysql --datadir=/var/lib/mysql --innodb-log-file-size=8M --init-file=/tmp/init
END
    tar -C image -cf image.tar .
    podman import --quiet image.tar plain
    version=$(find /usr/lib/postgresql -name postgres | sort -V | tail -n 1 | cut -d / -f 5)
    podman import --quiet --change "ENV PG_MAJOR=$version" --change 'ENV PGDATA=/var/lib/postgresql/data' \
        --change "ENV PATH=/usr/lib/postgresql/$version/bin:/usr/bin" --change 'CMD sh /postgres' image.tar postgres
    podman import --quiet --change 'ENV MARIADB_VERSION=10' --change 'CMD sh /mariadb' image.tar mariadb
}

make_cluster() {
    for name in passphrase access secret; do (umask 077 && echo "this-is-the-$name" >$name); done
    printf 'data_dir = "%s/orchestrator"\nroles = ["orchestrator"]\nlisten = "127.0.0.1:7300"\n' "$PWD" >orchestrator.toml
    printf 'data_dir = "%s/storage"\nroles = ["storage"]\n[storage]\nlisten = "127.0.0.1:9300"\n' "$PWD" >storage.toml
    printf 'access_key_file = "%s/access"\nsecret_key_file = "%s/secret"\n' "$PWD" "$PWD" >>storage.toml
    printf 'data_dir = "%s/client"\nroles = ["client"]\n' "$PWD" >client.toml
    for role in orchestrator storage; do "$program" node run --config $role.toml >$role.log 2>&1 & done
    eventually grep '^serving ' storage.log
    eventually grep '^code ' orchestrator.log
    nuthatch cluster init --name test --orchestrator "one=127.0.0.1:7300#$(sed -n 's/^code //p' orchestrator.log)" \
        --passphrase-file passphrase
    nuthatch storage add main --endpoint http://127.0.0.1:9300 --bucket nuthatch --access-key-file access --secret-key-file secret
    nuthatch domain create all
    nuthatch token create --tag docker --output token
    mkdir /srv/app
    nuthatch policy set cluster 'sources=/srv/ap*' schedule=manual verify=manual jitter=0s on_battery=run
    nuthatch enroll --name host --token-file token --no-start
    nuthatch hook install containers
    nuthatch policy set tag:docker --preset containers
}

# idle NAME OPTION...: starts a container whose program ends on SIGTERM.
idle() {
    name=$1
    shift
    podman run --detach --name "$name" "$@" sh -c 'trap exit TERM; sleep 3000 & wait'
}

is() {
    [ "$(podman inspect --format '{{.State.Status}}' "$1")" = "$2" ]
}

start_postgresql() {
    podman run --detach --name "$1" --env POSTGRES_USER=shop --env "POSTGRES_PASSWORD=it's \$ecret" \
        --volume "$1:/var/lib/postgresql/data" postgres
    eventually in_postgresql "$1" -c 'SELECT 1'
}

in_postgresql() {
    name=$1
    shift
    podman exec --interactive --env "PGPASSWORD=it's \$ecret" "$name" psql -XAtq -U shop -d postgres "$@"
}

start_mariadb() {
    name=$1
    shift
    podman run --detach --name "$name" --volume "$name:/var/lib/mysql" "$@" mariadb
    eventually in_mariadb "$name" -e 'SELECT 1'
}

in_mariadb() {
    name=$1
    shift
    podman exec --interactive "$name" mariadb --user=shop '--password=of the shop' -NB shop "$@"
}

# load EXAMPLE DUMP CONTAINER: runs the manual's commands that load the dump of its container EXAMPLE.
load() {
    awk -v dump="/$1.sql" '/^```/ { if (index(block, dump)) print block; block = ""; next } { block = block $0 "\n" }' "$manual" |
        sed -E "s,docker/$1.sql,podman/$2.sql,; s,docker exec( -i)? $1,podman exec\1 $3,; s,^nuthatch,$program," >load
    grep "$2.sql" load
    bash load
}

# Prints transactions that add a row to each of two tables, so that a dump that mixes two moments has unequal tables.
transfers() {
    set +x
    while [ ! -e finished ]; do
        echo 'BEGIN; INSERT INTO credits VALUES (1); INSERT INTO debits VALUES (1); COMMIT;'
        sleep 0.005
    done
}

dumps() {
    tables='CREATE TABLE credits (x int); CREATE TABLE debits (x int)'
    count='SELECT count(*) FROM credits'
    balance='SELECT (SELECT count(*) FROM credits) - (SELECT count(*) FROM debits)'
    echo of-root >/srv/app/password
    with_password='--env MARIADB_ROOT_PASSWORD_FILE=/password --volume /srv/app/password:/password:ro'
    start_postgresql pg
    # shellcheck disable=SC2086 # it holds several options
    start_mariadb maria $with_password
    start_mariadb random --env MARIADB_ROOT_PASSWORD_HASH=unknown --env MYSQL_USER=shop --env 'MYSQL_PASSWORD=of the shop'
    in_postgresql pg -c "$tables"
    in_mariadb maria -e "$tables"
    in_mariadb random -e "$tables"
    transfers | in_postgresql pg &
    transfers | in_mariadb maria &
    # These have a server's image or its password, but no server.
    idle client postgres
    mkdir /srv/app/files '/srv/left out' /srv/films /srv/scratch
    ln -s app/files /srv/link
    idle app --env POSTGRES_PASSWORD=x --volume /srv/link:/a --volume '/srv/left out:/b' --volume /srv/films:/c:ro plain
    idle cache --label nuthatch.mounts=ignore --volume /srv/scratch:/a plain

    nuthatch backup >said 2>&1
    [ "$(grep '^Warning' said)" = \
        'Warning: The container app writes to /srv/left out, which is not backed up. Add it to the sources.' ]
    nuthatch schedule status | grep 'writes to /srv/left out'
    [ "$(cd $to && echo ./*.sql)" = './maria.sql ./pg.sql ./random.sql' ]
    [ "$(stat -c %a $to/.. $to/pg.sql $to/app.json | paste -s)" = "$(printf '700\t600\t600')" ]
    grep 'CREATE TABLE .debits' $to/random.sql
    podman rm --force --time 0 random client cache
    sleep 1
    touch finished

    start_postgresql new-pg
    load db pg new-pg
    if load db pg new-pg; then exit 1; fi
    [ "$(in_postgresql new-pg -c "$balance")" = 0 ]
    [ "$(in_postgresql new-pg -c "$count")" -gt 0 ]
    [ "$(in_postgresql new-pg -c "$count")" -lt "$(in_postgresql pg -c "$count")" ]
    # shellcheck disable=SC2086
    start_mariadb new-maria $with_password --env MARIADB_ROOT_PASSWORD=of-root
    load shop maria new-maria
    podman exec new-maria mariadb --defaults-extra-file=/var/lib/mysql/.my-healthcheck.cnf -e 'SELECT 1'
    [ "$(in_mariadb new-maria -e "$balance")" = 0 ]
    [ "$(in_mariadb new-maria -e "$count")" -gt 0 ]
    [ "$(in_mariadb new-maria -e "$count")" -lt "$(in_mariadb maria -e "$count")" ]
    podman rm --force --time 0 new-pg new-maria

    # The server was upgraded, but its table of events was not.
    podman exec maria mariadb -pof-root -e 'ALTER TABLE mysql.event DROP COLUMN body_utf8; FLUSH TABLES'
    nuthatch backup

    # A failed dump fails the run. The snapshot has the previous dump, and the other dumps and files are current.
    cp $to/maria.sql previous
    echo new >/srv/app/files/photo
    in_postgresql pg -c 'CREATE TABLE later (x int)'
    in_mariadb maria -e 'CREATE VIEW broken AS SELECT * FROM debits; DROP TABLE debits'
    backup_fails 'cannot dump the container maria'
    nuthatch dump latest:$to/maria.sql | cmp - previous
    nuthatch dump latest:$to/pg.sql | grep 'CREATE TABLE public.later'
    [ "$(nuthatch dump latest:/srv/app/files/photo)" = new ]
    env -u NUTHATCH_HOME HOME=/run/test "$program" status | grep 'cannot dump the container maria.*its dump is from'
    [ "$(nuthatch client show host | awk '/^health/ { print $2 }')" = failing ]
    echo changed >/srv/app/password
    backup_fails "must have root's current password"
    podman rm --force --time 0 maria
    idle odd --label 'nuthatch.dump=; touch /run/test/ran' plain
    backup_fails 'the container odd has an unknown value'
    [ ! -e ran ]
    podman rm --force --time 0 odd

    # So does the dump of a container that is gone, and the warning ends when its advice is followed.
    nuthatch backup 2>&1 | grep "^Warning: $to/maria.sql is from"
    rm $to/maria.sql $to/random.sql
    nuthatch policy set tag:docker 'sources+=/srv/left out'
    nuthatch backup >said 2>&1
    if grep Warning said; then exit 1; fi
    [ "$(cd $to && echo ./*)" = './app.json ./pg.json ./pg.sql' ]

    # Servers in other images are found by their processes. Only one that has had a dump fails the run.
    podman run --detach --name other --env POSTGRES_USER=shop --env "POSTGRES_PASSWORD=it's \$ecret" --env PGDATA=/data \
        --env "PATH=/usr/lib/postgresql/$version/bin:/usr/bin" plain sh /postgres
    for server in mysqld mongod; do
        podman run --detach --name $server plain sh -c "cp /usr/bin/sleep /$server && exec /$server 3000"
    done
    eventually in_postgresql other -c 'SELECT 1'
    nuthatch backup >said 2>&1
    nuthatch dump latest:$to/other.sql | grep 'CREATE ROLE shop'
    [ "$(sed -n 's/^Warning: The database in the container \([a-z]*\) is not dumped.*/\1/p' said | xargs)" = 'mongod mysqld' ]
    in_postgresql other -c "ALTER ROLE shop PASSWORD 'changed'"
    backup_fails 'cannot dump the container other'
}

start_agent() {
    "$program" node run --config client.toml >>client.log 2>&1 &
    agent=$!
}

stops() {
    # Its volume says whether it runs. It takes its time to stop while the file `slow` exists.
    podman run --detach --name app --label nuthatch.stop=true --stop-timeout 300 --volume /srv/app:/data plain sh -c '
        trap "echo stopping >/data/state; while [ -e /data/slow ]; do sleep 0.1; done; echo stopped >/data/state; exit" TERM
        echo running >/data/state; sleep 3000 & wait'
    idle other plain
    idle retired --label nuthatch.stop=true plain
    podman stop --time 0 retired
    started=$(podman inspect --format '{{.State.StartedAt}}' other)
    eventually grep running /srv/app/state

    nuthatch backup
    [ "$(nuthatch dump latest:/srv/app/state)" = stopped ]
    is app running

    # A stop would unmount this volume, until its directory is a source itself.
    mkdir /srv/photos
    echo cat >/srv/photos/cat
    podman volume create --opt type=none --opt o=bind --opt device=/srv/photos photos
    idle album --label nuthatch.stop=true --volume photos:/data plain
    volumes=/var/lib/containers/storage/volumes
    nuthatch policy set tag:docker sources+=$volumes
    nuthatch backup 2>&1 | grep '^Warning: The container album is paused'
    [ "$(nuthatch dump latest:$volumes/photos/_data/cat)" = cat ]
    is album running
    podman stop album
    nuthatch backup 2>&1 | grep '^Warning: The volume photos is not backed up'
    podman start album
    nuthatch policy set tag:docker sources+=/srv/photos
    nuthatch backup >said 2>&1
    if grep Warning said; then exit 1; fi
    podman rm --force --time 0 album

    # A stop would delete this one.
    idle brief --rm --label nuthatch.stop=true plain
    backup_fails 'the container brief was started with --rm'
    is brief running
    podman rm --force --time 0 brief

    # A container that cannot start fails the backup, and is not forgotten.
    mkdir /srv/disk
    idle fragile --label nuthatch.stop=true --volume /srv/disk:/a:ro plain
    printf '#!/bin/sh\nrmdir /srv/disk\n' | install /dev/stdin actions/detach
    nuthatch policy set tag:docker before+=detach
    backup_fails 'is still stopped'
    is app running
    mkdir /srv/disk
    nuthatch hook run start-containers
    is fragile running
    podman rm --force --time 0 fragile

    # The agent is killed while the container is stopped.
    printf '#!/bin/sh\ntouch /run/test/waiting\nexec sleep 3000\n' | install /dev/stdin actions/wait
    nuthatch policy set tag:docker before-=detach before+=wait
    start_agent
    nuthatch order back-up client:host
    eventually test -e waiting
    is app exited
    kill -KILL $agent
    wait $agent || true
    nuthatch policy set tag:docker before-=wait
    nuthatch order pause client:host --for 1h
    start_agent
    eventually is app running
    eventually grep running /srv/app/state
    kill $agent
    wait $agent

    # A backup is interrupted while the container is stopping.
    touch /srv/app/slow
    "$program" backup &
    backup=$!
    eventually grep stopping /srv/app/state
    kill $backup
    sleep 3
    rm /srv/app/slow
    wait $backup || true
    eventually grep running /srv/app/state
    is app running

    is retired exited
    [ "$(podman inspect --format '{{.State.StartedAt}}' other)" = "$started" ]
}

# Their control groups would outlast the namespaces.
trap 'podman rm --all --force --time 0 >/dev/null' EXIT
make_images
make_cluster
"$2"
