#!/usr/bin/env python3
"""Lists and restores the snapshots of a Nuthatch storage (format 2), without Nuthatch.

It is written from FORMAT.md, whose sections it names in quotes, and shares no code with the product.
It needs Python 3.11 on a Unix system, and: pip install blake3 'cryptography>=51' mnemonic zstandard
Exit status: 0 done, 1 nothing done, 2 wrong usage, 3 done in part, because of the problems that it has printed.
"""

import argparse
import hashlib
import hmac
import os
import re
import signal
import stat
import struct
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, TypeVar

import zstandard
from blake3 import blake3
from cryptography.exceptions import InvalidSignature, InvalidTag
from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric import ed25519, mlkem, x25519
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from mnemonic import Mnemonic

T = TypeVar("T")
PLAINTEXT_MAX = 8 << 20
FILE, DIRECTORY, SYMLINK = 0, 1, 2
SPECIAL_FILES = {3: stat.S_IFIFO, 4: stat.S_IFSOCK, 5: stat.S_IFCHR, 6: stat.S_IFBLK}
# Bad data raises one of these. None of them stops more than one object or file.
FAILURES = (ValueError, OSError, LookupError, OverflowError, RecursionError, struct.error, zstandard.ZstdError,
            InvalidSignature, InvalidTag)


def require(condition: object, reason: str) -> None:
    if not condition:
        raise ValueError(reason)


def printable(text: object) -> str:
    """Escapes control characters, because names come from the storage."""
    decoded = os.fsdecode(text) if isinstance(text, bytes) else str(text)
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in decoded)


class Report:
    """Prints problems, and counts them."""

    problems = 0

    def problem(self, subject: object, reason: object) -> None:
        self.problems += 1
        # The exceptions for a wrong signature or tag have no text.
        print(f"{printable(subject)}: {printable(reason) or 'it is not authentic'}", file=sys.stderr)

    @contextmanager
    def failure_of(self, subject: object) -> Iterator[None]:
        """Reports a failure of the block, and goes on after it."""
        try:
            yield
        except FAILURES as error:
            self.problem(subject, error)


# Prints the problems that do not make the result incomplete, such as damage to data that is not needed.
NOTES = Report()


def digest(data: bytes) -> bytes:
    return blake3(data).digest()


def keyed(key: bytes, data: bytes, length: int = 32) -> bytes:
    return blake3(data, key=key).digest(length)


def derive(context: str, material: bytes, half: int = 0) -> bytes:
    """The first (0) or the second (1) 32 bytes of the extendable output."""
    return blake3(material, derive_key_context=f"nuthatch v2 {context}").digest(32, seek=32 * half)


def siv_decrypt_unchecked(key: bytes, sealed: bytes) -> bytes:
    tag, ciphertext = sealed[:32], sealed[32:]
    stream = keyed(derive("siv", key, half=1), tag, len(ciphertext))
    return (int.from_bytes(ciphertext) ^ int.from_bytes(stream)).to_bytes(len(ciphertext))


def siv_open(key: bytes, associated: bytes, sealed: bytes) -> bytes:
    plaintext = siv_decrypt_unchecked(key, sealed)
    tag = keyed(derive("siv", key), struct.pack("<Q", len(associated)) + associated + plaintext)
    require(hmac.compare_digest(tag, sealed[:32]), "it is damaged, or encrypted with another key")
    return plaintext


def decompress(payload: bytes) -> bytes:
    codec, data = payload[0], payload[1:]
    require(codec in (0, 1), f"codec {codec} needs a later reader")
    if codec == 0:
        return data
    return zstandard.ZstdDecompressor().stream_reader(data, read_across_frames=True).read(PLAINTEXT_MAX)


class Postcard:
    """Reads the values of a postcard part, in order ("Conventions")."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.position = 0

    def take(self, length: int) -> bytes:
        self.position += length
        require(self.position <= len(self.data), "it is cut short")
        return self.data[self.position - length : self.position]

    def varint(self) -> int:
        value = 0
        for shift in range(0, 70, 7):
            byte = self.take(1)[0]
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
        raise ValueError("a number is too long")

    def blob(self) -> bytes:
        return self.take(self.varint())

    def key(self) -> bytes:
        return self.take(32)

    def sequence(self, read_item: Callable[[], T]) -> list[T]:
        """Also reads an option, which is encoded like a sequence of at most one item."""
        return [read_item() for _ in range(self.varint())]

    def lease(self) -> tuple[int, int]:
        return self.varint(), self.varint()

    def numbered_keys(self) -> dict[int, bytes]:
        return dict(self.sequence(lambda: (self.varint(), self.key())))

    def signed(self, context: str) -> tuple[bytes, bytes]:
        """Checks a signature, and returns its author and the signed body."""
        author, body, signature = self.key(), self.blob(), self.take(64)
        prefix = f"nuthatch v2 {context}".encode()
        ed25519.Ed25519PublicKey.from_public_bytes(author).verify(signature, bytes([len(prefix)]) + prefix + body)
        return author, body

    def extensions(self, understood: Sequence[int] = ()) -> dict[int, bytes]:
        extensions = dict(self.sequence(lambda: (self.varint(), self.blob())))
        require(all(tag % 2 == 0 or tag in understood for tag in extensions), "an extension needs a later reader")
        return extensions

    def end(self) -> None:
        require(self.position == len(self.data), "bytes are left over")


def list_objects(directory: Path, report: Report) -> list[Path]:
    def report_error(error: OSError) -> None:
        if not isinstance(error, FileNotFoundError):
            report.problem(error.filename, error.strerror)

    paths = (Path(parent, name) for parent, _, names in os.walk(directory, onerror=report_error) for name in names)
    return sorted(path for path in paths if re.fullmatch("[0-9a-f]{24}-[0-9a-f]{64}=?", path.name))


def read_object(path: Path, magic: bytes) -> Postcard:
    """Checks an object's name and header, and returns the rest."""
    data = path.read_bytes()
    require(hashlib.sha256(data).hexdigest() in path.name, "it is damaged: its bytes do not match its name")
    found_magic, version, length = struct.unpack_from("<8sII", data)
    require(found_magic == magic and length == len(data) - 16, "its header is wrong")
    require(version == 2, f"it has format {version}, and this program reads only format 2")
    return Postcard(data[16:])


class KeyCertificate:
    """A kit's statement that a commit key speaks for a client ("Recovery kit")."""

    def __init__(self, commit: Postcard) -> None:
        self.kit_signing_key, encoded_body = commit.signed("authority")
        self.hash = digest(self.kit_signing_key + encoded_body)
        body = Postcard(encoded_body)
        body.key()  # the cluster's first root key
        self.client = body.take(16)
        self.number = body.varint()
        self.commit_key = body.key()
        body.take(32 + 32)  # the kit's public keys
        earlier = Postcard(body.extensions(understood=[1]).get(1, b"\0"))
        self.earlier_commit_keys = earlier.sequence(earlier.key)
        body.end()


class Commit:
    """The signed object that makes a snapshot ("Commit")."""

    def __init__(self, path: Path) -> None:
        self.id = path.name[25:89]
        self.author, encoded_body = read_object(path, b"nuthcmmt").signed("commit")
        body = Postcard(encoded_body)
        _repository, self.domain, self.client = body.take(16), body.take(16), body.take(16)
        self.lease = body.lease()
        self.encoded_lease = encoded_body[48 : body.position]
        _sequence, _previous_commit, self.series = body.varint(), body.sequence(body.key), body.take(16)
        self.is_complete = bool(body.varint())
        self.time_ms = body.varint()
        self.root_nodes = body.sequence(body.key)
        body.sequence(body.key)  # held nodes
        body.sequence(lambda: (body.lease(), body.key()))  # index segments
        body.varint()  # bytes stored
        self.certificate = KeyCertificate(body)
        self.sealed_ring = body.blob()
        self.manifest_secret = body.varint()
        self.sealed_manifest = body.blob()
        extensions = body.extensions()
        body.end()

        require(self.certificate.commit_key == self.author, "its certificate names another author")
        require(self.certificate.client == self.client == bytes.fromhex(path.parts[-3]), "it is another client's")
        self.stored_key = extensions.get(20)
        if 2 in extensions:  # An import is dated by its original.
            self.time_ms = min(self.time_ms, Postcard(extensions[2]).varint())


def read_commits(repository: Path, client: str, report: Report) -> list[Commit]:
    commits = []
    for path in list_objects(repository / "client" / client / "snapshot", report):
        with report.failure_of(f"snapshot {path.name[25:37]}"):
            commits.append(Commit(path))
    return commits


@dataclass
class Secrets:
    generations: dict[int, tuple[int, bytes]]  # the cipher and the convergence secret
    index_keys: dict[int, bytes]
    own: dict[int, bytes]

    def completed_by(self, other: "Secrets") -> "Secrets":
        """Adds the numbers that are missing. Nothing is replaced, because a thief may have made the other ring."""
        return Secrets(other.generations | self.generations, other.index_keys | self.index_keys, other.own | self.own)


def numbered(secrets: dict[int, T], number: int) -> T:
    require(number in secrets, f"the key ring lacks secret {number}")
    return secrets[number]


class KeyRing:
    """All secrets that a client had when it made a commit ("Recovery kit")."""

    def __init__(self, commit: Commit, ring_key: bytes) -> None:
        associated = commit.client + struct.pack("<Q", commit.certificate.number)
        ring = Postcard(siv_open(ring_key, associated, commit.sealed_ring))
        self.domain, _name, _repository, _trust = ring.take(16), ring.blob(), ring.take(16), ring.varint()
        _chunk_sizes = [ring.varint() for _ in range(3)]
        _zstd_level, _generation, _index_commitment = ring.sequence(ring.varint), ring.varint(), ring.key()
        self.signed_escrow = ring.extensions().get(2, b"")

        generations = dict(ring.sequence(lambda: (ring.varint(), (ring.varint(), ring.key()))))
        index_keys = {ring.varint(): ring.key()} | ring.numbered_keys()
        self.secrets = Secrets(generations, index_keys, own=ring.numbered_keys())
        former = Postcard(ring.extensions().get(2, b"\0"))
        ring.end()
        self.former_identities = {
            former.take(16): (former.lease(), former.sequence(former.key), former.numbered_keys())
            for _ in range(former.varint())
        }


def parse_words(text: str) -> tuple[bytes, bytes]:
    """Returns the kit, and the first four bytes of its client's id or of its public opening key."""
    numbered_words = re.search(r"\s+".join(rf"{number} +([a-z]+)" for number in range(1, 16)), text.lower())
    words = list(numbered_words.groups()) if numbered_words else re.findall("[a-z]+", text.lower())
    english = Mnemonic("english")
    require(len(words) == 15, f"fifteen words are needed, and these are {len(words)}")
    for position, typed in enumerate(words):
        words[position] = english.expand_word(typed) if len(typed) >= 4 else typed
        require(words[position] in english.wordlist, f'word {position + 1}, "{typed}", is not in the word list')
    require(english.check(" ".join(words)), "a word is wrong, or two are swapped: compare each one")
    entropy = bytes(english.to_entropy(words))
    return entropy[:16] + bytes(16), entropy[16:]


def ring_keys_of_kit(kit: bytes, commits: list[Commit]) -> dict[bytes, bytes]:
    """The ring keys of the certificates that this kit has signed, by the hash of the certificate."""
    signing_key = ed25519.Ed25519PrivateKey.from_private_bytes(derive("kit signing key", kit))
    ring_keys = {}
    for certificate in (commit.certificate for commit in commits):
        if certificate.kit_signing_key == signing_key.public_key().public_bytes_raw():
            later_key = derive("later key ring", kit + certificate.commit_key)
            ring_keys[certificate.hash] = derive("key ring", kit) if certificate.number == 1 else later_key
    return ring_keys


class RecoveryKey:
    """The private keys with which a household's words open commits ("Boxes" and "Stored keys")."""

    def __init__(self, kit: bytes) -> None:
        self.binding_key = derive("recovery key binding", kit)
        seed = derive("kit opening key", kit)
        # DeriveKeyPair of RFC 9180, section 7.1.3: one step of HKDF-Extract, and one of HKDF-Expand.
        suite = b"HPKE-v1KEM\x00\x20"
        extracted = hmac.digest(b"", suite + b"dkp_prk" + seed, "sha256")
        scalar = hmac.digest(extracted, b"\x00\x20" + suite + b"sk\x01", "sha256")
        self.opening_key = x25519.X25519PrivateKey.from_private_bytes(scalar)
        self.public = self.opening_key.public_key().public_bytes_raw()

        expanded = hashlib.shake_256(derive("hybrid key", seed)).digest(96)
        ml_kem = mlkem.MLKEM768PrivateKey.from_seed_bytes(expanded[:64])
        curve = x25519.X25519PrivateKey.from_private_bytes(expanded[64:])
        self.hybrid_key = hpke.MLKEM768X25519PrivateKey(ml_kem, curve)

    def open_box(self, box: Postcard, info: bytes) -> bytes:
        algorithm, _recipient, encapsulated, ciphertext = box.varint(), box.key(), box.blob(), box.blob()
        require(algorithm in (1, 2), f"algorithm {algorithm} needs a later reader")
        message = encapsulated + ciphertext
        kdf_and_aead = hpke.KDF.HKDF_SHA256, hpke.AEAD.CHACHA20_POLY1305
        if algorithm == 2:
            message = hpke.Suite(hpke.KEM.MLKEM768_X25519, *kdf_and_aead).decrypt(message, self.hybrid_key, info)
        return hpke.Suite(hpke.KEM.X25519, *kdf_and_aead).decrypt(message, self.opening_key, info)

    def check_binding(self, ring: KeyRing) -> None:
        """Anybody can encrypt to the public half, so only the binding shows that a ring is a member's."""
        _root_key, encoded_escrow = Postcard(ring.signed_escrow).signed("escrow")
        escrow = Postcard(encoded_escrow)
        escrow.take(32 + 16 + 32)  # cluster id, domain id, public key
        _cipher, first_secret = ring.secrets.generations[min(ring.secrets.generations)]
        binding = keyed(self.binding_key, ring.domain + first_secret)
        require(escrow.extensions().get(2) == binding, "its stored key is forged")

    def ring_keys(self, commits: list[Commit], report: Report) -> tuple[dict[bytes, bytes], bytes]:
        """The trusted ring keys in one client's commits, by the hash of the certificate, and the client's name."""
        ring_keys: dict[bytes, bytes] = {}
        names: dict[bytes, bytes] = {}  # by the client's first secret
        for commit in commits:
            box = commit.stored_key
            if box is None or box[1:33] != self.public or commit.certificate.hash in ring_keys:
                continue
            with report.failure_of(f"snapshot {commit.id[:12]}"):
                stored = Postcard(self.open_box(Postcard(box), b"nuthatch v2 stored key" + commit.certificate.hash))
                ring_key, name = stored.key(), stored.blob()
                ring = KeyRing(commit, ring_key)
                self.check_binding(ring)
                names.setdefault(ring.secrets.own[min(ring.secrets.own)], name)
                ring_keys[commit.certificate.hash] = ring_key
        require(len(names) < 2, "it has two histories, so one is forged: use its own recovery kit")
        return ring_keys, b"".join(names.values())


@dataclass
class Snapshot:
    commit: Commit
    machine: str
    secrets: Secrets


def trusted_snapshots(
    repository: Path, machine: str, commits: list[Commit], ring_keys: dict[bytes, bytes], report: Report
) -> Iterator[Snapshot]:
    """The snapshots of one client and of its former identities that these ring keys vouch for."""
    rings: dict[str, KeyRing] = {}
    authors: set[bytes] = set()
    merged = Secrets({}, {}, {})
    for commit in commits:
        if commit.certificate.hash in ring_keys:
            authors.update([commit.author, *commit.certificate.earlier_commit_keys])
            with NOTES.failure_of(f"the key ring of snapshot {commit.id[:12]}"):
                rings[commit.id] = KeyRing(commit, ring_keys[commit.certificate.hash])
                merged = merged.completed_by(rings[commit.id].secrets)

    trusted = [commit for commit in commits if commit.author in authors]
    if unopened := len(commits) - len(trusted):
        # A machine need not accept a recovery key. If it has, its newest files may be among these.
        (report if trusted else NOTES).problem(machine, f"the words do not open {unopened} of its snapshots")
    for commit in trusted:
        yield Snapshot(commit, machine, rings[commit.id].secrets.completed_by(merged) if commit.id in rings else merged)

    former = {client: keys for ring in reversed(rings.values()) for client, keys in ring.former_identities.items()}
    for client, (until, commit_keys, own) in former.items():
        for commit in read_commits(repository, client.hex(), report):
            if commit.lease < until and commit.author in commit_keys:
                yield Snapshot(commit, machine, Secrets(merged.generations, merged.index_keys, own))


def find_snapshots(repository: Path, words: str, report: Report) -> list[Snapshot]:
    """All snapshots that the words open, by machine and oldest first."""
    kit, prefix = parse_words(words)
    recovery_key = RecoveryKey(kit)
    is_kit = not recovery_key.public.startswith(prefix)
    snapshots: dict[str, Snapshot] = {}
    for client in sorted(os.listdir(repository / "client")):
        if is_kit and not client.startswith(prefix.hex()):
            continue
        with report.failure_of(f"client {client}"):
            commits = read_commits(repository, client, report)
            keys, name = (ring_keys_of_kit(kit, commits), b"") if is_kit else recovery_key.ring_keys(commits, report)
            for snapshot in trusted_snapshots(repository, printable(name or client[:8]), commits, keys, report):
                # A clone also reads the snapshots from before its separation, but their own machine names them.
                if snapshot.commit.id not in snapshots or snapshot.commit.client.hex() == client:
                    snapshots[snapshot.commit.id] = snapshot
    require(snapshots, "these words open no snapshot in this storage")
    return sorted(snapshots.values(), key=lambda snapshot: (snapshot.machine, snapshot.commit.time_ms))


class Packs:
    """Finds encrypted chunks and nodes ("Pack" and "Index object"). A row is only a hint: the id proves the bytes."""

    def __init__(self, repository: Path, snapshot: Snapshot) -> None:
        self.homes: dict[bytes, list[tuple[Path, int, int]]] = {}
        self.index_keys = snapshot.secrets.index_keys
        domain = repository / "domain" / snapshot.commit.domain.hex()
        damaged_packs = {}
        for path in list_objects(domain / "pack", NOTES):
            try:
                self.read_table(path)
            except FAILURES as error:
                NOTES.problem(f"pack {path.name}", error)
                damaged_packs[path.name.rstrip("=")] = path
        # The index repeats the tables, so it is needed only where one is damaged.
        for path in list_objects(domain / "index", NOTES) if damaged_packs else []:
            with NOTES.failure_of(f"index object {path.name}"):
                self.read_index_object(path, damaged_packs)

    def read_table(self, path: Path) -> None:
        with path.open("rb") as file:
            file.seek(-24, os.SEEK_END)
            table_length, key_number, version, magic = struct.unpack("<IIQ8s", file.read())
            require((version, magic) == (2, b"kcaphtun"), "its trailer is damaged")
            if key_number not in self.index_keys:
                return  # The key is newer than the client's last backup.
            file.seek(-24 - table_length, os.SEEK_END)
            table = siv_open(derive("pack table", self.index_keys[key_number]), b"", file.read(table_length))
        (count,) = struct.unpack_from("<I", table)
        offset = 16
        for chunk_id, length in struct.iter_unpack("<32sI", table[4 : 4 + 36 * count]):
            self.homes.setdefault(chunk_id, []).append((path, offset, length))
            offset += length

    def read_index_object(self, path: Path, packs: dict[str, Path]) -> None:
        content = read_object(path, b"nuthindx")
        key_number, head_length, _author, _signature = struct.unpack("<II32s64s", content.take(104))
        if key_number not in self.index_keys:
            return
        key = derive("index object", self.index_keys[key_number])
        head = Postcard(siv_open(key, b"", content.take(head_length)))
        _repository, _domain, _edition = head.take(16), head.take(16), head.varint()
        tables: dict[int, bytearray] = {}
        for table_position in range(head.varint()):
            rows = tables.setdefault(head.varint(), bytearray())
            for block_position in range(head.varint()):
                _first_key, _row_count, length, tag = head.blob(), head.varint(), head.varint(), head.key()
                rows += siv_open(key, struct.pack("<II", table_position, block_position), tag + content.take(length))
        content.end()

        names = [f"{lease.hex()}-{sha.hex()}" for lease, sha in struct.iter_unpack("12s32s40x", tables.get(2, b""))]
        for chunk_id, pack_position, offset, length in struct.iter_unpack("<32sIII", tables.get(1, b"")):
            if names[pack_position] in packs:
                self.homes.setdefault(chunk_id, []).append((packs[names[pack_position]], offset, length))

    def get(self, chunk_id: bytes) -> bytes:
        for path, offset, length in self.homes.get(chunk_id, []):
            with NOTES.failure_of(f"pack {path.name}"), path.open("rb") as file:
                file.seek(offset)
                sealed = file.read(min(length, 2 * PLAINTEXT_MAX))
                require(digest(sealed) == chunk_id, f"it is damaged at byte {offset}")
                return sealed
        raise ValueError(f"chunk {chunk_id.hex()[:12]} is missing or damaged")


@dataclass(frozen=True)
class Reference:
    is_node: bool
    id: bytes
    key: bytes
    length: int
    is_under_generation: bool
    secret_number: int


# Bytes of a file, the length of a hole, or a reference to a chunk or to a node with further pieces ("Files: pieces").
Piece = bytes | int | Reference


class NodeBody(Postcard):
    """A postcard part whose references name nodes and chunks by their positions in these lists."""

    def __init__(self, data: bytes, nodes: Sequence[bytes], chunks: Sequence[bytes]) -> None:
        super().__init__(data)
        self.nodes = nodes
        self.chunks = chunks

    def reference(self, is_node: bool) -> Reference:
        ids = self.nodes if is_node else self.chunks
        return Reference(is_node, ids[self.varint()], self.key(), self.varint(), bool(self.varint()), self.varint())

    def piece(self) -> Piece:
        variant = self.varint()
        require(variant < 4, "a piece needs a later reader")
        if variant < 2:
            return self.blob() if variant == 0 else self.varint()
        if variant == 3:
            self.varint()  # the length of the list
        return self.reference(is_node=variant == 3)

    def branch(self) -> Reference:
        self.blob()  # the first name below it
        return self.reference(is_node=True)

    def time_ns(self) -> int:
        zigzag_seconds, nanoseconds = self.varint(), self.varint()
        return ((zigzag_seconds >> 1) ^ -(zigzag_seconds & 1)) * 10**9 + nanoseconds


class Entry:
    """A name in a directory ("Directories")."""

    def __init__(self, body: NodeBody) -> None:
        self.name = body.blob()
        self.kind = body.varint()
        self.length = body.varint() if self.kind == FILE else 0
        self.pieces = body.sequence(body.piece) if self.kind == FILE else []
        self.branches = body.sequence(body.branch) if self.kind == DIRECTORY else []
        self.link_target = body.blob() if self.kind == SYMLINK else b""
        self.device = body.varint() if self.kind in (5, 6) else 0
        self.mode = body.varint() & 0o7777
        self.owner = body.varint(), body.varint()
        self.mtime_ns, _ctime, _birth = body.time_ns(), body.time_ns(), body.sequence(body.time_ns)
        self.inode, self.volume, self.links, _unsettled, _flags = (body.varint() for _ in range(5))
        self.xattrs = body.sequence(lambda: (body.blob(), body.blob()))
        streams = body.sequence(lambda: (body.varint(), body.blob(), body.sequence(body.piece)))
        extensions = body.sequence(lambda: (body.varint(), body.blob()))
        tags = [stream[0] for stream in streams] + [extension[0] for extension in extensions]
        self.is_understood = self.kind < 7 and all(tag % 2 == 0 for tag in tags)


class Manifest:
    """A snapshot's description, and the entry of its root ("Manifest")."""

    def __init__(self, snapshot: Snapshot) -> None:
        commit = snapshot.commit
        key = derive("manifest key", numbered(snapshot.secrets.own, commit.manifest_secret))
        body = NodeBody(decompress(siv_open(key, commit.encoded_lease, commit.sealed_manifest)), commit.root_nodes, [])
        _host, self.sources = body.blob(), body.sequence(body.blob)
        _begin, _end, _description = body.varint(), body.varint(), body.blob()
        tags, _exclusions, _program = body.sequence(body.blob), body.sequence(body.blob), body.blob()
        self.files, *_other_counts, self.problems, _left_out, _gone = (body.varint() for _ in range(13))
        body.sequence(body.blob)  # volumes
        _users, _groups = (body.sequence(lambda: (body.varint(), body.blob())) for _ in range(2))
        body.sequence(lambda: (body.blob(), body.blob()))  # problems
        body.extensions()
        self.root = Entry(body)
        body.end()

        names = [tag[4:] for tag in tags if tag.startswith(b"job:")]  # "Series"
        proven = (name for name in names if commit.series[:8] == b"\xa7JOB" + derive("job name", name)[:4])
        self.job = printable(next(proven, "main"))


@dataclass
class Tree:
    """Decrypts and checks the chunks and nodes of one snapshot ("Chunks" and "Nodes")."""

    get_sealed: Callable[[bytes], bytes]
    secrets: Secrets
    report: Report

    def chunk(self, reference: Reference) -> bytes:
        if reference.is_under_generation:
            cipher, secret = numbered(self.secrets.generations, reference.secret_number)
            chunk_key = derive("chunk key", secret + bytes([cipher + 1]))
        else:
            cipher = 0
            chunk_key = derive("own chunk key", numbered(self.secrets.own, reference.secret_number) + b"\x01")
        sealed = self.get_sealed(reference.id)
        aead = (AESGCM if cipher == 1 else ChaCha20Poly1305)(derive("chunk", reference.key))
        plaintext = decompress(aead.decrypt(sealed[:12], sealed[12:], None))
        require(keyed(chunk_key, digest(plaintext)) == reference.key, "a chunk does not match its key")
        return plaintext

    def node(self, reference: Reference) -> tuple[int, NodeBody]:
        """Returns the node's kind, and the rest of its body."""
        secret = numbered(self.secrets.own, reference.secret_number)
        sealed = self.get_sealed(reference.id)
        needs_key = derive("node", reference.key)
        require(siv_open(derive("keeper key", secret), b"", sealed[:64]) == needs_key, "a node hides its needs")

        node_count, chunk_count = struct.unpack("<II", siv_decrypt_unchecked(needs_key, sealed[64:104]))
        needs_end = 104 + 32 * (node_count + chunk_count)
        needs = siv_open(needs_key, b"", sealed[64:needs_end])
        body = decompress(siv_open(derive("node", reference.key, half=1), b"", sealed[needs_end:]))
        key = keyed(derive("tree key", secret), digest(needs) + digest(body))
        require(key == reference.key, "a node does not match its key")
        ids = [needs[start : start + 32] for start in range(8, len(needs), 32)]
        return body[0], NodeBody(body[1:], ids[:node_count], ids[node_count:])

    def entries(self, branches: Sequence[Reference], directory: bytes) -> list[Entry]:
        """The entries of a directory. An unreadable node is reported, and the others are still read."""
        entries = []
        for branch in branches:
            with self.report.failure_of(b"entries of " + directory):
                kind, body = self.node(branch)
                require(kind in (0, 1), "a node is not a directory's")
                if kind == 1:
                    entries += self.entries(body.sequence(body.branch), directory)
                while kind == 0 and body.position < len(body.data):
                    entries.append(Entry(body))
        return entries

    def write_content(self, pieces: Sequence[Piece], file: BinaryIO) -> None:
        for piece in pieces:
            if isinstance(piece, bytes):
                file.write(piece)
            elif isinstance(piece, int):
                file.seek(piece, os.SEEK_CUR)
            elif not piece.is_node:
                file.write(self.chunk(piece))
            else:
                kind, body = self.node(piece)
                require(kind == 2, "a node is not a file's")
                self.write_content(body.sequence(body.piece), file)


class Restore:
    """Writes an entry and all below it to a path that does not exist.

    Nothing is written outside that path: every name is a single component, every creation fails if its name exists,
    and only directories that were just created are entered. They stay private until all files are written.
    """

    def __init__(self, tree: Tree) -> None:
        self.tree = tree
        self.report = tree.report
        self.hard_links: dict[object, bytes] = {}
        self.directories: list[tuple[Entry, bytes]] = []

    def run(self, top: Entry, target: bytes) -> None:
        self.create(top, target)
        # The list grows while it is read, so each directory comes after its parent.
        for directory, path in self.directories:
            for entry in self.tree.entries(directory.branches, path):
                with self.report.failure_of(path + b"/" + entry.name):
                    require(entry.name not in (b"", b".", b"..") and b"/" not in entry.name, "the name is forbidden")
                    self.create(entry, path + b"/" + entry.name)
        for directory, path in reversed(self.directories):
            self.set_metadata(directory, path)

    def create(self, entry: Entry, path: bytes) -> None:
        require(entry.is_understood, "it needs a later reader")
        if entry.kind == DIRECTORY:
            os.mkdir(path, 0o700)
            self.directories.append((entry, path))
            return
        # A file may have changed between the times at which the backup read two of its links.
        link = entry.volume, entry.inode, entry.kind, tuple(entry.pieces), entry.link_target, entry.owner
        if entry.links > 1 and link in self.hard_links:
            os.link(self.hard_links[link], path, follow_symlinks=False)
            return

        if entry.kind == FILE:
            self.write_file(entry, path)
        elif entry.kind == SYMLINK:
            os.symlink(entry.link_target, path)
        else:
            os.mknod(path, SPECIAL_FILES[entry.kind] | 0o600, entry.device)
        if entry.links > 1:
            self.hard_links[link] = path
        self.set_metadata(entry, path)

    def write_file(self, entry: Entry, path: bytes) -> None:
        with open(path, "xb") as file:
            try:
                self.tree.write_content(entry.pieces, file)
                require(file.tell() == entry.length, "its pieces do not have its length")
                file.truncate()  # It may end with a hole.
            except BaseException:
                os.unlink(path)  # A part must not pass for the file.
                raise

    def set_metadata(self, entry: Entry, path: bytes) -> None:
        is_root = os.geteuid() == 0
        with self.report.failure_of(b"the owner, mode or time of " + path):
            if is_root:
                os.chown(path, *entry.owner, follow_symlinks=False)
            for name, value in entry.xattrs:
                with self.report.failure_of(b"the attribute " + name + b" of " + path):
                    require(sys.platform == "linux", "this program restores attributes only on Linux")
                    os.setxattr(path, name, value, follow_symlinks=False)
            if entry.kind != SYMLINK:
                # No file becomes setuid or setgid: on this machine, its numeric owner may be another account.
                os.chmod(path, entry.mode if is_root and entry.kind == DIRECTORY else entry.mode & 0o1777)
            os.utime(path, ns=(entry.mtime_ns, entry.mtime_ns), follow_symlinks=False)


def find_repository(storage: Path) -> Path:
    """The directory with the objects, which may be some levels below `storage`."""
    found = []
    for directory, subdirectories, _files in os.walk(storage):
        if {"client", "domain"} <= set(subdirectories):
            found.append(directory)
            subdirectories.clear()
    require(found, f"no backup that this user can read is in {storage}")
    require(len(found) == 1, f"name one of these directories: {', '.join(found)}")
    repository = Path(found[0])
    for marker in repository.glob("nuthatch*"):
        require(not marker.read_bytes().startswith(b"nuthatch\1"), "it has format 1: this program reads only format 2")
    return repository


def unpruned(repository: Path, snapshots: list[Snapshot], report: Report) -> Iterator[tuple[Snapshot, Manifest]]:
    pruned: set[bytes] = set()
    for directory in repository.glob("domain/*/pruned"):
        for path in list_objects(directory, report):
            with report.failure_of(f"prune record {path.name}"):
                record = read_object(path, b"nuthprun")
                pruned.update(record.sequence(record.key))

    for snapshot in snapshots:
        if bytes.fromhex(snapshot.commit.id) not in pruned:
            with report.failure_of(f"snapshot {snapshot.commit.id[:12]}"):
                yield snapshot, Manifest(snapshot)


def list_snapshots(repository: Path, words: str, report: Report) -> None:
    for snapshot, manifest in unpruned(repository, find_snapshots(repository, words, report), report):
        commit = snapshot.commit
        with report.failure_of(f"snapshot {commit.id[:12]}"):
            taken = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(commit.time_ms // 1000))
            files = f"files: {manifest.files}" + ("" if commit.is_complete else " (partial)")
            sources = map(printable, manifest.sources)
            print(commit.id[:12], taken, snapshot.machine, f"job: {manifest.job}", files, *sources, sep="  ")


def overlap(one: bytes, other: bytes) -> bool:
    """Whether one path is the other, or lies below it."""
    return all(a == b for a, b in zip(filter(None, one.split(b"/")), filter(None, other.split(b"/")), strict=False))


def restore_snapshot(repository: Path, words: str, id_prefix: str, path: bytes, target: bytes, report: Report) -> None:
    require(not os.path.lexists(target), "the target exists: name a new one")
    snapshots = find_snapshots(repository, words, NOTES)
    chosen = [found for found in snapshots if found.commit.id.startswith(id_prefix)]
    require(len(chosen) == 1, f"{len(chosen)} readable snapshots have such an id: take one from the list")
    snapshot = chosen[0]
    manifest = Manifest(snapshot)
    if not snapshot.commit.is_complete:
        report.problem(id_prefix, "the snapshot is partial: it has only the files that its backup had reached")
    if manifest.problems:
        NOTES.problem(id_prefix, f"its backup had problems with {manifest.problems} files, which may be missing or old")
    of_machine = unpruned(repository, [found for found in snapshots if found.machine == snapshot.machine], NOTES)
    jobs = {other.job for _, other in of_machine if any(overlap(source, path) for source in other.sources)}
    for job in sorted(jobs - {manifest.job}):
        NOTES.problem(path, f"the job {job} may have files that this snapshot lacks: restore one of its snapshots too")

    tree = Tree(Packs(repository, snapshot).get, snapshot.secrets, report)
    top = manifest.root
    if b"/" not in manifest.sources:  # The root's own attributes do not count.
        top.mode, top.mtime_ns = 0o700, time.time_ns()
    for name in filter(None, path.split(b"/")):
        children = [entry for entry in tree.entries(top.branches, path) if entry.name == name]
        require(children, f"{printable(path)} is not found in this snapshot")
        top = children[0]
    os.umask(0o077)
    Restore(tree).run(top, target)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("storage", type=Path, help="the directory of a backup disk, or of a downloaded bucket")
    parser.add_argument("words", help="a file with the words of a recovery key or a recovery kit, or - to type them")
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("list", help="list the snapshots that the words open")
    restore = commands.add_parser("restore", help="restore a snapshot, or one file or directory of it")
    restore.add_argument("snapshot", help="the beginning of its id")
    restore.add_argument("target", type=os.fsencode, help="the path to create")
    restore.add_argument("path", type=os.fsencode, nargs="?", default="/", help="the path in the snapshot (default: /)")
    args = parser.parse_args()

    report = Report()
    with report.failure_of("error"):
        require(os.name == "posix", "this program needs a Unix system: on Windows, use WSL")
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        repository = find_repository(args.storage)
        if args.words != "-":
            words = Path(args.words).read_text(encoding="utf-8")
        else:
            words = input("The fifteen words: ") if sys.stdin.isatty() else sys.stdin.read()
        if args.command == "list":
            list_snapshots(repository, words, report)
        else:
            restore_snapshot(repository, words, args.snapshot, args.path, args.target, report)
        return 3 if report.problems else 0
    return 1


if __name__ == "__main__":
    sys.exit(main())
