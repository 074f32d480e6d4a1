"""Tests of `order.py` on small crates."""

import tempfile
import unittest
from pathlib import Path

from order import Crate, faults


def check(low: str, head: str = "", high: str = "use crate::low::Low;", known: str = "") -> str:
    """The faults of a crate with `low` and `high` as the code of those modules. `middle` imports `high`."""
    files = {
        "lib.rs": f"{head}\nmod high; mod low; mod middle {{ use crate::high; }}\npub use self::{{high::High as Top}};",
        "high/mod.rs": high,
        "low.rs": low,
        "low/child.rs": "use super::{high, super::high::High};",
    }
    with tempfile.TemporaryDirectory() as directory:
        source = Path(directory) / "src"
        for name, text in files.items():
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            (source / name).write_text(text, encoding="utf-8")
        return "\n".join(faults(Crate(source / "lib.rs"), known.splitlines()))


class OrderTest(unittest.TestCase):
    def test_circle_is_reported_with_its_lines(self) -> None:
        self.assertEqual(
            check("\nuse crate::high::High;").splitlines(),
            [
                "These modules import each other in a circle: high, low.",
                "  high -> low: src/high/mod.rs:1: crate::low::Low",
                "  low -> high: src/low.rs:2: crate::high::High",
            ],
        )

    def test_each_form_of_import_counts(self) -> None:
        for code in [
            "fn f<'a>(quote: &'a str) { g('\"', crate::high::f::<u8>(), \"//\"); }",
            "use crate::{low::{A, B}, high::{self, High}};",
            "use super::high;",
            "use super::*;",
            "use crate::Top;",
            "mod child;",
            '#[cfg_attr(unix, path = "low/child.rs")] mod system;',
            "mod inline { use super::super::high; }",
            "#[cfg(any(windows, test))] use crate::high;",
            "#[cfg(test)] mod tests; use crate::high;",
            "struct S { #[cfg(test)] a: u8, b: crate::Top }",
        ]:
            with self.subTest(code):
                self.assertIn("low -> high", check(code))

    def test_comments_strings_and_tests_do_not_count(self) -> None:
        for code in [
            "/// [`crate::high`]\n/* crate::high */",
            'const A: [&str; 2] = ["\\" crate::high", r#"" crate::high"#];',
            "#[cfg(test)] mod child;",
            "#[cfg(all(unix, test))] mod tests { use crate::high; }",
            "#[cfg(test)] fn f<A, B>() { crate::high::f() }",
            "mod inline { use super::high; }",
        ]:
            with self.subTest(code):
                self.assertEqual(check(code), "")

    def test_known_circle_may_neither_grow_nor_stay_listed(self) -> None:
        self.assertEqual(check("use crate::high;", known="high, low"), "")
        self.assertIn("in a circle: high, low, middle", check("use crate::middle;", known="high, low"))
        self.assertIn("does not exist: high, low", check("", known="high, low"))

    def test_order_in_head_must_be_true(self) -> None:
        head = "//! ```text\n//! low\n//! ◀── high\n//! ```"
        self.assertEqual(check("", head), "")
        self.assertIn("`low` depends on `high`", check("use crate::high;", head, high=""))
        self.assertIn("`low` depends on `high`", check("use crate::middle;", head, high=""))
        self.assertIn("`gone`, which is not a module", check("", head.replace("low", "low, gone")))
