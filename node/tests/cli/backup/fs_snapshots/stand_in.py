"""Stand-ins for lvs, lvcreate, lvremove, zfs and mount, after the manuals of LVM 2.03 and OpenZFS 2.

A snapshot is a copy in `snapshots/` of a frozen loop image. The words in the file `state` select the behaviour.
The listings also show other programs' snapshots, and an attempt to remove one leaves a file that fails the test.
"""

import getopt
import json
import os
import sys


def read(path):
    with open(path) as file:
        return file.read()


STATE = read("state").split()
THIN = "thin" in STATE
FULL = "full" in STATE
FREE_EXTENTS = 0 if FULL or THIN else 400 if "roomy" in STATE else 160


def call(command):
    return os.spawnvp(os.P_WAIT, command[0], command)


def output(command):
    # This import takes a third of the start-up time, and the frequent listings do not need it.
    import subprocess

    return subprocess.check_output(command, text=True).strip()


def image(name):
    return os.path.abspath("snapshots/" + name.replace("/", "+"))


def snapshots():
    return [name.replace("+", "/") for name in sorted(os.listdir("snapshots"))]


def create(name, mount_point):
    if "refuses" in STATE:
        sys.exit("out of space")
    if os.path.exists("armed"):
        os.remove("armed")
        os.kill(os.getppid(), 9)
    origin = "/dev/null" if "unmountable" in STATE else os.path.basename(mount_point) + ".img"
    assert call(["fsfreeze", "--freeze", mount_point]) == 0
    call(["cp", "--sparse=always", origin, image(name)])
    assert call(["fsfreeze", "--unfreeze", mount_point]) == 0


def remove(name):
    if name not in snapshots():
        open(image("wrongly removed " + name), "w").close()
    elif output(["losetup", "--associated", image(name)]):
        sys.exit(name + " is in use")
    else:
        os.remove(image(name))


def lvs(arguments):
    options, groups = getopt.getopt(arguments, "", ["reportformat=", "units=", "nosuffix", "options="])
    options = dict(options)
    columns = options.pop("--options").split(",")
    assert options == {"--reportformat": "json", "--units": "b", "--nosuffix": ""} and groups in ([], ["vg0"])
    if "garbage" in STATE:
        return print("  LV VG Attr")
    common = dict.fromkeys(["lv_dm_path", "lv_tags", "origin", "pool_lv", "data_percent", "metadata_percent"], "")
    common.update(vg_name="vg0", lv_size=320 << 20, lv_kernel_major=-1, lv_kernel_minor=-1)
    common.update(vg_extent_size=4 << 20, vg_free_count=FREE_EXTENTS)
    device = os.stat("disk").st_dev
    pool = "pool" if THIN else ""
    rows = [
        {
            "lv_name": "data",
            "lv_attr": "Vwi-aotz--" if THIN else "-wi-ao----",
            "pool_lv": pool,
            "lv_kernel_major": os.major(device),
            "lv_kernel_minor": os.minor(device),
        },
        {
            "lv_name": "pool",
            "lv_attr": "twi-aotz--",
            "data_percent": "97.50" if FULL else "12.00",
            "metadata_percent": "10.84",
        },
        {"lv_name": "nuthatch-0000000000000001-0", "lv_attr": "Vwi---tz-k", "lv_tags": "nuthatch-0000000000000001"},
    ]
    attributes = "Vwi-aotz-k" if THIN else "swi-Ios---" if "invalid" in STATE else "swi-aos---"
    for name in snapshots():
        rows.append(
            {
                "lv_name": name,
                "lv_attr": attributes,
                "origin": "data",
                "pool_lv": pool,
                "lv_dm_path": image(name),
                "lv_tags": read("tag-" + name),
            }
        )
    rows = [{column: str({**common, **row}[column]) for column in columns} for row in rows]
    if "compact" in STATE:
        rows = [{column: text for column, text in row.items() if text} for row in rows]
    print(json.dumps({"report": [{"lv": rows}]}, indent=4))


def lvcreate(arguments):
    known = ["snapshot", "name=", "addtag=", "extents=", "activate=", "setactivationskip=", "ignoreactivationskip"]
    options, origins = getopt.getopt(arguments, "", known)
    options = dict(options)
    assert origins == ["vg0/data"] and "--snapshot" in options
    if THIN:
        # A size would make the snapshot thick, and a thin one is not activated by default.
        assert "--extents" not in options and "--ignoreactivationskip" in options
    else:
        assert 0 < int(options["--extents"]) <= FREE_EXTENTS
    with open("tag-" + options["--name"], "w") as file:
        file.write(options["--addtag"])
    create(options["--name"], "disk")


def lvremove(arguments):
    assert arguments[0] == "--yes"
    for name in arguments[1:]:
        remove(name.split("vg0/")[1])


def zfs(arguments):
    options, names = getopt.getopt(arguments[1:], "Hro:s:t:" if arguments[0] == "list" else "d")
    if arguments[0] == "list":
        assert names == ["tank"] and ("-H", "") in options and ("-o", "name") in options
        if ("-t", "snapshot") not in options:
            print("tank")
        elif ("-r", "") in options:
            print("tank/disk@daily", "tank/disk@nuthatch-0000000000000001", *snapshots(), sep="\n")
    elif arguments[0] == "snapshot":
        assert len(names) == 2, "only the snapshots of one command are atomic"
        for name in names:
            create(name, name.split("@")[0].split("tank/")[1])
    else:
        assert arguments[0] == "destroy" and len(names) == 1
        remove(names[0])


def mount(arguments):
    if "--source" not in arguments:
        os.execvp("mount", ["mount"] + arguments)
    source = arguments.index("--source") + 1
    if arguments[:2] == ["-t", "zfs"]:
        arguments[1], arguments[source] = "ext4", image(arguments[source])
    # The device is writable, as an LVM snapshot is, because XFS replays its log. It is detached when it is unmounted.
    device = output(["losetup", "--find", "--show", arguments[source]])
    arguments[source] = device
    status = call(["mount"] + arguments)
    assert call(["losetup", "--detach", device]) == 0
    sys.exit(status)


PROGRAMS = {"lvs": lvs, "lvcreate": lvcreate, "lvremove": lvremove, "zfs": zfs, "mount": mount}
PROGRAMS[sys.argv[1]](sys.argv[2:])
