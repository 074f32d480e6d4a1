"""docs/backup/containers.md on Docker's engine, with the hooks in the agent's unit."""

from typing import NamedTuple

import services
from guest import Guest, step
from manual import blocks, command, eventually, require


class Server(NamedTuple):
    """A database server as an official image would start it."""

    files: str
    data: str
    variables: str
    program: str
    client: str


PGDATA = "/var/lib/postgresql/data"
# By the names of the page's containers.
SERVERS = {
    "db": Server(
        "postgresql",
        PGDATA,
        f"PG_MAJOR=15 PGDATA={PGDATA} POSTGRES_USER=owner POSTGRES_PASSWORD=secret",
        "postgres",
        "psql -U owner -At -c",
    ),
    "shop": Server(
        "mariadb",
        "/var/lib/mysql",
        "MARIADB_VERSION=10.11 MARIADB_ROOT_PASSWORD=secret",
        "mariadbd",
        "mariadb -uroot -psecret -e",
    ),
    "wiki": Server(
        "mysql",
        "/var/lib/mysql",
        "MYSQL_MAJOR=innovation MYSQL_ROOT_PASSWORD=secret",
        "mysqld",
        "mysql -uroot -psecret -e",
    ),
}
RANDOM_ROOT = "MYSQL_RANDOM_ROOT_PASSWORD=yes MYSQL_USER=app MYSQL_PASSWORD=secret"
APP = "--label nuthatch.stop=true --restart unless-stopped --stop-signal KILL"


def query(name: str, statement: str) -> str:
    return f'docker exec {name} {SERVERS[name].client} "{statement}"'


def start_server(guest: Guest, name: str, more_variables: str = "") -> None:
    """Starts a container with a new, empty server."""
    server = SERVERS[name]
    files = f"/opt/{server.files}"
    options = [f"-e {variable}" for variable in f"{server.variables} {more_variables}".split()]
    options += [f"-v {files}/{path}:/{path}:ro" for path in ["usr", "lib", "lib64", "etc/my.cnf"]]
    guest.run(f"""
        docker volume create {name}-data; cp -a {files}{server.data}/. /var/lib/docker/volumes/{name}-data/_data
        docker run -d --name {name} --user 999:999 -v {name}-data:{server.data} {" ".join(options)} app {server.program}""")
    eventually(f"the server {name}", lambda: guest.succeeds(query(name, "select 1")), pause_secs=10)


def status(guest: Guest, name: str) -> str:
    return guest.attempt(f"docker inspect --format '{{{{.State.Status}}}}' {name}")[1].strip()


def set_up(guest: Guest) -> None:
    step("the hooks and their policy")
    guest.install_package()
    guest.run("mkdir /mnt/backup; systemctl enable --now docker")
    services.set_up(guest, ["/var/lib/docker/volumes"])
    guest.run(command("backup/containers.md", "hook install").removeprefix("sudo "))
    guest.run(command("backup/containers.md", "--preset containers").replace("tag:docker", "client:nas"))
    for name in SERVERS:
        guest.run(command("backup/containers.md", "exclude+=").replace("db-data", f"{name}-data"))


def start_containers(guest: Guest) -> None:
    step("three databases, and two containers that are stopped for the backup")
    guest.run(f"""
        mount -r LABEL=databases /opt
        mkdir -p /mnt/photos /mnt/share; echo shared >/mnt/share/note
        docker volume create --opt type=none --opt o=bind --opt device=/mnt/share share
        docker run --detach --name photos {APP} -v notes:/notes -v /mnt/photos:/photos app sh -c 'echo kept >/notes/note; sleep 1d'
        docker run --detach --name viewer {APP} -v share:/share app sleep 1d""")
    for name in SERVERS:
        start_server(guest, name)
        schema = "schema" if name == "db" else "database"
        guest.run(query(name, f"create {schema} s; create table s.t (note text); insert into s.t values ('of {name}')"))


def back_up(guest: Guest) -> None:
    step("the agent's backup")
    services.start_agent(guest)


def check_backup(guest: Guest) -> None:
    guest.run("journalctl --output cat --unit nuthatch-client", "writes to /mnt/photos, which is not backed up")
    guest.run("nuthatch dump latest:/var/lib/docker/volumes/notes/_data/note", "kept")
    guest.run("nuthatch dump latest:/var/lib/docker/volumes/share/_data/note", "shared")
    require(status(guest, "photos") == status(guest, "viewer") == "running", "A container has not been started again.")


def load_dumps(guest: Guest) -> None:
    step("each dump is loaded into a new server")
    for name, (_, commands) in zip(SERVERS, blocks("backup/containers.md", "Load a dump")):
        guest.run(f"docker rm --force {name} && docker volume rm {name}-data")
        start_server(guest, name, RANDOM_ROOT if name == "wiki" else "")
        guest.run(commands)
        guest.run(query(name, "select note from s.t"), f"of {name}")


def dump_without_root(guest: Guest) -> None:
    step("MySQL's application account makes the dump")
    statements = [
        "create user app identified by 'secret'",
        "grant all on s.* to app",
        "insert into s.t values ('of app')",
        "alter user root@localhost identified by 'unknown'",
    ]
    guest.run(query("wiki", "; ".join(statements)))
    # This server accepts the old password from its cache until somebody has used the new one.
    guest.run("docker exec wiki mysql -uroot -punknown -e 'select 1'")
    guest.run(query("wiki", "select 1"), "Access denied", status=1)
    guest.run("docker rm --force db shop")
    services.order_backup(guest)
    said = guest.run(
        "nuthatch dump latest:/var/backups/containers/docker/wiki.sql | grep INSERT", "('of wiki'),('of app')"
    )
    require("INSERT INTO `user`" not in said, "Root has made the dump.")
    guest.run("docker rm --force wiki")


def lose_power(guest: Guest) -> None:
    step("the power fails while one container is stopped and one is paused")
    guest.write(
        "/etc/nuthatch/actions/linger", "#!/bin/sh\n[ -e /root/once ] || { touch /root/once; sync; sleep 1h; }\n", "755"
    )
    guest.run("nuthatch policy set client:nas before+=linger && nuthatch order back-up client:nas")
    eventually("the last hook", lambda: guest.succeeds("test -e /root/once && sync"))
    require((status(guest, "photos"), status(guest, "viewer")) == ("exited", "paused"), "The containers still run.")
    guest.reset()
    eventually("the containers", lambda: status(guest, "photos") == status(guest, "viewer") == "running", pause_secs=10)
    services.order_backup(guest)
    check_backup(guest)


STEPS = [Guest.resume, set_up, start_containers, back_up, check_backup, load_dumps, dump_without_root, lose_power]
