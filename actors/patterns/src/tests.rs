use super::*;

fn patterns(texts: &[&str]) -> Result<Patterns, String> {
    Patterns::parse(&texts.iter().map(ToString::to_string).collect::<Vec<_>>(), false)
}

/// Whether the list excludes a path, which is a directory if it ends with a slash.
fn excludes(list: &Patterns, path: &str) -> Option<bool> {
    let matches = list.matches(path.trim_end_matches('/').as_ref(), &|| path.ends_with('/'));
    list.deciding_pattern(matches).map(|pattern| !pattern.is_negated)
}

#[test]
fn last_matching_pattern_decides() {
    let list = patterns(&["*.o", "!keep.o", "/build", "cache/", "docs/**/*.pdf", "# not a pattern", ""]).unwrap();
    for (path, expected) in [
        ("a.o", Some(true)),
        ("deep/below/a.o", Some(true)),
        ("deep/keep.o", Some(false)),
        ("build/", Some(true)),
        ("src/build/", None),
        ("x/cache/", Some(true)),
        ("x/cache", None),
        ("docs/a/b/c.pdf", Some(true)),
        ("other/c.pdf", None),
    ] {
        assert_eq!(excludes(&list, path), expected, "{path}");
    }
}

#[test]
fn braces_are_alternatives_only_with_a_comma() {
    for (pattern, matching, other) in [
        ("*.{iso,img}", "a.img", "a.{iso,img}"),
        ("{a/b,c{d,e}}", "ce", "x/ce"),
        ("{abc}.txt", "{abc}.txt", "abc.txt"),
        ("{{a},b}", "{a}", "a"),
        ("\\{a,b\\}", "{a,b}", "a"),
        ("[[:upper:]]*", "Upper", "lower"),
        ("a[b", "a[b", "ab"),
    ] {
        let list = patterns(&[pattern]).unwrap();
        assert_eq!([excludes(&list, matching), excludes(&list, other)], [Some(true), None], "{pattern}");
    }
}

#[test]
fn escaped_path_matches_only_itself() {
    let path = "/a [1]/{b,c}*?\\ ";
    let list = patterns(&[&escape_pattern(path)]).unwrap();
    assert_eq!(list.matches_absolute(path.as_ref(), &|| false), [0]);
    assert!(list.matches_absolute("/a 1/bxy ".as_ref(), &|| false).is_empty());
    assert!(list.list()[0].starts_with("/a [1]".as_ref()) && !list.list()[0].starts_with("/a".as_ref()));
}

#[test]
fn malformed_and_oversized_patterns_are_refused() {
    assert!(patterns(&["fine", "a{b"]).err().unwrap().contains("a{b"));
    assert!(patterns(&["x"; limits::EXCLUDES_MAX + 1]).is_err());
    assert!(patterns(&[&"x".repeat(limits::EXCLUDES_BYTES_MAX + 1)]).is_err());
    let nested = |depth| format!("{}a{}", "{b,".repeat(depth), "}".repeat(depth));
    for dialect in [PatternDialect::Git, PatternDialect::Option] {
        assert!(Pattern::parse(&nested(32), dialect).is_ok());
        assert!(Pattern::parse(&nested(33), dialect).is_err() && Pattern::parse(&nested(500_000), dialect).is_err());
        assert!(Pattern::parse(&"{a,b}".repeat(100), dialect).is_ok());
    }
}

#[test]
fn caseless_patterns_ignore_case_and_come_last() {
    let list = Patterns::parse_mixed(&["*.O".into()], &["*.jpg".into(), "/Ärger".into(), "!keep.*".into()]).unwrap();
    for (path, expected) in [
        ("a.O", Some(true)),
        ("a.o", None),
        ("x/A.JpG", Some(true)),
        ("äRGER", Some(true)),
        ("Arger", None),
        ("KEEP.O", Some(false)),
    ] {
        assert_eq!(excludes(&list, path), expected, "{path}");
    }
}
