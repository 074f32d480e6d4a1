use super::*;

fn patterns(texts: &[&str]) -> Patterns {
    Patterns::parse(&texts.iter().map(ToString::to_string).collect::<Vec<_>>(), false).unwrap()
}

/// The findings for a list whose source is `/src`.
fn findings(texts: &[&str], usage: PatternUsage) -> Vec<PatternFinding> {
    let patterns = patterns(texts);
    let base = Path::new(if usage == PatternUsage::Policy { "/" } else { "/src" });
    let is_source = |path: &Path| path == Path::new("/src") || path == Path::new("/src/cache/app");
    PatternReview { is_source: &is_source, ..PatternReview::new(&patterns, usage, base) }.findings()
}

/// The list after the advice of its only finding was followed.
fn corrected(texts: &[&str], usage: PatternUsage) -> Vec<String> {
    let [PatternFinding::DeadExceptions(dead)] = &findings(texts, usage)[..] else { panic!("{texts:?}") };
    let kept = texts.iter().filter(|text| !(dead.is_replaced && **text == dead.exclusion));
    kept.map(ToString::to_string).chain(dead.correction()).collect()
}

/// Whether a backup of `/src` has a file.
fn is_stored(texts: &[String], file: &str) -> bool {
    let patterns = Patterns::parse(texts, false).unwrap();
    let review = PatternReview::new(&patterns, PatternUsage::Backup, Path::new("/src"));
    let file = Path::new("/src").join(file);
    let is_included =
        |path: &Path| review.matches(path, path != file).last().is_none_or(|index| patterns.list()[*index].is_negated);
    file.ancestors().take_while(|path| *path != review.base).all(is_included)
}

#[test]
fn exception_below_an_excluded_directory_gets_the_pair_that_works() {
    for usage in [PatternUsage::Backup, PatternUsage::Restore, PatternUsage::Policy] {
        assert_eq!(
            findings(&["/src/video", "!/src/video/family"], usage)[0].to_string(),
            "The exception '!/src/video/family' has no effect, because '/src/video' excludes a directory above it. \
             Remove '/src/video', and end the list with '/src/video/*', '!/src/video/family'."
        );
    }
}

#[test]
fn corrections_include_the_exceptions_and_nothing_else() {
    for (texts, included, excluded) in [
        (&["/v", "!/v/a", "!/v/b/c"][..], &["v/a/f", "v/b/c/f"][..], &["v/f", "v/b/f", "v/x/f"][..]),
        (&["/v", "!/v/a", "!/v/a/b"], &["v/a/f", "v/a/b/f"], &["v/f"]),
        (&["v/", "!v/a"], &["v/a/f"], &["v/f", "x/v/a/f"]),
        (&["v", "!**/v/a"], &["v/a/f", "x/v/a/f"], &["v/f", "x/v/f"]),
        (&["/v/*", "!/v/a/b"], &["v/a/b/f"], &["v/f", "v/a/f"]),
        (&["v", "/v", "!/v/a"], &["v/a/f"], &["v/f"]),
        (&["/*/v", "!/*/v/*.jpg"], &["x/v/a.jpg"], &["x/v/f"]),
        (&["/v", "!/v/**/*.jpg"], &["v/a.jpg", "v/x/y/a.jpg"], &["v/f", "v/x/f"]),
        (&[r"/my\ v", r"!/my\ v/[ab]/c"], &["my v/a/c"], &["my v/a/d", "my v/x/c"]),
        (&["!keep.o", "*.o"], &["x/keep.o"], &["x/a.o"]),
    ] {
        let list = corrected(texts, PatternUsage::Backup);
        assert!(included.iter().all(|file| is_stored(&list, file)), "{list:?}");
        assert!(!excluded.iter().any(|file| is_stored(&list, file)), "{list:?}");
    }
}

#[test]
fn exceptions_that_work_have_no_finding() {
    for texts in [
        &["/src/v/*", "!/src/v/a"][..],
        &["/src/v", "!*.jpg"],
        &["*", "!*/", "!*.txt"],
        &["/src/bob", "!/src/*/keep"],
        &["src", "*.o", "!/src/keep.o"],
        &["/src/cache", "*.o", "!/src/cache/app/keep.o"],
        &["!build", "build/"],
    ] {
        for usage in [PatternUsage::Backup, PatternUsage::Policy] {
            assert_eq!(findings(texts, usage), [], "{texts:?}");
        }
    }
    assert_eq!(findings(&["/other/v", "!/other/v/a"], PatternUsage::Policy), []);
}

#[test]
fn exception_below_an_inherited_exclusion_opens_the_directory() {
    let patterns = patterns(&["!.cache/keep"]);
    let inherited = |path: &Path| path.ends_with(".cache").then(|| "/home/*/.cache".to_owned());
    let review = PatternReview {
        inherited: &inherited,
        ..PatternReview::new(&patterns, PatternUsage::IgnoreFile, Path::new("/home/ada"))
    };
    assert!(review.findings()[0].to_string().ends_with("End the list with '!/.cache/', '/.cache/*', '!.cache/keep'."));
}

#[test]
fn patterns_that_leave_nothing_are_found() {
    for (texts, expected) in [
        (&["*"][..], Some("*")),
        (&["/*", "*.o"], Some("/*")),
        (&["!a", "/var/www/**"], Some("/var/www/**")),
        (&["*", "!a"], None),
        (&["*/"], None),
        (&["/var/**"], None),
    ] {
        let patterns = patterns(texts);
        let source = Path::new("/var/www");
        let emptying = PatternReview::new(&patterns, PatternUsage::Backup, source).pattern_that_empties(source);
        assert_eq!(emptying.map(|pattern| pattern.text.as_str()), expected, "{texts:?}");
    }
}

#[test]
fn foreign_spellings_and_comments_are_named() {
    for (text, expected) in [
        ("!./build", Misspelling::ShellPath),
        ("%TEMP%/x", Misspelling::Variable),
        ("/home/$USER/x", Misspelling::Variable),
        ("sh:**/.cache", Misspelling::BorgPrefix),
        ("- /home", Misspelling::BorgPrefix),
        (" *.o", Misspelling::Indented),
        (r"docs\a.txt", Misspelling::Backslash),
        ("*.tmp;*.iso", Misspelling::List),
    ] {
        assert_eq!(Misspelling::of(text), Some(expected), "{text}");
    }
    for text in ["$RECYCLE.BIN/", "$MFT", "~$*", "*.{a,b}", r"my\ file", r"\#x", r"\.idea", r"/a\*/c\\d"] {
        assert_eq!(Misspelling::of(text), None, "{text}");
    }
    assert_eq!(findings(&["./a", "*,cover"], PatternUsage::IgnoreFile).len(), 1);
    assert_eq!(
        findings(&["#recycle", ""], PatternUsage::Backup),
        [PatternFinding::Comment { pattern: "#recycle".into() }]
    );
}

#[test]
fn each_unmatched_pattern_is_named_once() {
    let patterns = patterns(&["/a", "/b", "c/d", "*.tmp", "Smith, J", "/x,/y", "!/a/keep"]);
    assert_eq!(PatternReview::new(&patterns, PatternUsage::Backup, Path::new("/src")).findings().len(), 1);
    for name in ["a", "Smith, J"] {
        patterns.deciding_pattern(patterns.matches(Path::new(name), &|| true));
    }
    let mut review = WalkReview::new(&patterns);
    review.record_included(Path::new("/src/x/c/d"), Path::new("x/c/d"), &|| true);
    assert_eq!(
        review.findings(&patterns, PatternUsage::Backup),
        [
            PatternFinding::OnlyDeeper { pattern: "c/d".into(), example: "/src/x/c/d".into() },
            PatternFinding::Misspelled { pattern: "/x,/y".into(), misspelling: Misspelling::List },
            PatternFinding::Unmatched { patterns: vec!["/b".into()], usage: PatternUsage::Backup },
        ]
    );
}
