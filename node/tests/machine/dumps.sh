# Runs the hook `dump-databases`, which is the first argument, against real servers of the engine that the second names.
# It must run as root in new mount, network and process namespaces, whose end stops the servers.
set -eux
hook=$1
manual=$(realpath "$(dirname "$0")/../../../docs/backup/databases.md")
to=/var/backups/databases
for directory in /run /var/backups /var/lib /var/log; do
    mount -t tmpfs -o mode=755 none $directory
done
# The servers listen on loopback.
ip link set lo up
cd /

refuses() {
    if "$hook" 2>/run/said; then exit 1; fi
    grep -F "$1" /run/said
}

postgresql() {
    mount -t tmpfs -o mode=755 none /etc/postgresql
    install -d -o postgres /run/postgresql /var/lib/postgresql /var/log/postgresql /etc/postgresql
    version=$(ls /usr/lib/postgresql | tail -n 1)
    data=/var/lib/postgresql/$version
    sql() {
        runuser -u postgres -- psql -q --cluster "$version/$1" -c "$2"
    }
    for name in main shop old; do
        pg_createcluster "$version" $name --start -- --no-sync
        sql $name "CREATE TABLE rows AS SELECT 'row of $name' AS x"
    done
    pg_ctlcluster "$version" old stop
    echo secret >/var/lib/postgresql/.pgpass
    # A cluster of another version shares the location of a tablespace.
    space=/var/lib/postgresql/space
    install -d -o postgres $space $space/PG_9.6_201608131
    touch $space/PG_9.6_201608131/table
    sql main "CREATE TABLESPACE space LOCATION '$space'"
    mkdir -p $to/postgresql
    echo mine >$to/postgresql/shop.sql

    # This is cron's environment.
    env -i PATH=/usr/bin:/bin "$hook"
    grep mine $to/postgresql/shop.sql
    grep 'row of main' $to/postgresql.sql
    grep 'row of shop' "$to/postgresql$data/shop.sql"
    tar -tf $to/postgresql/other-files.tar >/run/listed
    grep /.pgpass /run/listed
    grep /main/postgresql.auto.conf /run/listed
    grep /space/PG_9.6_201608131/table /run/listed
    if grep -e /base/ -e "/space/PG_${version}_" /run/listed; then exit 1; fi

    # The manual's command loads a dump into a new cluster, and fails in one that has the data.
    load=$(sed -n '/^nuthatch dump.*postgresql.sql/,/psql/p' "$manual" | sed "s,^nuthatch dump [^ ]*,cat $to/postgresql$data/shop.sql,")
    pg_createcluster "$version" new --start -- --no-sync
    PGCLUSTER=$version/new sh -c "$load"
    sql new 'SELECT x FROM rows' | grep 'row of shop'
    if PGCLUSTER=$version/new sh -c "$load"; then exit 1; fi
    pg_dropcluster --stop "$version" new

    # An unchanged cluster is not archived again.
    inode=$(stat -c %i "$to/postgresql$data/old.tar")
    "$hook"
    [ "$(stat -c %i "$to/postgresql$data/old.tar")" = "$inode" ]

    mount -t tmpfs none "$data/old"
    refuses "has no data in $data/old"
    umount "$data/old"

    rm -r "$data/old"
    tar -C / -xf "$to/postgresql$data/old.tar"
    pg_ctlcluster "$version" old start
    sql old 'SELECT x FROM rows' | grep 'row of old'

    # A crash leaves postmaster.pid behind.
    cp "$data/shop/postmaster.pid" /run/pid
    pg_ctlcluster "$version" shop stop
    cp /run/pid "$data/shop/postmaster.pid"
    "$hook"
    [ "$(ls "$to/postgresql$data" | xargs)" = 'old.sql shop.tar' ]

    sql main 'CREATE DATABASE closed ALLOW_CONNECTIONS false'
    refuses 'would skip closed'
    sql main 'ALTER DATABASE closed ALLOW_CONNECTIONS true CONNECTION LIMIT 0'
    "$hook"
    grep 'CREATE DATABASE closed' $to/postgresql.sql

    echo 'local all all reject' >"/etc/postgresql/$version/old/pg_hba.conf"
    pg_ctlcluster "$version" old restart
    sql main "CREATE TABLE later AS SELECT 'later row' AS x"
    # A list from Notepad. The hook's copy reads it from outside this machine's /etc.
    sqlite3 '/run/my notes.db' 'CREATE TABLE notes (x)'
    printf '\357\273\277/run/gone.db\r\n\r\n # A comment\r\n /run/my notes.db \r' >/run/list
    sed 's,^list=.*,list=/run/list,' "$hook" | install /dev/stdin /var/lib/hook
    hook=/var/lib/hook

    # A failure keeps the previous dump, and costs no other.
    refuses "$data/old is running"
    grep '^cannot dump /run/gone.db: there is no such file' /run/said
    [ "$(grep -c '^cannot dump' /run/said)" = 2 ]
    grep 'row of old' "$to/postgresql$data/old.sql"
    grep 'later row' $to/postgresql.sql
    [ "$(sqlite3 "$to/sqlite/run/my notes.db" .tables)" = notes ]
    if tar -tf $to/postgresql/other-files.tar | grep /base/; then exit 1; fi
}

mysql() {
    install -d -o mysql /run/mysqld /var/lib/mysql
    start() {
        options="--user=mysql --datadir=$1 --innodb-log-file-size=4M"
        mariadb-install-db $options --skip-test-db >/dev/null
        mariadbd $options --skip-networking --socket="$2" --pid-file="$2.pid" >/dev/null 2>&1 &
        for _ in $(seq 600); do
            if mariadb-admin --socket="$2" ping; then break; fi
            sleep 0.2
        done
        mariadb --socket="$2" -e "CREATE DATABASE shop; CREATE TABLE shop.items AS SELECT 'row of $1' AS x"
    }
    start /var/lib/mysql/main /run/mysqld/mysqld.sock
    start /var/lib/mysql/second /run/mysqld/second.sock
    refuses 'a second MariaDB or MySQL server runs in /var/lib/mysql/second'

    mariadb-admin --socket=/run/mysqld/second.sock shutdown
    wait $!
    # This row exceeds the dump program's default packet size.
    mariadb -e 'SET GLOBAL max_allowed_packet = 100000000'
    mariadb -e "CREATE TABLE shop.scans (x LONGBLOB); INSERT shop.scans VALUES (REPEAT('a', 30000000))"
    # systemd sets no HOME.
    cp "$hook" /var/lib/hook
    hook=/var/lib/hook
    mount -t tmpfs none /root
    printf '[mariadb-dump]\nskip-dump-date\n' >/root/.my.cnf
    env -u HOME "$hook"
    grep -x -e '-- Dump completed' $to/mysql.sql
    mariadb -e 'DROP TABLE shop.scans'
    grep 'row of /var/lib/mysql/main' $to/mysql.sql
    grep -i 'flush privileges' $to/mysql.sql
    tar -tf $to/mysql/var/lib/mysql/second.tar | grep shop/items
    if tar -tf $to/mysql/other-files.tar | grep ibdata1; then exit 1; fi

    mariadb-admin shutdown
    wait
    # The data directory is usually the excluded directory itself.
    mv /var/lib/mysql/main/* /var/lib/mysql
    "$hook"
    tar -tf $to/mysql/var/lib/mysql.tar | grep var/lib/mysql/shop/items
    [ ! -e $to/mysql.sql ]

    # The disk is missing, while another engine still has data.
    mkdir -p /var/lib/postgresql/main/global
    touch /var/lib/postgresql/main/global/pg_control
    [ ! -d /etc/postgresql ] || mount -t tmpfs -o mode=755 none /etc/postgresql
    mount -t tmpfs none /var/lib/mysql
    refuses "delete $to/mysql/var/lib/mysql/second.tar $to/mysql/var/lib/mysql.tar"
    rm $to/mysql/var/lib/mysql/second.tar $to/mysql/var/lib/mysql.tar
    "$hook"

    # Other distributions have other directories.
    umount /var/lib/mysql
    mv /var/lib/mysql /var/lib/mariadb
    mv /var/lib/postgresql /var/lib/pgsql
    "$hook"
    tar -tf $to/mysql/var/lib/mariadb.tar | grep var/lib/mariadb/shop/items
    tar -tf $to/postgresql/var/lib/pgsql/main.tar | grep pg_control
}

"$2"
