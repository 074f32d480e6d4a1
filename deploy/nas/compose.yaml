# A NAS as the home's backup server, or as the storage for a friend's copy. docs/start/nas.md has the steps.
#
# The file .env beside this one sets:
#   COMPOSE_PROFILES   `server`, `server,client` or `storage`
#   PUID, PGID         the user and group that own STATE and BACKUPS
#   STATE              the directory of the keys and settings
#   BACKUPS            the directory of the backups
#   SHARES             the directory below which the client may read
# Where the engine refuses to start a container, docs/start/nas.md has the values for PROPAGATION and NO_NEW_PRIVILEGES.
#
# Mounts keep their paths, so that messages and policies name the paths of the NAS.

x-node: &node
  image: ${IMAGE:-localhost/nuthatch}
  user: "${PUID:?set PUID in .env}:${PGID:?set PGID in .env}"
  # QUIC, and the true addresses of those who ask.
  network_mode: host
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  # Under SELinux, relabelling would walk all backups at each start, and would lock the file server out of its shares.
  security_opt: ["no-new-privileges=${NO_NEW_PRIVILEGES:-true}", label=disable]
  stop_grace_period: 30s
  restart: unless-stopped

# A mount fails if its directory is missing. Otherwise the engine would create it for root, and on the system disk.
x-bind: &bind
  type: bind
  bind: { create_host_path: false }

x-backups: &backups { <<: *bind, source: "${BACKUPS:?set BACKUPS in .env}", target: "${BACKUPS}" }
x-time-zone: &time-zone /etc/localtime:/etc/localtime:ro

services:
  # `docker compose run --rm nuthatch ...` runs an administrator's command.
  nuthatch:
    <<: *node
    profiles: [admin]
    restart: "no"
    command: [status]
    working_dir: ${STATE:?set STATE in .env}
    environment: { HOME: /tmp, NUTHATCH_HOME: "${STATE}" }
    volumes: [{ <<: *bind, source: "${STATE}", target: "${STATE}" }, *backups, *time-zone]

  # The orchestrator and the built-in storage.
  server:
    <<: *node
    profiles: [server]
    command: [node, run, --config, "${STATE}/server.toml"]
    volumes:
      - { <<: *bind, source: "${STATE}/server.toml", target: "${STATE}/server.toml", read_only: true }
      - { <<: *bind, source: "${STATE}/server", target: "${STATE}/server" }
      - *backups
      - *time-zone

  page:
    <<: *node
    profiles: [server]
    command: [web, serve, --dir, "${STATE}/web"]
    volumes: [{ <<: *bind, source: "${STATE}/web", target: "${STATE}/web" }, "agent:/run/nuthatch:ro", *time-zone]

  # Backs up the shares of this NAS.
  client: &client
    <<: *node
    profiles: [client]
    command: [node, run, --config, /etc/nuthatch/client.toml]
    # It reads everybody's files, and gives them back to their owners when it restores.
    user: "0"
    cap_add: [DAC_OVERRIDE, DAC_READ_SEARCH, CHOWN, FOWNER, FSETID]
    volumes:
      - client:/var/lib/nuthatch
      - agent:/run/nuthatch
      - type: bind
        source: ${SHARES:-/volume1}
        target: /host${SHARES:-/volume1}
        read_only: true
        bind:
          # The client also sees a share that is mounted or unlocked after its container has started.
          propagation: ${PROPAGATION-rslave}
          create_host_path: false
      - *time-zone

  # The only service that can write to the shares.
  restore:
    <<: *client
    profiles: [restore]
    restart: "no"
    entrypoint: [/usr/local/bin/nuthatch, restore]
    command: [--help]
    volumes:
      - client:/var/lib/nuthatch
      - { <<: *bind, source: "${SHARES:-/volume1}", target: "/host${SHARES:-/volume1}" }
      - *time-zone

  # Only the built-in storage, for the copy of another cluster.
  storage:
    <<: *node
    profiles: [storage]
    command: [node, run, --config, /state/storage.toml]
    volumes:
      - { <<: *bind, source: "${STATE}", target: /state }
      - { <<: *bind, source: "${BACKUPS}", target: /backups }

volumes:
  # It has the client's keys, and `down --volumes` deletes it.
  client: { name: nuthatch-client }
  # It has the agent's socket, on which the page reads the folders that `web files` has granted.
  agent: {}
