#!/usr/bin/env python3
"""Fails if the top-level modules of a product crate import each other in a circle, or against the order in its head.

    .ci/modules/order.py                     checks every product crate
    .ci/modules/order.py node/web            checks one crate
    .ci/modules/order.py --list node/web     also prints what each module imports

A module imports another if its code has a path to it through the crate's root: `crate::`, enough `super::`, or a name
that the root imports. Comments and code under `#[cfg(test)]` do not count, and neither do items that the root defines.

The head of `lib.rs` may state floors in a `text` block, as in `a, b ◀── c ◀── d`. A module must not depend on a later
floor, even through modules that the block leaves out.
"""

import argparse
import os
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
PRODUCT = ["protocol", "actors", "node"]
# The circles that are tolerated. The check fails if one of them grows, or if it is gone and its entry remains.
KNOWN_CIRCLES = {
    "protocol": ["format, kit_words, local, record, replicated, share, token, wire"],
    "actors/client": ["damage, ticketed_objects", "identity, read"],
    "actors/operator": ["adoption, public_address, roster"],
    "node/admin": ["erase, storage"],
    "node/host": [
        "disk, disk_marker, files, fs_snapshot, mount_table",
        "os, shadow_copy, windows_formats",
        "proxy, tunnel",
    ],
}
ARROW = "◀──"
TOKEN = re.compile(
    r"""//[^\n]* | /\*.*?\*/
    | [bc]?r(\#*)".*?"\1 | "(?:\\.|[^"\\])*" | '(?:\\.[^']*|[^'\\])'
    | \w+ | :: | \S""",
    re.VERBOSE | re.DOTALL,
)
TEST_ONLY = re.compile(r"cfg\((test|all\(([^()]*,)?test(,.*)?\))\)")
OPENING = ("(", "[", "{")
CLOSING = (")", "]", "}")

# For each module, the modules that it imports, and the lines that import them.
Imports = dict[str, dict[str, list[str]]]


@dataclass
class Source:
    """The tokens of a file without its comments, and the line of each."""

    file: Path
    tokens: list[str]
    lines: list[int]

    @staticmethod
    def read(file: Path) -> "Source":
        text = file.read_text(encoding="utf-8")
        source = Source(file, [], [])
        line = 1
        offset = 0
        for match in TOKEN.finditer(text):
            line += text.count("\n", offset, match.start())
            offset = match.start()
            if not match[0].startswith(("//", "/*")):
                source.tokens.append(match[0])
                source.lines.append(line)
        source.tokens += ["", ""]  # They allow looking ahead from the last token.
        return source

    def after_group(self, at: int) -> int:
        """The position after the bracket that closes the one at `at`."""
        at += 1
        while self.tokens[at] not in CLOSING:
            at = self.after_group(at) if self.tokens[at] in OPENING else at + 1
        return at + 1

    def after_item(self, at: int) -> int:
        """The position after the item, statement or field that starts at `at`."""
        has_keyword = False
        while self.tokens[at] not in CLOSING:
            token = self.tokens[at]
            has_keyword |= token in ("fn", "impl", "struct", "enum", "trait", "type", "const", "static", "let")
            at = self.after_group(at) if token in OPENING else at + 1
            if token in (";", "{") or (token == "," and not has_keyword):
                break
        return at

    def paths(self, at: int, prefix: list[str]) -> Iterator[tuple[list[str], str, int]]:
        """Expands the path or `use` tree at `at`. Yields each path, the name that it binds, and its last position."""
        if self.tokens[at] == "{":
            end = self.after_group(at) - 1
            at += 1
            while at < end:
                yield from self.paths(at, prefix)
                while at < end and self.tokens[at] != ",":
                    at = self.after_group(at) if self.tokens[at] == "{" else at + 1
                at += 1
            return
        path = prefix if self.tokens[at] == "self" else [*prefix, self.tokens[at]]
        if self.tokens[at + 1] == "::":
            yield from self.paths(at + 2, path)
        elif path:
            yield path, self.tokens[at + 2] if self.tokens[at + 1] == "as" else path[-1], at


class Crate:
    """The paths in a crate's product code, found by following the `mod` declarations from its root."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.modules: set[str] = set()
        self.origins: dict[str, str] = {}  # The first segment of the path behind each name that the root imports
        self.mentions: list[tuple[str, str, str]] = []  # The module, the name that it takes from the root, the line
        self.scan_file(root, [], root.parent)

    def scan_file(self, file: Path, module: list[str], directory: Path) -> None:
        source = Source.read(file)
        self.scan(source, 0, len(source.lines), module, directory)

    def scan(self, source: Source, at: int, end: int, module: list[str], directory: Path) -> None:
        tokens = source.tokens
        explicit_files: list[Path] = []
        while at < end:
            if tokens[at : at + 2] == ["#", "["]:
                after = source.after_group(at + 1)
                attribute = "".join(tokens[at + 2 : after - 1])
                if TEST_ONLY.fullmatch(attribute):
                    explicit_files = []
                    at = source.after_item(after)
                    continue
                if explicit := re.search(r'\bpath="(.*?)"', attribute):
                    explicit_files.append(source.file.parent / explicit[1])
                if attribute == "macro_export" and module:
                    self.origins[tokens[tokens.index("macro_rules", at) + 2]] = module[0]
            elif tokens[at] == "mod":
                at = self.scan_module(source, at, [*module, tokens[at + 1]], directory, explicit_files)
                explicit_files = []
                continue
            elif tokens[at] == "use" and not module:
                for path, name, _ in source.paths(at + 1, []):
                    self.origins[name] = path[1] if path[0] == "crate" else path[0]
            elif module and tokens[at] in ("crate", "super") and tokens[at - 1] != "::" and tokens[at + 1] == "::":
                self.note_paths(source, at, module)
            at += 1

    def scan_module(self, source: Source, at: int, module: list[str], parent: Path, files: list[Path]) -> int:
        """Scans the module that is declared at `at`, and returns the position after the declaration."""
        self.modules.add(module[0])
        directory = parent / module[-1]
        after = source.after_item(at)
        if source.tokens[at + 2] == "{":
            self.scan(source, at + 3, after, module, directory)
        elif files:
            for file in files:
                self.scan_file(file, module, file.parent)
        else:
            file = directory.with_suffix(".rs")
            self.scan_file(file if file.exists() else directory / "mod.rs", module, directory)
        return after

    def note_paths(self, source: Source, at: int, module: list[str]) -> None:
        for path, _, last in source.paths(at, []):
            steps_up = len(module) if path[0] == "crate" else path.count("super")
            names = [segment for segment in path if segment not in ("crate", "super")]
            if steps_up == len(module) and names:
                line = f"{source.file.relative_to(self.root.parents[1])}:{source.lines[last]}: {'::'.join(path)}"
                self.mentions.append((module[0], names[0], line))

    def imports(self) -> Imports:
        imports: Imports = {module: {} for module in sorted(self.modules)}
        for module, name, line in self.mentions:
            origin = name if name in self.modules else self.origins.get(name)
            for imported in sorted(self.modules):
                if imported != module and (imported == origin or name == "*"):
                    imports[module].setdefault(imported, []).append(line)
        return imports

    def floors(self) -> dict[str, int]:
        """The floor of each module that the crate's head names in its order."""
        lines = self.root.read_text(encoding="utf-8").splitlines()
        head = " ".join(line.removeprefix("//!") for line in lines if line.startswith("//!"))
        order = next((block for block in re.findall(r"```text(.*?)```", head) if ARROW in block), "")
        floors = enumerate(order.split(ARROW))
        return {name: number for number, floor in floors for name in floor.replace(",", " ").split()}


def routes_from(start: str, imports: Imports) -> dict[str, list[str]]:
    """A shortest chain of imports to each module that `start` depends on. That includes itself if it is in a circle."""
    routes: dict[str, list[str]] = {}
    queue = [[start]]
    for route in queue:
        for imported in imports[route[-1]]:
            if imported not in routes:
                routes[imported] = [*route, imported]
                queue.append(routes[imported])
    return routes


def describe(steps: list[tuple[str, str]], imports: Imports) -> str:
    return "".join(f"\n  {user} -> {used}: {line}" for user, used in steps for line in imports[user][used])


def faults(crate: Crate, known_circles: list[str]) -> Iterator[str]:
    imports = crate.imports()
    routes = {module: routes_from(module, imports) for module in imports}
    if crate.origins.get("*") in crate.modules:
        yield "The root imports `*` from a module, which hides where names come from. List the names."

    partners = ([other for other in imports if other in routes[module] and module in routes[other]] for module in imports)
    circles = {", ".join(circle): circle for circle in partners if circle}
    for names, circle in circles.items():
        if names not in known_circles:
            steps = [(user, used) for user in circle for used in circle if used in imports[user]]
            yield f"These modules import each other in a circle: {names}.{describe(steps, imports)}"
    for names in known_circles:
        if names not in circles:
            yield f"KNOWN_CIRCLES lists a circle that does not exist: {names}."

    floors = crate.floors()
    for module, floor in floors.items():
        if module not in imports:
            yield f"The order in the head names `{module}`, which is not a module."
            continue
        for used, route in routes[module].items():
            is_first_with_floor = not any(step in floors for step in route[1:-1])
            if floors.get(used, floor) > floor and is_first_with_floor:
                lines = describe(list(pairwise(route)), imports)
                yield f"`{module}` depends on `{used}`, which the head puts on a later floor.{lines}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--list", action="store_true", help="print what each module imports")
    parser.add_argument("crates", nargs="*", type=Path, help="directories of crates; the default is the product")
    arguments = parser.parse_args()
    manifests = (manifest for top in PRODUCT for manifest in sorted((REPOSITORY / top).rglob("Cargo.toml")))
    directories = arguments.crates or [manifest.parent for manifest in manifests]
    if not directories:
        parser.error(f"{REPOSITORY} has no crates. Name their directories.")

    status = 0
    for directory in directories:
        crate = Crate(directory / "src/lib.rs")
        if arguments.list:
            for module, imported in crate.imports().items():
                print(f"{module}: {' '.join(sorted(imported))}")
        name = os.path.relpath(directory, REPOSITORY)
        for fault in faults(crate, KNOWN_CIRCLES.get(name, [])):
            print(f"{name}: {fault}")
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
