//! Parses one gitignore pattern and translates it into a glob for `globset`.
//!
//! The two syntaxes differ in braces, named classes, escapes inside a class, and whether a class matches `/`. The
//! translation follows git, with one extension: braces that contain a comma, as in `*.{iso,img}`, list alternatives.

use std::{collections::BTreeSet, str::Chars};

use globset::{Glob, GlobBuilder};
use protocol::path::Path;
use unicode_normalization::UnicodeNormalization as _;

use super::{below_root, candidate};

/// The deepest nesting of braces. `globset` recurses into them, so unlimited nesting would overflow the stack.
const BRACE_DEPTH_MAX: usize = 32;
/// A character that no file name contains. A glob that requires it matches nothing.
const UNMATCHABLE_CHAR: char = '\0';

/// The treatment of malformed patterns. Well-formed patterns mean the same in both dialects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PatternDialect {
    /// A line of an ignore file, read as git reads it. A pattern that git never matches is an error.
    Git,
    /// A command-line option or a policy. Signed policies must keep their meaning, so this differs from git: unbalanced
    /// braces are refused, and an unclosed `[` is literal.
    Option,
}

/// One parsed pattern.
#[derive(Debug, Clone)]
pub struct Pattern {
    /// The pattern as it was written.
    pub text: String,
    /// Whether it starts with `!`.
    pub is_negated: bool,
    /// Whether it starts with `/`.
    pub is_rooted: bool,
    /// The text without the sign, a final slash and trailing blanks.
    pub(super) body: String,
    pub(super) is_directory_only: bool,
    dialect: PatternDialect,
    ignores_case: bool,
    pub(super) glob: Glob,
}

impl Pattern {
    /// Parses a line. A blank line or a comment is `None`.
    pub fn parse(text: &str, dialect: PatternDialect) -> Result<Option<Self>, String> {
        Self::parse_cased(text, dialect, false)
    }

    /// Parses a line into a pattern that may ignore letter case.
    pub fn parse_cased(text: &str, dialect: PatternDialect, ignores_case: bool) -> Result<Option<Self>, String> {
        let line = trim_end(text, dialect);
        let (is_negated, body) = line.strip_prefix('!').map_or((false, line), |body| (true, body));
        if body.is_empty() || line.starts_with('#') {
            return Ok(None);
        }
        let (is_directory_only, mut body) = body.strip_suffix('/').map_or((false, body), |body| (true, body));
        check_nesting(body)?;
        if dialect == PatternDialect::Option {
            if is_directory_only {
                body = body.strip_suffix('\\').unwrap_or(body);
            }
            compile(body)?;
        }
        let mut glob = translate(body.strip_prefix('/').unwrap_or(body), dialect, ignores_case)?;
        if glob.is_empty() || glob.ends_with('/') {
            glob.push(UNMATCHABLE_CHAR);
        } else if !body.contains('/') {
            glob.insert_str(0, "**/");
        } else if glob.ends_with("/**") {
            // It matches everything inside a directory, but not the directory.
            glob.push_str("/*");
        }
        let glob = compile_cased(&glob, ignores_case)?;
        let is_rooted = body.starts_with('/');
        Ok(Some(Self {
            text: text.into(),
            is_negated,
            is_rooted,
            body: body.into(),
            is_directory_only,
            dialect,
            ignores_case,
            glob,
        }))
    }

    /// Whether it names a place, as `/tmp` and `docs/old` do, instead of matching at any depth.
    pub fn is_path(&self) -> bool {
        !self.glob.glob().starts_with("**/")
    }

    /// The same exclusion at any depth, if only an inner slash anchors this one.
    pub(super) fn at_any_depth(&self) -> Option<Self> {
        if !self.is_path() || self.is_rooted || self.is_negated {
            return None;
        }
        Self::parse_cased(&format!("**/{}", self.text), PatternDialect::Option, self.ignores_case).ok()?
    }

    /// The compiled form, for matching one pattern by itself.
    pub fn glob(&self) -> &Glob {
        &self.glob
    }

    /// Whether it spells out an absolute directory, without wildcards, and continues below it.
    pub fn starts_with(&self, directory: &Path) -> bool {
        if !self.is_rooted {
            return false;
        }
        let Some(directory) = below_root(directory).to_str() else { return false };
        let mut prefix = String::new();
        push_text(&mut prefix, &format!("{directory}/"), self.dialect, self.ignores_case);
        let start = self.glob.glob().get(..prefix.len()).unwrap_or_default();
        start == prefix || self.ignores_case && start.to_lowercase() == prefix.to_lowercase()
    }

    /// The directories that can contain a match.
    pub fn prefix(&self) -> PatternPrefix {
        let mut components = Vec::new();
        for component in self.glob.glob().split('/') {
            // A component does not compile if the slash was inside braces or a class.
            match compile_cased(component, self.ignores_case) {
                Ok(glob) if !component.contains("**") => components.push(glob.compile_matcher()),
                _ => return PatternPrefix { components, allows_any_depth: true },
            }
        }
        PatternPrefix { components, allows_any_depth: false }
    }
}

/// The leading components of a pattern, which allow a search to skip directories.
pub struct PatternPrefix {
    components: Vec<globset::GlobMatcher>,
    /// Whether any depth may follow the components.
    allows_any_depth: bool,
}

impl PatternPrefix {
    /// Whether a match can be at or below a relative directory.
    pub fn may_match_below(&self, directory: &Path) -> bool {
        let mut components = self.components.iter();
        directory.iter().all(|name| {
            components.next().map_or(self.allows_any_depth, |component| component.is_match_candidate(&candidate(name)))
        })
    }
}

/// Escapes a path so that it matches only itself when it is used as a pattern.
pub fn escape_pattern(path: &str) -> String {
    let is_special = |letter: char| "\\*?[]{} ".contains(letter);
    path.chars().flat_map(|letter| is_special(letter).then_some('\\').into_iter().chain([letter])).collect()
}

fn compile(glob: &str) -> Result<Glob, String> {
    compile_cased(glob, false)
}

fn compile_cased(glob: &str, ignores_case: bool) -> Result<Glob, String> {
    let mut builder = GlobBuilder::new(glob);
    builder.literal_separator(true).backslash_escape(true).allow_unclosed_class(true);
    let built = builder.case_insensitive(ignores_case).build();
    built.map_err(|error| error.kind().to_string())
}

/// Removes trailing blanks, except for one that is escaped.
fn trim_end(text: &str, dialect: PatternDialect) -> &str {
    let trimmed = if dialect == PatternDialect::Git { text.trim_end_matches(' ') } else { text.trim_end() };
    let backslashes = trimmed.len() - trimmed.trim_end_matches('\\').len();
    let is_escaped = backslashes % 2 == 1 && text[trimmed.len()..].starts_with(' ');
    &text[..trimmed.len() + usize::from(is_escaped)]
}

fn check_nesting(body: &str) -> Result<(), String> {
    let mut depth = 0_usize;
    let mut bytes = body.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'{' if depth == BRACE_DEPTH_MAX => {
                return Err(format!("its braces are nested more than {BRACE_DEPTH_MAX} deep"));
            }
            b'{' => depth += 1,
            b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    Ok(())
}

enum GlobToken {
    Literal(char),
    /// Text in the syntax of `globset`.
    Glob(String),
}

/// Translates the body of a pattern into the syntax of `globset`. Braces and commas are first taken literally, and
/// become alternatives when a `}` closes a group that has a comma.
fn translate(body: &str, dialect: PatternDialect, ignores_case: bool) -> Result<String, String> {
    let mut tokens = Vec::new();
    let mut rest = body.chars();
    // For each open brace: its position, followed by the positions of its commas.
    let mut groups: Vec<Vec<usize>> = Vec::new();
    let mut has_malformed_class = false;
    while let Some(letter) = rest.next() {
        let token = match letter {
            '\\' => GlobToken::Literal(rest.next().ok_or("it ends with a backslash")?),
            '?' => GlobToken::Glob("?".into()),
            '*' if rest.as_str().starts_with('*') => {
                rest = rest.as_str().trim_start_matches('*').chars();
                GlobToken::Glob("**".into())
            }
            '*' => GlobToken::Glob("*".into()),
            '[' if !has_malformed_class => match BracketClass::parse(rest.clone()) {
                Ok((class, after)) => {
                    rest = after;
                    GlobToken::Glob(class.glob())
                }
                Err(reason) if dialect == PatternDialect::Git => return Err(reason.into()),
                Err(_) => {
                    has_malformed_class = true;
                    GlobToken::Literal('[')
                }
            },
            '}' => match groups.pop().filter(|positions| positions.len() > 1) {
                Some(positions) => {
                    for (number, position) in positions.into_iter().enumerate() {
                        tokens[position] = GlobToken::Glob(if number == 0 { "{" } else { "," }.into());
                    }
                    GlobToken::Glob("}".into())
                }
                None => GlobToken::Literal('}'),
            },
            '{' if groups.len() == BRACE_DEPTH_MAX => return Err("its braces are nested too deeply".into()),
            '{' => {
                groups.push(vec![tokens.len()]);
                GlobToken::Literal('{')
            }
            ',' => {
                if let Some(positions) = groups.last_mut() {
                    positions.push(tokens.len());
                }
                GlobToken::Literal(',')
            }
            _ => GlobToken::Literal(letter),
        };
        tokens.push(token);
    }
    let mut glob = String::new();
    let mut literal = String::new();
    for token in tokens {
        match token {
            GlobToken::Literal(letter) => literal.push(letter),
            GlobToken::Glob(text) => {
                push_text(&mut glob, &std::mem::take(&mut literal), dialect, ignores_case);
                glob.push_str(&text);
            }
        }
    }
    push_text(&mut glob, &literal, dialect, ignores_case);
    Ok(glob)
}

/// Adds literal text. A name that a person has typed matches in both Unicode normalization forms, whereas git compares
/// bytes.
fn push_text(glob: &mut String, text: &str, dialect: PatternDialect, ignores_case: bool) {
    for name in text.split_inclusive('/') {
        let (name, slash) = name.strip_suffix('/').map_or((name, ""), |name| (name, "/"));
        let mut forms = BTreeSet::from([name.to_owned()]);
        if dialect == PatternDialect::Option {
            forms.extend([name.nfc().collect(), name.nfd().collect()]);
        }
        let escape = |form: &String| {
            let mut escaped = String::new();
            form.chars().for_each(|letter| push_literal(&mut escaped, letter, ignores_case));
            escaped
        };
        let alternatives = Vec::from_iter(forms.iter().map(escape)).join(",");
        *glob += &if forms.len() > 1 { format!("{{{alternatives}}}{slash}") } else { alternatives + slash };
    }
}

fn push_literal(glob: &mut String, letter: char, ignores_case: bool) {
    // `globset` folds the case of ASCII letters only. Many names on macOS are decomposed.
    if ignores_case && !letter.is_ascii() {
        let cases = format!("{letter},{},{}", letter.to_lowercase(), letter.to_uppercase());
        return glob.push_str(&format!("{{{cases},{}}}", cases.nfd()));
    }
    if "\\*?[]{},".contains(letter) {
        glob.push('\\');
    }
    glob.push(letter);
}

/// A bracket expression. As in git, it matches one byte, and never a slash.
#[derive(Default)]
struct BracketClass {
    is_negated: bool,
    /// One bit for each ASCII member.
    ascii: u128,
    /// The other members and ranges, in the syntax of `globset`.
    others: String,
}

impl BracketClass {
    /// Parses the text after `[`, and returns the text after `]` as well.
    fn parse(mut rest: Chars<'_>) -> Result<(Self, Chars<'_>), &'static str> {
        const UNCLOSED: &str = "it has a [ without a ]; write \\[ for the character";
        let mut class = Self { is_negated: rest.as_str().starts_with(['!', '^']), ..Self::default() };
        if class.is_negated {
            rest.next();
        }
        let unescape = |letter, rest: &mut Chars<'_>| if letter == '\\' { rest.next() } else { Some(letter) };
        let mut is_first = true;
        let mut range_start = None;
        loop {
            let letter = rest.next().ok_or(UNCLOSED)?;
            if letter == ']' && !is_first {
                return Ok((class, rest));
            }
            is_first = false;
            let text = rest.as_str();
            let is_range_dash = letter == '-' && !text.starts_with(']');
            if let Some(start) = range_start.take()
                && is_range_dash
            {
                let end = rest.next().and_then(|end| unescape(end, &mut rest)).ok_or(UNCLOSED)?;
                class.add(start, end);
            } else if letter == '['
                && let Some((inside, after)) = text.strip_prefix(':').and_then(|text| text.split_once(']'))
                && let Some(name) = inside.strip_suffix(':')
            {
                let is_member = named_class(name).ok_or("it names an unknown character class")?;
                for byte in (0..128_u8).filter(is_member) {
                    class.ascii |= 1 << byte;
                }
                rest = after.chars();
            } else {
                let member = unescape(letter, &mut rest).ok_or(UNCLOSED)?;
                class.add(member, member);
                range_start = Some(member);
            }
        }
    }

    /// Adds the inclusive range from `start` to `end`. Its ASCII part goes into the bit set, and the rest into
    /// `others`.
    fn add(&mut self, start: char, end: char) {
        for code in u32::from(start)..=u32::from(end).min(127) {
            self.ascii |= 1 << code;
        }
        if !end.is_ascii() && start == end {
            self.others.push(end);
        } else if !end.is_ascii() && start < end {
            self.others.extend([start.max('\x7f'), '-', end]);
        }
    }

    fn glob(&self) -> String {
        // A class never matches a slash, so a negated class lists it and any other omits it.
        let has = |letter: char| if letter == '/' { self.is_negated } else { self.ascii >> u32::from(letter) & 1 == 1 };
        let mut glob = String::from(if self.is_negated { "[!" } else { "[" });
        // `globset` has no escapes in a class: `]` must come first, `-` last, and `!` or `^` not first.
        glob.push(if has(']') { ']' } else { UNMATCHABLE_CHAR });
        glob.extend(('\x01'..='\x7f').filter(|letter| !"]-".contains(*letter) && has(*letter)));
        glob.push_str(&self.others);
        glob.push_str(if has('-') { "-]" } else { "]" });
        glob
    }
}

fn named_class(name: &str) -> Option<fn(&u8) -> bool> {
    Some(match name {
        "alnum" => u8::is_ascii_alphanumeric,
        "alpha" => u8::is_ascii_alphabetic,
        "blank" => |byte| b" \t".contains(byte),
        "cntrl" => u8::is_ascii_control,
        "digit" => u8::is_ascii_digit,
        "graph" => u8::is_ascii_graphic,
        "lower" => u8::is_ascii_lowercase,
        "print" => |byte| (b' '..=b'~').contains(byte),
        "punct" => u8::is_ascii_punctuation,
        "space" => |byte| b" \t\n\r".contains(byte),
        "upper" => u8::is_ascii_uppercase,
        "xdigit" => u8::is_ascii_hexdigit,
        _ => return None,
    })
}
