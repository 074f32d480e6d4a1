//! The encrypted root key as numbered lines of text, which can be printed, scanned or typed.
//!
//! A line has fifteen bytes in Crockford's base 32, and ends with a checksum of itself and of all earlier lines. A typing
//! mistake, or a line of another sheet, is therefore reported at the line that has it.

use std::{io::IsTerminal as _, path::Path};

use data_encoding::BASE32_NOPAD;
use env::Rng;
use node_host::{passphrase::Passphrase, text};
use protocol::failure::Failure;
use zeroize::Zeroizing;

use super::EncryptedKeyFile;
use crate::{
    error::CliError,
    terminal::{input, output::print_stderr},
};

const LINE_BYTES: usize = 15;
const DATA_CHARS: usize = 24;
const GROUP_CHARS: usize = 4;
const PASSPHRASE_CHARS: usize = 20;
const LINE_CHARS: usize = DATA_CHARS + GROUP_CHARS;
/// The alphabets of RFC 4648 and of Crockford, who leaves out the letters that look like digits.
const STANDARD_ALPHABET: &str = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
const PRINTED_ALPHABET: &str = "0123456789abcdefghjkmnpqrstvwxyz";
const CHECKSUM_CONTEXT: &str = "nuthatch 2026 root key text checksum";
const CONFIRMATION_CONTEXT: &str = "nuthatch 2026 recovery sheet confirmation";

/// The lines of a key.
pub(crate) fn lines(key: &EncryptedKeyFile) -> Result<String, Failure> {
    let mut bytes = key.to_bytes()?;
    bytes.resize(bytes.len().next_multiple_of(LINE_BYTES), 0);
    let line = |(data, number): (&[u8], usize)| {
        format!("{number}: {}\n", in_groups(&(encode(data) + &checksum(&bytes[..number * LINE_BYTES]))))
    };
    Ok(bytes.chunks(LINE_BYTES).zip(1..).map(line).collect())
}

/// The code that shows that somebody has a sheet of this key and these locations in front of them.
pub(crate) fn confirmation_code(key: &EncryptedKeyFile, locations: &str) -> Result<String, Failure> {
    let hash = blake3::derive_key(CONFIRMATION_CONTEXT, &[&key.to_bytes()?[..], locations.as_bytes()].concat());
    Ok(in_groups(&encode(&hash[..5])).replace(' ', "-"))
}

/// A random passphrase of 100 bits, in the letters and groups of the key's lines.
pub(crate) fn new_passphrase(rng: &dyn Rng) -> Passphrase {
    let letters: String = encode(&rng.array::<LINE_BYTES>()).chars().take(PASSPHRASE_CHARS).collect();
    Passphrase::new(&in_groups(&letters).replace(' ', "-"))
}

/// The passphrase that a sheet prints, if `typed` is one in other letter case, with other separators or with letters
/// for digits.
pub(super) fn printed_passphrase(typed: &str) -> Option<Zeroizing<String>> {
    let letters = Zeroizing::new(normalize(typed));
    let is_generated =
        letters.len() == PASSPHRASE_CHARS && letters.chars().all(|letter| PRINTED_ALPHABET.contains(letter));
    is_generated.then(|| Zeroizing::new(in_groups(&letters).replace(' ', "-")))
}

/// Removes separators, and corrects the letters that people type for digits.
pub(crate) fn normalize(typed: &str) -> String {
    let correct = |letter: char| match letter.to_ascii_lowercase() {
        'o' => '0',
        'i' | 'l' => '1',
        other => other,
    };
    typed.chars().filter(|letter| !letter.is_whitespace() && *letter != '-').map(correct).collect()
}

/// Maps each letter from the alphabet `from` to the alphabet `to`. Returns `None` if a letter is not in `from`.
fn translate(text: &str, from: &str, to: &str) -> Option<String> {
    text.chars().map(|letter| to.chars().nth(from.find(letter)?)).collect()
}

fn encode(bytes: &[u8]) -> String {
    translate(&BASE32_NOPAD.encode(bytes), STANDARD_ALPHABET, PRINTED_ALPHABET).unwrap_or_default()
}

fn checksum(bytes: &[u8]) -> String {
    encode(&blake3::derive_key(CHECKSUM_CONTEXT, bytes)).chars().take(GROUP_CHARS).collect()
}

fn in_groups(text: &str) -> String {
    let groups: Vec<_> = text.as_bytes().chunks(GROUP_CHARS).map(String::from_utf8_lossy).collect();
    groups.join(" ")
}

/// The lines that have been accepted so far.
#[derive(Default)]
struct KeyLineReader {
    bytes: Vec<u8>,
}

impl KeyLineReader {
    fn next_line_number(&self) -> usize {
        self.bytes.len() / LINE_BYTES + 1
    }

    /// Accepts the next line, without its number, and returns the key once it is complete.
    fn push_line(&mut self, line: &str) -> Result<Option<EncryptedKeyFile>, CliError> {
        let number = self.next_line_number();
        let mistake = || CliError::invalid(format!("line {number} of the root key does not match its checksum"));
        let line = normalize(line);
        let (data, sum) = line.split_at_checked(DATA_CHARS).ok_or_else(mistake)?;
        let data = translate(data, PRINTED_ALPHABET, STANDARD_ALPHABET)
            .and_then(|data| BASE32_NOPAD.decode(data.as_bytes()).ok());
        let bytes = [&self.bytes[..], &data.ok_or_else(mistake)?].concat();
        if checksum(&bytes) != sum {
            return Err(mistake());
        }
        self.bytes = bytes;
        Ok(EncryptedKeyFile::from_bytes(&self.bytes)?)
    }
}

/// Finds the key in root.json, in a saved sheet or page, or in the text of its QR code. Line breaks do not matter.
fn parse(text: &str) -> Result<Option<EncryptedKeyFile>, CliError> {
    if let Ok(file) = serde_json::from_str(text) {
        return Ok(Some(file));
    }
    let mut words = text.split_whitespace().skip_while(|word| *word != "1:").peekable();
    if words.peek().is_none() {
        return Ok(None);
    }
    let mut reader = KeyLineReader::default();
    loop {
        let number = reader.next_line_number();
        if words.next() != Some(&format!("{number}:")) {
            return Err(CliError::invalid(format!("line {number} of the root key is missing")));
        }
        let mut line = String::new();
        while let Some(word) = words.next_if(|word| line.len() < LINE_CHARS && !word.ends_with(':')) {
            line += &normalize(word);
        }
        if let Some(key) = reader.push_line(&line)? {
            return Ok(Some(key));
        }
    }
}

/// Reads a copy of the root key from a file. With `-`, it is typed line by line, or read from standard input.
pub fn read(file: &Path) -> Result<EncryptedKeyFile, CliError> {
    let is_stdin = file == Path::new("-");
    if is_stdin && std::io::stdin().is_terminal() {
        return prompt_for_lines();
    }
    let content = if is_stdin { input::read_stdin("")? } else { input::read_long_file(file)? };
    let key = parse(&content).map_err(|error| error.hint("Compare it with the recovery sheet."))?;
    key.ok_or_else(|| {
        CliError::invalid(format!("{} is not a root key file", text::safe_path(file)))
            .hint("Give the recovery sheet, or a copy of the file root.json from the operator's directory.")
    })
}

/// Asks for the lines of the key at the terminal. A line with a mistake is asked for again.
fn prompt_for_lines() -> Result<EncryptedKeyFile, CliError> {
    print_stderr("Type the numbered lines of the root key from the recovery sheet.");
    let mut reader = KeyLineReader::default();
    loop {
        let typed = input::ask(&format!("Line {}:", reader.next_line_number()), None)?;
        // A scanner may paste the whole QR code as one line.
        if let Ok(Some(key)) = parse(&typed) {
            return Ok(key);
        }
        let number = reader.next_line_number();
        match reader.push_line(typed.split_once(':').map_or(typed.as_str(), |(_, line)| line)) {
            Ok(Some(key)) => return Ok(key),
            Ok(None) => {}
            Err(error) if reader.next_line_number() == number => {
                print_stderr(&format!("nuthatch: {error}. Type it again."))
            }
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use node_host::OsRandom;
    use protocol::ids::PublicKey;

    use super::*;
    use crate::home::KeyKind;

    fn key(first: Option<PublicKey>) -> EncryptedKeyFile {
        EncryptedKeyFile::encrypt(KeyKind::Root, &[7; 32], first, &Passphrase::new("horse"), &OsRandom).unwrap()
    }

    fn json(key: &EncryptedKeyFile) -> String {
        serde_json::to_string(key).unwrap()
    }

    #[test]
    fn the_key_is_found_however_it_was_saved_or_typed() {
        for (key, count) in [(key(None), 7), (key(Some(PublicKey([9; 32]))), 9)] {
            let lines = lines(&key).unwrap();
            assert_eq!(lines.lines().count(), count);
            let typed = lines.replace('0', "O").to_uppercase();
            for text in [json(&key), format!("A sheet\n\n{lines}\nIts end"), lines.replace('\n', " "), typed] {
                assert_eq!(json(&parse(&text).unwrap().unwrap()), json(&key), "{text}");
            }
        }
        assert!(parse("A shopping list").unwrap().is_none());
    }

    #[test]
    fn printed_sheets_keep_their_format() {
        let file = format!(
            r#"{{"kind":"nuthatch root key","version":2,"public":"{}","kdf":{{"name":"argon2id","memory_kib":65536,"passes":3,"lanes":4,"salt":"{}"}},"sealed":"{}"}}"#,
            "11".repeat(32),
            "22".repeat(16),
            "33".repeat(48)
        );
        assert_eq!(lines(&parse(&file).unwrap().unwrap()).unwrap(), GOLDEN);
    }

    const GOLDEN: &str = "\
        1: 0400 2000 0c22 48h2 48h2 48h2 sp36\n\
        2: 48h2 48h2 48h2 4csk 6csk 6csk 04yz\n\
        3: 6csk 6csk 6csk 6csk 6csk 6csk zsj2\n\
        4: 6csk 6csk 6csk 6csk 6csk 6csk nvrv\n\
        5: 6csk 6csk 6csk 6csk 6c8h 248h f9cn\n\
        6: 248h 248h 248h 248h 248h 248h he8y\n\
        7: 248h 248h 248h 248h 248h 2000 tys7\n";

    #[test]
    fn a_mistake_is_reported_at_its_line() {
        let [own, other] = [key(None), key(None)].map(|key| lines(&key).unwrap());
        let own: Vec<&str> = own.lines().collect();
        let with_third = |third: &str| {
            let text = [&own[..2], &[third], &own[3..]].concat().join("\n");
            parse(&text).map(drop).unwrap_err().message
        };
        let mistyped = format!("3: {}{}", if own[2].starts_with("3: a") { 'b' } else { 'a' }, &own[2][4..]);
        for third in [mistyped.as_str(), &own[2][..20], "3: \u{e9}", other.lines().nth(2).unwrap()] {
            assert_eq!(with_third(third), "line 3 of the root key does not match its checksum");
        }
        assert_eq!(with_third(""), "line 3 of the root key is missing");
    }
}
