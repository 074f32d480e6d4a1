"""Lists the conditions that tests take only one way, and the lines that they never reach, from an LCOV file."""

import re
import sys
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

TEST_FILE = re.compile(r"(^|/)(tests?|testkit|conformance)(/|\.rs$)")
TEST_MODULE = re.compile(r"^#\[cfg\((all\()?test\b.*\n(pub\S* )?mod \w+ \{", re.MULTILINE)


@dataclass
class FileCounts:
    by_line: dict[int, int] = field(default_factory=dict)
    # Each condition has two branches in a row: first the true one, then the false one.
    branches_by_line: dict[int, list[int]] = field(default_factory=lambda: defaultdict(list))


def read_counts(lcov: Path) -> dict[Path, FileCounts]:
    files: dict[Path, FileCounts] = {}
    counts = FileCounts()
    for record in lcov.read_text(encoding="utf-8").splitlines():
        kind, _, value = record.partition(":")
        fields = value.split(",")
        if kind == "SF":
            counts = files.setdefault(Path(value).relative_to(Path.cwd()), FileCounts())
        elif kind == "DA":
            counts.by_line[int(fields[0])] = int(fields[1])
        elif kind == "BRDA":
            counts.branches_by_line[int(fields[0])].append(0 if fields[3] == "-" else int(fields[3]))
    return files


def gap(counts: FileCounts, number: int) -> str | None:
    branches = counts.branches_by_line.get(number, [])
    if counts.by_line.get(number) == 0 and not any(branches):
        return "never reached"
    conditions = list(zip(branches[::2], branches[1::2], strict=True))
    gaps = []
    for position, (when_true, when_false) in enumerate(conditions, start=1):
        prefix = f"condition {position} " if len(conditions) > 1 else ""
        if bool(when_true) != bool(when_false):
            gaps.append(f"{prefix}never {'false' if when_true else 'true'}")
    return ", ".join(gaps) or None


def product_lines(path: Path) -> list[str]:
    if TEST_FILE.search(path.as_posix()):
        return []
    return TEST_MODULE.split(path.read_text(encoding="utf-8"))[0].splitlines()


def main() -> None:
    branches: list[int] = []
    for path, counts in sorted(read_counts(Path(sys.argv[1])).items()):
        for number, text in enumerate(product_lines(path), start=1):
            branches += counts.branches_by_line.get(number, [])
            if found := gap(counts, number):
                print(f"{path}:{number}: {found}: {text.strip()}")
    print(f"The tests take {sum(map(bool, branches))} of {len(branches)} branches.")


main()
