"""docs/start/nas.md on Docker's engine: from the image to a restored file, with a late mount, an upgrade and a reboot."""

import services
from guest import PROGRAM, WORK, Guest, on_host, step
from manual import ROOT, blocks, eventually, require

FOLDER = "/volume1/docker/nuthatch"


def follow(guest: Guest, steps: list[tuple[str, str]]) -> None:
    """Carries out code blocks of the page."""
    for language, text in steps:
        for line in text.splitlines():
            if language == "ini":
                guest.run(f"cd {FOLDER}; touch .env; sed -i /^{line.split('=')[0]}=/d .env; echo {line} >>.env")
            else:
                guest.type(line, FOLDER)


def await_page(guest: Guest) -> None:
    request = "curl --silent --insecure --location https://nas.lan:8600/"
    eventually("the page", lambda: 'type="password"' in guest.attempt(request)[1])


def check_restore(guest: Guest) -> None:
    follow(guest, blocks("start/nas.md", "Back up the shares")[-1:])
    guest.run("cd /volume1/photos; cmp cat.jpg restored/cat.jpg; stat -c %u restored/cat.jpg; rm -r restored", "1027")


def change_photo(guest: Guest) -> None:
    guest.run("head -c 100000 /dev/urandom >/volume1/photos/cat.jpg")


def mount_share(guest: Guest) -> None:
    guest.run("mount -t tmpfs none /volume1/photos/locked; echo unlocked >/volume1/photos/locked/note")


def build_image(guest: Guest) -> None:
    step("the image")
    on_host("tar", "-c", "-f", "source.tar", "-C", ROOT, "deploy", "-C", PROGRAM.parent, PROGRAM.name)
    guest.feed(WORK / "source.tar", "tar -x")
    guest.run(f"""
        systemctl enable --now docker
        deploy/container/build ./nuthatch --quiet
        mkdir -p {FOLDER} /volume1/backup /volume1/photos/locked
        chown 1026:100 /volume1/backup
        install -m 600 -o 1027 /dev/null /volume1/photos/cat.jpg
        cp deploy/nas/compose.yaml {FOLDER}
        docker save --output {FOLDER}/nuthatch.tar localhost/nuthatch
        docker rmi localhost/nuthatch""")
    change_photo(guest)


def run_server(guest: Guest) -> None:
    step("the server and its page")
    follow(guest, blocks("start/nas.md", "Prepare the NAS"))
    follow(guest, blocks("start/nas.md", "Run the server"))
    await_page(guest)


def back_up_shares(guest: Guest) -> None:
    step("the shares")
    follow(guest, blocks("start/nas.md", "Back up the shares")[:-1])
    check_restore(guest)


def unlock_share(guest: Guest) -> None:
    step("a share that is mounted after the client has started")
    mount_share(guest)
    said = guest.type("docker compose exec client nuthatch backup", FOLDER)
    require("Warning" not in said, "The backup warns.")
    guest.run(
        f"cd {FOLDER}; docker compose exec -T client nuthatch dump latest:/volume1/photos/locked/note", "unlocked"
    )


def upgrade_and_reboot(guest: Guest) -> None:
    step("an upgrade and a reboot")
    follow(guest, blocks("start/nas.md", "Upgrade"))
    change_photo(guest)
    guest.reboot()
    await_page(guest)
    mount_share(guest)
    guest.run(f"cd {FOLDER}; docker compose run --rm -T {services.ORDER}", services.COMPLETE)
    check_restore(guest)
    guest.type("docker compose run --rm nuthatch status", FOLDER)


STEPS = [Guest.resume, build_image, run_server, back_up_shares, unlock_share, upgrade_and_reboot]
