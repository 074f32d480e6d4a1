use proptest::prelude::*;

use super::*;

/// Applies every method that parses to two paths, and describes the results.
macro_rules! results {
    ($path:ty, $a:expr, $b:expr) => {{
        let a = <$path>::new($a);
        let b = <$path>::new($b);
        let mut popped = a.to_owned();
        [
            format!("{:?}", (a.components().collect::<Vec<_>>(), a.iter().rev().collect::<Vec<_>>())),
            format!("{:?}", (a.ancestors().collect::<Vec<_>>(), a.file_name(), a.extension(), a.is_absolute())),
            format!("{:?}", (a.strip_prefix(b).ok(), a.join(b).strip_prefix(a).ok(), a.ends_with(b))),
            format!("{:?}", (a.join(b), a.with_file_name(b), popped.pop(), popped, a == b, a.cmp(b))),
        ]
    }};
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(5000))]

    #[test]
    fn portable_paths_agree_with_the_standard_library(a in r"(/|/|\.|a|-|\\|C:){0,8}", b in r"(/|\.|a|\\|C:){0,4}") {
        prop_assert_eq!(results!(portable::Path, &a, &b), results!(Path, &a, &b));
    }

    #[test]
    fn wide_names_round_trip(wide in prop::collection::vec(prop_oneof![0..0x100u16, 0xd700..0xe100u16], 0..6)) {
        prop_assert_eq!(to_wide(&from_wide(&wide)), Some(wide));
    }
}

#[test]
fn invalid_wtf8_has_no_wide_form() {
    for name in [&b"a\xff"[..], b"\xc0\xaf", b"\xed\xa0", b"\xed\xa0\xbd\xed\xb8\x80"] {
        assert_eq!(to_wide(OsStr::from_bytes(name)), None, "{name:x?}");
    }
}

#[test]
fn typed_paths_are_stored_and_shown_in_one_form() {
    for (typed, stored, text) in [
        (r"c:\Users//x\", "/C:/Users/x", r"C:\Users\x"),
        (r"\\?\D:\x", "/D:/x", r"D:\x"),
        ("C:", "/C:", r"C:\"),
        (r"\\host\share\x", "/UNC:/host/share/x", r"\\host\share\x"),
        (r"\\?\UNC\host\share", "/UNC:/host/share", r"\\host\share"),
        (r"/home/a\b", r"/home/a\b", r"/home/a\b"),
        ("C:name", "C:name", "C:name"),
        ("//home", "//home", "//home"),
        (r"\\.\pipe", r"\\.\pipe", r"\\.\pipe"),
    ] {
        let path = from_typed(typed.as_ref());
        assert_eq!((path.to_str(), shown(&path).to_str()), (Some(stored), Some(text)));
    }
}
