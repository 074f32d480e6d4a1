# shellcheck shell=sh
# Backs up running database servers without a hook or setting. The arguments are the program and the case.
# It must run as root in new mount, network and process namespaces, whose end stops the servers and the cluster.
set -eux
program=$1
rounds=${NUTHATCH_TEST_ROUNDS:-50}
for directory in /run /srv /var/lib /var/log; do
    mount -t tmpfs -o mode=755 none $directory
done
ip link set lo up
mkdir /run/test /srv/db
install -d -m 1777 /run/live /run/restored
cd /run/test
export NUTHATCH_HOME=/run/test/home NUTHATCH_DATA_DIR=/run/test/client NUTHATCH_TEST_WEAK_KDF=1 NO_PROXY=127.0.0.1
PATH=$(dirname "$(find /usr/lib/postgresql -name initdb | sort -V | tail -n 1)"):$PATH

nuthatch() {
    "$program" "$@" </dev/null
}

eventually() {
    for _ in $(seq 600); do
        if "$@" >/dev/null 2>&1; then return; fi
        sleep 0.1
    done
    "$@"
}

make_cluster() {
    for name in passphrase access secret; do (umask 077 && echo "this-is-the-$name" >$name); done
    printf 'data_dir = "%s/orchestrator"\nroles = ["orchestrator"]\nlisten = "127.0.0.1:7300"\n' "$PWD" >orchestrator.toml
    printf 'data_dir = "%s/storage"\nroles = ["storage"]\n[storage]\nlisten = "127.0.0.1:9300"\n' "$PWD" >storage.toml
    printf 'access_key_file = "%s/access"\nsecret_key_file = "%s/secret"\n' "$PWD" "$PWD" >>storage.toml
    for role in orchestrator storage; do "$program" node run --config $role.toml >$role.log 2>&1 & done
    eventually grep '^serving ' storage.log
    eventually grep '^code ' orchestrator.log
    nuthatch cluster init --name test --orchestrator "one=127.0.0.1:7300#$(sed -n 's/^code //p' orchestrator.log)" \
        --passphrase-file passphrase
    nuthatch storage add main --endpoint http://127.0.0.1:9300 --bucket nuthatch --access-key-file access --secret-key-file secret
    nuthatch domain create all
    nuthatch token create --output token
    nuthatch policy set cluster sources=/srv/db schedule=manual verify=manual jitter=0s on_battery=run
    nuthatch enroll --name host --token-file token --no-start
}

# back_up_and_restore [PATH]: makes a backup of /srv/db that has no problem, and restores it to /srv/out.
back_up_and_restore() {
    nuthatch backup "$@" --json >backup.json
    rm -rf /srv/out
    nuthatch restore "$(jq -r .snapshot backup.json):/srv/db" /srv/out 2>restore.log
}

# is_reported WORDS ARGUMENT...: checks that a backup exits with 3, and gives this reason.
is_reported() {
    words=$1
    shift
    status=0
    nuthatch backup "$@" >said 2>&1 || status=$?
    cat said >&2
    [ $status = 3 ]
    grep -F "$words" said
}

# Runs a check after each of many backups, by policy and of a named path in turn.
judge_many_backups() {
    for round in $(seq "$rounds"); do
        if [ $((round % 2)) = 0 ]; then back_up_and_restore; else back_up_and_restore /srv/db; fi
        "$1"
    done
}

as_postgres() {
    setpriv --reuid postgres --regid postgres --clear-groups "$@"
}

# sql SOCKET-DIRECTORY STATEMENT
sql() {
    as_postgres psql -XAtq -v ON_ERROR_STOP=1 -h "/run/$1" -c "$2" postgres
}

# start_postgresql SOCKET-DIRECTORY ORIGIN: starts a server that sees ORIGIN at /srv/db, as in a container.
start_postgresql() {
    # shellcheck disable=SC2016 # the inner shell expands them
    unshare --mount sh -ec 'mount --bind "$2" /srv/db
        setpriv --reuid postgres --regid postgres --clear-groups pg_ctl start -D /srv/db/data -l "/run/$1/log" -o "-k /run/$1"' \
        sh "$@" || { tail "/run/$1/log" >&2 && exit 1; }
}

stop_postgresql() {
    as_postgres pg_ctl stop -m immediate -D "$1/data"
}

# The server's WAL and a tablespace lie outside its directory, and are read before it. It recycles its WAL quickly.
make_postgresql() {
    install -d -o postgres -m 700 /srv/db/data /srv/db/a-space /srv/db/a-wal
    as_postgres initdb --no-sync --auth peer --wal-segsize 1 --waldir /srv/db/a-wal /srv/db/data
    printf '%s\n' "listen_addresses = ''" 'fsync = off' 'shared_buffers = 1MB' 'min_wal_size = 2MB' 'max_wal_size = 4MB' \
        >>/srv/db/data/postgresql.conf
    start_postgresql live /srv/db
    sql live "CREATE TABLESPACE space LOCATION '/srv/db/a-space'"
    sql live 'CREATE EXTENSION amcheck'
    as_postgres pgbench -h /run/live --initialize --quiet --index-tablespace space postgres
}

load_postgresql() {
    as_postgres pgbench -h /run/live --no-vacuum --client 2 --rate 100 --time 7200 postgres &
    while sql live CHECKPOINT && sql live 'VACUUM FULL pg_authid, pgbench_tellers'; do sleep 0.5; done 2>/dev/null &
}

check_postgresql() {
    start_postgresql restored /srv/out
    [ "$(sql restored 'SELECT count(DISTINCT sum) FROM (SELECT sum(abalance) FROM pgbench_accounts
        UNION ALL SELECT sum(tbalance) FROM pgbench_tellers UNION ALL SELECT sum(bbalance) FROM pgbench_branches
        UNION ALL SELECT coalesce(sum(delta), 0) FROM pgbench_history) AS sums')" = 1 ]
    transfers=$(sql restored 'SELECT count(*) FROM pgbench_history')
    [ "$transfers" -gt "${earlier_transfers:--1}" ]
    earlier_transfers=$transfers
    as_postgres pg_amcheck -h /run/restored --heapallindexed --schema public --table pg_authid postgres
    stop_postgresql /srv/out
}

postgresql_under_load() {
    make_postgresql
    load_postgresql
    judge_many_backups check_postgresql
    [ "$(sql live 'SELECT count(*) FROM pg_replication_slots')" = 0 ]
}

postgresql_obstacles() {
    make_postgresql
    nuthatch backup --dry-run /srv/db
    nuthatch backup /srv/db --exclude data
    if grep 'checkpoint starting: immediate force wait$' /run/live/log; then exit 1; fi
    is_reported 'cannot start without /srv/db/a-wal' /srv/db/data /srv/db/a-space

    # A standby is copied too. The server sees its directory under another path than the backup does.
    install -d -o postgres -m 700 /srv/standby
    as_postgres pg_basebackup -h /run/live --checkpoint fast --no-sync -R -D /srv/standby/data -T /srv/db/a-space=/srv/standby/a-space
    ln -sfn /srv/db/a-space /srv/standby/data/pg_tblspc/*
    install -d -m 1777 /run/standby
    sql live 'ALTER SYSTEM SET wal_keep_size = 200'
    sql live 'SELECT pg_reload_conf()'
    start_postgresql standby /srv/standby
    load_postgresql
    nuthatch backup /srv/standby
    nuthatch restore latest:/srv/standby /srv/out
    grep 'BACKUP FROM: standby' /srv/out/data/backup_label
    rm /srv/out/data/standby.signal
    check_postgresql
    stop_postgresql /srv/standby

    # The running load keeps its connections.
    echo 'local all all scram-sha-256' >/srv/db/data/pg_hba.conf
    as_postgres pg_ctl reload -D /srv/db/data
    is_reported 'it asks for a password' /srv/db
    cp said refused
    nuthatch policy set cluster allow_inconsistent=/srv/db/data
    nuthatch backup
    nuthatch policy set cluster allow_inconsistent=
    # shellcheck disable=SC2016 # the message has these quotes
    sed -n 's/.*`\(local [^`]*\)`.*/\1/p' refused >/srv/db/data/pg_hba.conf
    as_postgres pg_ctl reload -D /srv/db/data
    back_up_and_restore
    check_postgresql
    stop_postgresql /srv/db

    # A directory that only looks like a database is no problem while it does not change.
    install -d -o nobody /srv/fake /srv/fake/global /srv/fake/pg_wal
    cp /usr/bin/sleep /srv/postgres
    (cd /srv/fake && exec setpriv --reuid nobody --regid nogroup --clear-groups /srv/postgres 600) &
    eventually grep -x postgres "/proc/$!/comm"
    nuthatch backup /srv/fake
}

# mysql_in SOCKET-DIRECTORY ARGUMENT...
mysql_in() {
    socket=/run/$1/socket
    shift
    mariadb --no-defaults --socket="$socket" --batch --skip-column-names "$@"
}

# start_mariadb SOCKET-DIRECTORY DATA-DIRECTORY
start_mariadb() {
    mariadbd --no-defaults --user=mysql --datadir="$2" --socket="/run/$1/socket" --skip-networking \
        --innodb-log-file-size=4M --innodb-buffer-pool-size=16M >"$1.log" 2>&1 &
    server=$!
    eventually mysql_in "$1" -e 'SELECT 1'
}

make_mariadb() {
    mariadb-install-db --no-defaults --user=mysql --datadir=/srv/empty --skip-test-db --innodb-log-file-size=4M >/dev/null
    cp -a /srv/empty /srv/db/data
    start_mariadb live /srv/db/data
    # The counter has no transactions, and is at most one step ahead of the transfers.
    mysql_in live --delimiter=// -e "CREATE DATABASE bank// USE bank//
        CREATE TABLE payer (id INT PRIMARY KEY, sum INT, filler CHAR(200), KEY (sum)) SELECT seq id, 100 sum, '' filler FROM seq_1_to_5000//
        CREATE TABLE payee (id INT PRIMARY KEY, sum INT, KEY (sum)) SELECT seq id, 0 sum FROM seq_1_to_5000//
        CREATE TABLE steps (count INT) ENGINE = MyISAM SELECT 0 count//
        CREATE PROCEDURE transfer() LOOP
            UPDATE steps SET count = count + 1;
            SET @id = FLOOR(1 + RAND() * 5000);
            START TRANSACTION;
            UPDATE payer SET sum = sum - 1 WHERE id = @id;
            UPDATE payee SET sum = sum + 1 WHERE id = 5001 - @id;
            COMMIT;
            DO SLEEP(0.005);
        END LOOP"
}

load_mariadb() {
    mysql_in live bank -e 'CALL transfer()' &
    # With this limit, the server keeps flushing its pages and making checkpoints.
    mysql_in live -e 'SET GLOBAL innodb_max_dirty_pages_pct = 0.001, innodb_max_dirty_pages_pct_lwm = 0.001'
}

check_mariadb() {
    [ ! -e /srv/out/data/ibdata1 ]
    [ ! -e /srv/out/data/bank ]
    [ "$(stat -c %U:%a /srv/out/data/nuthatch-dump.sql)" = mysql:600 ]
    rm -rf /srv/new
    cp -a /srv/empty /srv/new
    start_mariadb restored /srv/new
    # shellcheck disable=SC2016 # the note has these quotes
    load=$(sed -n 's/.*`mariadb \([^`]*\)`.*/\1/p' restore.log)
    sh -ec "mariadb --no-defaults --socket=/run/restored/socket $load"
    transfers=$(mysql_in restored bank -e 'SELECT SUM(sum) FROM payee')
    [ "$(mysql_in restored bank -e "SELECT SUM(sum) + $transfers FROM payer")" = 500000 ]
    [ "$(mysql_in restored bank -e "SELECT count - $transfers IN (0, 1) FROM steps")" = 1 ]
    [ "$transfers" -gt "${earlier_transfers:--1}" ]
    earlier_transfers=$transfers
    [ "$(mysql_in restored bank -e 'CHECK TABLE payer, payee, steps EXTENDED' | cut -f 4 | xargs)" = 'OK OK OK' ]
    kill -KILL $server
    wait $server || true
}

mariadb_under_load() {
    make_mariadb
    load_mariadb
    judge_many_backups check_mariadb
}

mariadb_obstacles() {
    make_mariadb
    load_mariadb
    is_reported 'leaves out its dump' /srv/db --exclude '*.sql'
    nuthatch ls latest:/srv/db/data/bank | grep payer.ibd

    # An account that may log in, but sees only some tables, must not make the dump.
    mysql_in live -e 'DROP USER mysql@localhost; CREATE USER mysql@localhost; GRANT ALL ON bank.* TO mysql@localhost'
    is_reported 'did not let the backup log in' /srv/db
    # shellcheck disable=SC2016 # the message has these quotes
    mysql_in live -e "$(sed -n 's/.*`\(GRANT [^`]*\)`.*/\1/p' said)"
    back_up_and_restore
    check_mariadb

    # A restore in place leaves the server's tables alone, even those of a later database.
    mysql_in live -e 'CREATE DATABASE later; CREATE TABLE later.numbers SELECT 7'
    nuthatch restore "$(jq -r .snapshot backup.json):/srv/db" /srv/db --overwrite always --delete --yes
    ls /srv/db/data/nuthatch-dump.sql /srv/db/data/ibdata1 /srv/db/data/bank/payer.ibd /srv/db/data/later/numbers.ibd
    back_up_and_restore
    grep 'are in a dump' restore.log
    check_mariadb

    # shellcheck disable=SC2016 # these quotes are SQL's
    mysql_in live -e 'CREATE DATABASE `top-secret`'
    nuthatch backup /srv/db --exclude 'top*secret' --exclude '/srv/db/data/later/*'
    nuthatch dump latest:/srv/db/data/nuthatch-dump.sql >narrow.sql
    grep '^CREATE DATABASE .*bank' narrow.sql
    if grep -e top-secret -e '^CREATE DATABASE .*later' narrow.sql; then exit 1; fi

    # The dump that was restored in place is older than the tables beside it.
    cp -a /srv/empty /srv/copy
    cp /srv/db/data/nuthatch-dump.sql /srv/copy
    nuthatch backup /srv/copy
    nuthatch restore latest:/srv/copy /srv/copy-out >restore.log 2>&1
    if grep 'are in a dump' restore.log; then exit 1; fi

    # This server has no grants, and an absolute link that only it can follow leads to its socket.
    install -d /srv/container /srv/inside
    cp -a /srv/empty /srv/container/data
    unshare --mount sh -ec 'mount -t tmpfs -o mode=1777 none /srv/inside; ln -s /run/live /srv/inside/run
        mount -t tmpfs -o mode=1777 none /run/live
        exec mariadbd --no-defaults --user=mysql --datadir=/srv/container/data --socket=/srv/inside/run/socket \
            --skip-networking --skip-grant-tables --innodb-log-file-size=4M --innodb-buffer-pool-size=16M' >container.log 2>&1 &
    eventually grep 'ready for connections' container.log
    mariadb --no-defaults --socket="/proc/$!/root/run/live/socket" -e 'CREATE DATABASE contained'
    nuthatch backup /srv/container
    nuthatch dump latest:/srv/container/data/nuthatch-dump.sql >container.sql
    grep '^CREATE DATABASE .*contained' container.sql
    if grep '^CREATE DATABASE .*bank' container.sql; then exit 1; fi
}

make_cluster
"$2"
