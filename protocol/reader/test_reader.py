"""Tests of the second reader against stored data: the golden box, the sample of each release, damage and hostile trees.

They need root, and extended attributes in the temporary directory:
    python3 -B -m unittest discover protocol/reader
"""

import contextlib
import hashlib
import io
import json
import os
import stat
import subprocess
import sys
import tarfile
import tempfile
import unittest
from pathlib import Path
from typing import Any

import nuthatch_reader as reader
import zstandard
from cryptography.exceptions import InvalidTag

REPOSITORY = Path(__file__).resolve().parents[2]
SAMPLES = REPOSITORY / "node/tests/samples"


def run_reader(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, reader.__file__, *map(str, arguments)]
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)


def describe(root: Path) -> dict[str, Any]:
    """The files below a directory, in the form of a sample's snapshots.json."""
    files = {}
    for path in root.rglob("*"):
        status = path.lstat()
        is_file = stat.S_ISREG(status.st_mode)
        content = path.read_bytes() if is_file else os.fsencode(os.readlink(path)) if path.is_symlink() else b""
        names = [name for name in os.listxattr(path, follow_symlinks=False) if name.startswith("user.")]
        files[os.fsencode(path.relative_to(root)).hex()] = {
            "mode": status.st_mode,
            "owner": [status.st_uid, status.st_gid],
            "mtime": list(divmod(status.st_mtime_ns, 10**9)),
            "links": status.st_nlink if is_file else 0,
            "sha256": hashlib.sha256(content).hexdigest(),
            "xattrs": {name: os.getxattr(path, name).hex() for name in names},
        }
    return files


class ReaderTest(unittest.TestCase):
    def new_directory(self) -> Path:
        return Path(self.enterContext(tempfile.TemporaryDirectory()))

    def restore(self, storage: Path, words: Path, snapshot: str, path: str | Path) -> Path:
        """Restores without any complaint, and returns the target."""
        target = self.new_directory() / "target"
        done = run_reader(storage, words, "restore", snapshot, target, path)
        self.assertEqual((done.returncode, done.stderr), (0, ""))
        return target

    def listed_ids(self, storage: Path, words: Path) -> set[str]:
        done = run_reader(storage, words, "list")
        self.assertEqual(done.returncode, 0, done.stderr)
        return {line.split()[0] for line in done.stdout.splitlines()}

    def unpack(self, name: str) -> Path:
        directory = self.new_directory()
        with zstandard.open(SAMPLES / name) as stream, tarfile.open(fileobj=stream, mode="r|") as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)
            archive.extractall(directory)
        return directory


class GoldenBox(unittest.TestCase):
    def test_hybrid_box_opens_only_with_its_key_and_info(self) -> None:
        box = (REPOSITORY / "protocol/tests/golden/hybrid-box.v2").read_bytes()
        key = reader.RecoveryKey(bytes([7] * 16) + bytes(16))
        self.assertEqual(box[:33], b"\2" + key.public)
        self.assertEqual(key.open_box(reader.Postcard(box), b"golden info"), b"golden plaintext")
        self.assertRaises(InvalidTag, key.open_box, reader.Postcard(box), b"other info")
        key.hybrid_key = reader.RecoveryKey(bytes(32)).hybrid_key
        self.assertRaises(InvalidTag, key.open_box, reader.Postcard(box), b"golden info")


class Samples(ReaderTest):
    def test_every_sample_of_format_2_is_restored(self) -> None:
        names = [path.name for path in SAMPLES.glob("*.tar.zst") if path.name != "format-1.tar.zst"]
        self.assertGreaterEqual(len(names), 7)
        for name in names:
            with self.subTest(name):
                sample = self.unpack(name)
                # Later samples also have a copy and a recovery key.
                second_storage = sample / "copy" if (sample / "copy").exists() else sample / "storage"
                second_words = sample / "words" if (sample / "words").exists() else sample / "kit"
                sources = [(sample / "storage", sample / "kit"), (second_storage, second_words)]
                snapshots = json.loads((sample / "snapshots.json").read_text())
                for snapshot, (storage, words) in zip(snapshots, sources, strict=True):
                    self.assertIn(snapshot["id"][:12], self.listed_ids(storage, words))
                    target = self.restore(storage, words, snapshot["id"], "/srv/source")
                    self.assertEqual(describe(target), snapshot["files"])
                    sparse = (target / "sparse").stat()
                    self.assertLess(sparse.st_blocks * 512, sparse.st_size / 2)

    def test_format_1_is_refused_by_name(self) -> None:
        words = self.unpack("format-2.tar.zst") / "kit"
        storage = self.unpack("format-1.tar.zst") / "storage"
        done = run_reader(storage, words, "list")
        self.assertEqual((done.returncode, done.stdout), (1, ""))
        self.assertIn("reads only format 2", done.stderr)

    def test_erased_snapshots_are_not_listed_and_their_replacements_are(self) -> None:
        sample = self.unpack("release-0.7.0.tar.zst")
        ids = json.loads((sample / "erased.json").read_text())
        listed = self.listed_ids(sample / "storage", sample / "words")
        self.assertEqual([id[:12] in listed for id in ids["originals"] + ids["replacements"]], [False] * 2 + [True] * 2)
        target = sample / "target"
        done = run_reader(sample / "storage", sample / "words", "restore", ids["replacements"][1], target)
        self.assertEqual((done.returncode, done.stderr.count("\n")), (0, 1), done.stderr)
        self.assertIn("the job main may have files", done.stderr)
        self.assertEqual(os.listdir(target / "srv/docs"), ["diary"])


class Damage(ReaderTest):
    def setUp(self) -> None:
        self.sample = self.unpack("release-0.7.0.tar.zst")
        self.snapshots = json.loads((self.sample / "snapshots.json").read_text())
        self.target = self.sample / "target"
        self.objects = self.sample / "storage/objects/buckets/bucket/fleet"
        self.packs = [path for path in self.objects.glob("domain/*/pack/*/*") if path.is_file()]

    def run_reader(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        return run_reader(self.sample / "storage", self.sample / "words", *arguments)

    def flip_bit(self, path: Path, offset: int) -> None:
        content = bytearray(path.read_bytes())
        content[offset] ^= 1
        path.write_bytes(content)

    def test_damage_in_any_pack_leaves_only_intact_files_and_is_reported(self) -> None:
        expected = self.snapshots[0]["files"]
        statuses = set()
        for number, pack in enumerate(self.packs):
            target = self.sample / f"target-{number}"
            self.flip_bit(pack, 30)
            done = self.run_reader("restore", self.snapshots[0]["id"], target, "/srv/source")
            self.flip_bit(pack, 30)
            restored = describe(target)
            self.assertEqual(restored, {name: expected[name] for name in restored})
            self.assertEqual(done.returncode == 0, restored == expected, done.stderr)
            self.assertEqual(done.returncode == 0, "missing or damaged" not in done.stderr, done.stderr)
            statuses.add(done.returncode)
        self.assertIn(3, statuses)

    def test_index_stands_in_for_damaged_tables_of_packs(self) -> None:
        for pack in self.packs:
            self.flip_bit(pack, -30)
        done = self.run_reader("restore", self.snapshots[1]["id"], self.target, "/srv/source")
        self.assertEqual(done.returncode, 0, done.stderr)
        self.assertEqual(done.stderr.count("it is damaged"), len(self.packs))
        self.assertEqual(describe(self.target), self.snapshots[1]["files"])

    def test_damaged_commit_is_reported_and_spares_the_others(self) -> None:
        damaged, intact = (snapshot["id"] for snapshot in self.snapshots)
        self.flip_bit(next(self.objects.glob(f"client/*/snapshot/*{damaged}*")), 200)
        listed = self.run_reader("list")
        self.assertEqual(listed.returncode, 3)
        self.assertIn(f"snapshot {damaged[:12]}: it is damaged", listed.stderr)
        self.assertIn(intact[:12], listed.stdout)
        self.assertEqual(self.run_reader("restore", damaged, self.target).returncode, 1)
        self.assertEqual(self.run_reader("restore", intact, self.target).returncode, 0)

    def test_wrong_words_paths_and_targets_change_nothing(self) -> None:
        snapshot = self.snapshots[0]["id"]
        self.assertIn("not found", self.run_reader("restore", snapshot, self.target, "/nowhere").stderr)
        self.target.symlink_to(self.sample / "elsewhere")
        self.assertIn("the target exists", self.run_reader("restore", snapshot, self.target).stderr)
        self.assertFalse((self.sample / "elsewhere").exists())

        foreign_words = (self.unpack("release-0.6.0.tar.zst") / "words").read_text()
        for words, reason in [
            (foreign_words, "open no snapshot"),
            ("zoo " * 14 + "nuthatch", 'word 15, "nuthatch", is not'),
            ("zoo " * 14 + "zeb", 'word 15, "zeb", is not'),
            ("zoo " * 15, "compare each one"),
            ("zoo " * 14, "these are 14"),
        ]:
            (self.sample / "words").write_text(words)
            done = self.run_reader("list")
            self.assertEqual((done.returncode, reason in done.stderr), (1, True), done.stderr)


def blob(data: bytes) -> bytes:
    assert len(data) < 128
    return bytes([len(data)]) + data


def entry(name: bytes, kind_and_fields: bytes, links: int = 1) -> bytes:
    """An entry with mode 0o177, in which all other attributes are zero."""
    return blob(name) + kind_and_fields + b"\x7f" + bytes(9) + bytes([links]) + bytes(5)


def file(name: bytes, links: int = 1) -> bytes:
    return entry(name, b"\0\4\1\0" + blob(b"evil"), links)


def symlink(name: bytes, target: Path, links: int = 1) -> bytes:
    return entry(name, b"\2" + blob(bytes(target)), links)


def directory(name: bytes, node: int) -> bytes:
    return entry(name, b"\1\1" + blob(b"") + bytes([node]) + bytes(32 + 3))


class HostileTree(ReaderTest):
    """A compromised machine can encrypt and sign any tree, so these nodes enter after the decryption."""

    def test_nothing_is_written_outside_the_target(self) -> None:
        root = self.new_directory()
        outside = root / "outside"
        outside.mkdir()
        (outside / "victim").write_text("intact")
        before = describe(root)
        refused = [file(b"../escaped"), file(bytes(outside / "absolute")), file(b"nul\0"), file(b"\x1b[2J/")]
        refused += [directory(name, 1) for name in (b"..", b".", b"", b"to-directory")]
        refused += [file(b"to-directory/planted"), file(b"to-file"), file(b"dangling")]
        accepted = [symlink(b"to-directory", outside), symlink(b"dangling", outside / "created")]
        # The file claims to be a hard link of the symbolic link.
        accepted += [symlink(b"to-file", outside / "victim", links=2), file(b"same-inode", links=2)]
        nodes = {b"top": b"".join(accepted + refused), b"below": file(b"planted")}

        class PlainTree(reader.Tree):
            def node(self, reference: reader.Reference) -> tuple[int, reader.NodeBody]:
                return 0, reader.NodeBody(nodes[reference.id], list(nodes), [])

        report = reader.Report()
        top = reader.Entry(reader.NodeBody(directory(b"", 0), list(nodes), []))
        with contextlib.redirect_stderr(io.StringIO()) as messages:
            reader.Restore(PlainTree(bytes, reader.Secrets({}, {}, {}), report)).run(top, bytes(root / "target"))

        self.assertEqual(report.problems, len(refused), messages.getvalue())
        self.assertNotIn("\x1b", messages.getvalue())
        self.assertEqual(sorted(os.listdir(root / "target")), ["dangling", "same-inode", "to-directory", "to-file"])
        after = {name: value for name, value in describe(root).items() if not name.startswith(b"target".hex())}
        self.assertEqual(after, before)
