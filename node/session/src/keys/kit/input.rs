//! The reader of recovery kits, which takes them from a file with other text in it, from a pipe or from the terminal.

use std::{
    io::{self, BufRead as _, IsTerminal as _},
    path::Path,
};

use actors_client::RingOpener;
use node_host::{os, text_file};
use protocol::{
    format::escrow::{ANSWER, EscrowKey},
    kit_words::{self, KitWords, KitWordsError, TypedKitWords, WORDS},
};
use zeroize::Zeroizing;

use super::numbered_rows;
use crate::{
    command,
    error::CliError,
    terminal::{input, output::print_stderr},
};

const KIT_NOUN: &str = "recovery kit";
const NEEDS_TOKEN_HINT: &str = "To replace a lost machine, ask an admin to run `nuthatch token create --recover NAME \
    --output token`, and then run `nuthatch recover --token-file token`.";

/// Reads the kits in a file, or with `-` from standard input. A machine that was another client before has several.
pub fn read(path: &Path) -> Result<Vec<KitWords>, CliError> {
    let kits = match read_unless_terminal(path)? {
        Some(text) => parse_kits(&text)?,
        None => vec![prompt_for_words(KIT_NOUN)?],
    };
    if kits.first().is_some_and(|words| words.escrow_key().is_some()) {
        return Err(
            CliError::invalid("these words are a recovery key, not a machine's recovery kit").hint(NEEDS_TOKEN_HINT)
        );
    }
    Ok(kits)
}

/// Like [`read`], but also accepts the output of `escrow recover`.
pub fn read_openers(path: &Path) -> Result<Vec<RingOpener>, CliError> {
    read_named_openers(path, "recovery kit or recovery key")
}

/// Reads the keys that go with a recovery token: a recovery key, the output of `escrow recover`, or a kit.
pub fn read_for_token(path: &Path) -> Result<RingOpener, CliError> {
    Ok(read_named_openers(path, "recovery key")?.swap_remove(0))
}

/// Reads the words of a recovery key, and returns them with its public half.
pub fn read_recovery_key(path: &Path) -> Result<(KitWords, EscrowKey), CliError> {
    if let RingOpener::Kit(words) = read_for_token(path)?
        && let Some(public) = words.escrow_key()
    {
        return Ok((words, public));
    }
    Err(CliError::invalid("this is not a recovery key: compare each word with your written copy"))
}

/// Reads the output of `escrow recover`, or else kits or a recovery key. The result is never empty. `what` names the
/// words that a terminal asks for.
fn read_named_openers(path: &Path, what: &str) -> Result<Vec<RingOpener>, CliError> {
    let Some(text) = read_unless_terminal(path)? else { return Ok(vec![RingOpener::Kit(prompt_for_words(what)?)]) };
    let rings: Result<Vec<_>, _> =
        text_file::find_encoded_words(ANSWER, &text).iter().map(|word| ANSWER.read(word)).collect();
    match rings.map_err(|error| CliError::invalid(error.to_string()))? {
        rings if rings.is_empty() => Ok(parse_kits(&text)?.into_iter().map(RingOpener::Kit).collect()),
        rings => Ok(vec![RingOpener::Escrow(rings)]),
    }
}

/// Reads the kit from a file or a pipe. Returns None if the user must type it.
fn read_unless_terminal(path: &Path) -> Result<Option<Zeroizing<String>>, CliError> {
    if path != Path::new("-") {
        input::warn_if_not_private(path);
        // A file from escrow has about five kilobytes for each set of keys.
        return input::read_long_file(path).map(Some);
    }
    if io::stdin().is_terminal() { Ok(None) } else { input::read_stdin("").map(Some) }
}

fn parse_kits(text: &str) -> Result<Vec<KitWords>, CliError> {
    if ANSWER.find_in(text).next().is_some() {
        return Err(CliError::invalid(
            "this is a key file from escrow, not a recovery kit: alone, it can only read backups",
        )
        .hint(format!("{NEEDS_TOKEN_HINT} Give this file again with --kit-file.")));
    }
    find_kits(text).map_err(|error| match error {
        Some(error) => CliError::invalid(error.to_string()),
        None => CliError::invalid(format!("the input contains no recovery kit; a kit consists of {WORDS} words"))
            .hint(format!("Give the words that {} printed on the backed-up machine.", command!("nuthatch key export"))),
    })
}

/// Finds the kits in a text: each paragraph that is one, or else the first valid run of words. The error is the mistake
/// in the paragraph that most resembles a kit, or `None` if none does, so that no unrelated file is quoted.
fn find_kits(text: &str) -> Result<Vec<KitWords>, Option<KitWordsError>> {
    // The saved HTML page of a kit is accepted too.
    let plain = without_html_tags(text);
    let paragraphs = paragraphs_of(&plain);
    let kits: Vec<KitWords> = paragraphs.iter().filter_map(|paragraph| paragraph.parse().ok()).collect();
    if !kits.is_empty() {
        return Ok(kits);
    }
    match kit_among_other_words(&plain) {
        Some(kit) => Ok(vec![kit]),
        None => Err(error_of_closest(&paragraphs)),
    }
}

fn without_html_tags(text: &str) -> Zeroizing<String> {
    let mut parts = Vec::new();
    for part in text.split('<') {
        match part.split_once('>') {
            Some((_tag, after_tag)) => parts.push(after_tag),
            None => parts.push(part),
        }
    }
    Zeroizing::new(parts.join(" "))
}

fn paragraphs_of(text: &str) -> Vec<Zeroizing<String>> {
    let lines: Vec<&str> = text.lines().collect();
    let paragraphs = lines.split(|line| line.trim().is_empty());
    paragraphs.map(|lines| Zeroizing::new(lines.join("\n"))).collect()
}

/// The first run of consecutive words that is a valid kit.
fn kit_among_other_words(text: &str) -> Option<KitWords> {
    let words: Vec<&str> = split_words(text).collect();
    for run in words.windows(WORDS) {
        let has_only_kit_words = run.iter().all(|word| kit_words::find_word(word).is_some());
        if has_only_kit_words && let Ok(kit) = Zeroizing::new(run.join(" ")).parse() {
            return Some(kit);
        }
    }
    None
}

/// The mistake in the paragraph with the most kit words, if it has more than half as many as a kit.
fn error_of_closest(paragraphs: &[Zeroizing<String>]) -> Option<KitWordsError> {
    let kit_word_count = |text: &str| split_words(text).filter(|word| kit_words::find_word(word).is_some()).count();
    let closest = paragraphs.iter().max_by_key(|paragraph| kit_word_count(paragraph))?;
    if kit_word_count(closest) * 2 <= WORDS {
        return None;
    }
    closest.parse::<KitWords>().err()
}

fn split_words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_alphabetic()).filter(|word| !word.is_empty())
}

/// Asks for words at the terminal until they form a valid kit. A mistyped word can be corrected by its number.
pub(super) fn prompt_for_words(what: &str) -> Result<KitWords, CliError> {
    loop {
        if let Some(words) = prompt_for_words_or_skip(what)? {
            return Ok(words);
        }
    }
}

/// Like `prompt_for_words`, but returns `None` if the first line is empty.
pub fn prompt_for_words_or_skip(what: &str) -> Result<Option<KitWords>, CliError> {
    print_stderr(&format!(
        "Type the {WORDS} words of the {what}, one or more per line. Four letters of each are enough."
    ));
    let mut typed = TypedKitWords::default();
    loop {
        let last_error = match typed.to_kit_words() {
            Ok(kit) => return Ok(Some(kit)),
            Err(error @ KitWordsError::Missing(_)) => {
                print_stderr(&format!("Word {}:", typed.next_position()));
                error
            }
            Err(error) => {
                print_stderr(&format!(
                    "{}{error}.\nCompare them with your copy. To correct a word, type its number and the word:",
                    numbered_rows(&typed.words())
                ));
                error
            }
        };
        let mut line = Zeroizing::new(String::new());
        let read = io::stdin().lock().read_line(&mut line);
        if read.map_err(|error| CliError::invalid(format!("cannot read from the terminal: {error}")))? == 0 {
            return Err(CliError::invalid(last_error.to_string()));
        }
        if line.trim().is_empty() && typed.words().is_empty() {
            return Ok(None);
        }
        if let Err(error) = typed.add_words(&line) {
            print_stderr(&error.to_string());
        }
    }
}

/// Whether standard input is a file on the disk that this directory is on.
pub fn is_stdin_on_disk_of(directory: &Path) -> bool {
    os::stdin_device().is_some_and(|input| os::device(directory).is_ok_and(|device| device == input))
}

#[cfg(test)]
mod tests {
    use protocol::{format::kit::Kit, ids::ClientId};

    use super::*;

    #[test]
    fn a_kit_is_found_among_whatever_else_a_file_says() {
        let kit = KitWords::new(&Kit::new([3; 16]), &ClientId([4; 16])).unwrap();
        let words = kit.words();
        let table = numbered_rows(&kit.words());
        let items: String = words.iter().map(|word| format!("<li>{word}</li>\n")).collect();
        for text in [
            words.join("\n"),
            format!("For the safe. 2026\r\n\r\n{table}\r\n\r\nDo not lose it.\r\n"),
            format!("Recovery kit of desk:\n{table}"),
            format!("Kit: {}", words.join(" ")),
            format!("{{\"words\":[\"{}\"]}}", words.join("\",\"")),
            format!("<style>\nol {{ columns: 3 }}\n</style>\n<p>Keep it.</p>\n<ol>\n{items}</ol>\n"),
        ] {
            assert_eq!(find_kits(&text), Ok(vec![kit.clone()]), "{text}");
        }
        let other = KitWords::new(&Kit::new([5; 16]), &ClientId([6; 16])).unwrap();
        let two = format!("Now:\n\n{table}\nBefore:\n\n{}\n", numbered_rows(&other.words()));
        assert_eq!(find_kits(&two), Ok(vec![kit, other]));
    }

    #[test]
    fn a_typing_error_is_named_and_another_file_is_not_quoted() {
        let kit = KitWords::new(&Kit::new([3; 16]), &ClientId([4; 16])).unwrap();
        let mut words = kit.words();
        words[6] = "abandno";
        let text =
            format!("Whoever has these words can read the backups.\n\n{}\nThe end of it.\n", numbered_rows(&words));
        assert!(
            matches!(find_kits(&text), Err(Some(KitWordsError::Unknown { position: 7, .. }))),
            "{:?}",
            find_kits(&text)
        );
        for other in ["", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY\n", "aws_access_key_id = ABC\n"] {
            assert_eq!(find_kits(other), Err(None));
        }
    }
}
