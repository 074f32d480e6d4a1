# One machine's part of a cluster. Three orchestrators are this file on three machines. For a home server, see ../nas.
#
#   docker compose up -d && docker compose logs     an orchestrator, and its code
#   docker compose run --rm you cluster init ...    any command of the operator; `you` keeps the root key
#   docker compose run --rm -T client enroll --name NAME <token
#   docker compose up -d client                     backs this machine up; the paths in its policy are this machine's
#   docker compose run --rm restore latest:/srv/www /host/srv/www-restored      /host is this machine's root
#
# The volumes have keys. `down --volumes` deletes them, and a copy of the orchestrator's is worse than none.

x-node: &node
  image: ${IMAGE:-localhost/nuthatch}
  # QUIC, and the true addresses of those who ask.
  network_mode: host
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  stop_grace_period: 30s

services:
  orchestrator:
    <<: *node
    restart: unless-stopped
    volumes: [orchestrator:/var/lib/nuthatch-orchestrator]

  you:
    <<: *node
    profiles: [operator]
    command: [cluster, status]
    # Files that commands name, such as the storage's credential, lie in this directory.
    working_dir: /files
    user: "0"
    cap_add: [DAC_OVERRIDE]
    security_opt: &host-files [no-new-privileges, label=disable]
    environment: { NUTHATCH_HOME: /operator }
    volumes: [operator:/operator, .:/files]

  client: &client
    <<: *node
    profiles: [client]
    restart: unless-stopped
    command: [node, run, --config, /etc/nuthatch/client.toml]
    # It reads everybody's files, and gives them back to their owners when it restores.
    user: "0"
    cap_add: [DAC_OVERRIDE, DAC_READ_SEARCH, CHOWN, FOWNER, FSETID]
    # SELinux keeps a confined container from the machine's files.
    security_opt: *host-files
    volumes:
      - client:/var/lib/nuthatch
      - /etc/localtime:/etc/localtime:ro
      # It also sees the disks that are mounted later. If the engine refuses that, set PROPAGATION to nothing.
      - { type: bind, source: "${SOURCE:-/}", target: /host, read_only: true, bind: { propagation: "${PROPAGATION-rslave}" } }

  # The only service that can write to this machine's files.
  restore:
    <<: *client
    profiles: [restore]
    restart: "no"
    entrypoint: [/usr/local/bin/nuthatch, restore]
    command: [--help]
    volumes: [client:/var/lib/nuthatch, /etc/localtime:/etc/localtime:ro, "${SOURCE:-/}:/host"]

volumes:
  orchestrator: { name: nuthatch-orchestrator }
  operator: { name: nuthatch-operator }
  client: { name: nuthatch-client }
