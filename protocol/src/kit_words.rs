//! The encoding of a recovery kit as fifteen words.
//!
//! The words come from BIP 39's English list, in which the first four letters are unique. They encode a 5-bit checksum
//! and 20 bytes: the kit's seed, and a prefix of the client's id that shortens the search in a storage.
//!
//! A **recovery key** is an escrow key in the same words. Its private half is the opener of the seed's kit, and a
//! prefix of its public half takes the place of the client's id.

use std::{fmt, str::FromStr};

use bip39::{Language, Mnemonic};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use crate::{
    format::{escrow::EscrowKey, kit::Kit},
    ids::ClientId,
};

/// The number of words in a kit.
pub const WORDS: usize = 15;

const SEED_LEN: usize = 16;
const CLIENT_PREFIX_LEN: usize = 4;
/// Fewer letters may be the beginning of several words.
const LETTERS_MIN: usize = 4;
/// The largest edit distance at which a correction is suggested.
const TYPOS_MAX: usize = 2;

/// An error from parsing a kit's words. It quotes only words that are not in the word list.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KitWordsError {
    /// A word is not in the list.
    #[error("word {position} of the recovery kit, {word:?}, is not in the word list{}", suggestion_suffix(*.like))]
    Unknown {
        /// Its position, from 1.
        position: usize,
        /// As it was typed.
        word: String,
        /// The closest word in the list.
        like: Option<&'static str>,
    },
    /// This many words are missing.
    #[error("a recovery kit has {WORDS} words, but {0} of them are missing")]
    Missing(usize),
    /// There are more than a kit has.
    #[error("too many words: a recovery kit has {WORDS}")]
    TooMany,
    /// The checksum does not match.
    #[error("these words are not a valid recovery kit: a word is wrong, or two words are swapped")]
    Sum,
}

fn suggestion_suffix(like: Option<&str>) -> String {
    like.map(|like| format!(": did you mean {like:?}?")).unwrap_or_default()
}

/// A recovery kit's seed, and the prefix of its client's id.
#[derive(Clone, PartialEq, Eq, Zeroize, ZeroizeOnDrop)]
pub struct KitWords {
    seed: [u8; SEED_LEN],
    client: [u8; CLIENT_PREFIX_LEN],
}

impl fmt::Debug for KitWords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KitWords({}, ..)", self.client_prefix_hex())
    }
}

impl KitWords {
    /// The words for a client's kit; None if that was not made from a seed.
    pub fn new(kit: &Kit, client: &ClientId) -> Option<Self> {
        let mut seed = kit.seed()?;
        let mut beginning = [0; CLIENT_PREFIX_LEN];
        beginning.copy_from_slice(&client.0[..CLIENT_PREFIX_LEN]);
        let words = Self { seed, client: beginning };
        seed.zeroize();
        Some(words)
    }

    /// The words of the recovery key with this seed.
    pub fn recovery_key(seed: [u8; SEED_LEN]) -> Self {
        let mut client = [0; CLIENT_PREFIX_LEN];
        client.copy_from_slice(&Kit::new(seed).decryption_key().public().0[..CLIENT_PREFIX_LEN]);
        Self { seed, client }
    }

    /// The public half of the escrow key, if these words are a recovery key and not a client's kit.
    pub fn escrow_key(&self) -> Option<EscrowKey> {
        let public = self.kit().decryption_key().public();
        public.0.starts_with(&self.client).then_some(EscrowKey(public))
    }

    /// The secret.
    pub fn kit(&self) -> Kit {
        Kit::new(self.seed)
    }

    /// The prefix of the client's id, in hexadecimal.
    pub fn client_prefix_hex(&self) -> String {
        data_encoding::HEXLOWER.encode(&self.client)
    }

    /// The prefix of the client's id.
    pub fn client_prefix(&self) -> [u8; CLIENT_PREFIX_LEN] {
        self.client
    }

    /// The words.
    pub fn words(&self) -> Vec<&'static str> {
        let bytes = Zeroizing::new([&self.seed[..], &self.client].concat());
        let words = Mnemonic::from_entropy_in(Language::English, &bytes);
        // Its only error is a length that these bytes do not have.
        words.map_or_else(|_| Vec::new(), |words| words.words().collect())
    }
}

impl FromStr for KitWords {
    type Err = KitWordsError;

    fn from_str(text: &str) -> Result<Self, KitWordsError> {
        let mut typed = TypedKitWords::default();
        typed.add_words(text)?;
        typed.to_kit_words()
    }
}

/// Collects a kit's words as a person types them. It accepts any case, any separators and four-letter abbreviations.
/// Words come in order, or each after its number.
#[derive(Debug, Clone, Default)]
pub struct TypedKitWords([Option<&'static str>; WORDS]);

impl TypedKitWords {
    /// Adds or replaces words. On an error, the words before the invalid one are kept.
    pub fn add_words(&mut self, text: &str) -> Result<(), KitWordsError> {
        let mut next = self.next_position();
        for part in text.split(|letter: char| !letter.is_alphanumeric()) {
            let (number, word) =
                part.split_at(part.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(part.len()));
            // Ignore other numbers, such as a year.
            if let Some(position) = number.parse().ok().filter(|position| (1..=WORDS).contains(position)) {
                next = position;
            }
            if !word.is_empty() {
                let word = find_word_or_suggest(next, word)?;
                *self.0.get_mut(next - 1).ok_or(KitWordsError::TooMany)? = Some(word);
                next += 1;
            }
        }
        Ok(())
    }

    /// The position of the first missing word, from 1, or `WORDS + 1` if none is missing.
    pub fn next_position(&self) -> usize {
        self.0.iter().position(Option::is_none).unwrap_or(WORDS) + 1
    }

    /// The words entered so far, in order.
    pub fn words(&self) -> Vec<&'static str> {
        self.0.iter().flatten().copied().collect()
    }

    /// Decodes the typed words into a kit. Fails if a word is missing or the checksum is wrong.
    pub fn to_kit_words(&self) -> Result<KitWords, KitWordsError> {
        let words = self.words();
        if words.len() < WORDS {
            return Err(KitWordsError::Missing(WORDS - words.len()));
        }
        let text = Zeroizing::new(words.join(" "));
        let words = Mnemonic::parse_in_normalized(Language::English, &text).map_err(|_| KitWordsError::Sum)?;
        let bytes = Zeroizing::new(words.to_entropy());
        let (seed, client) = bytes.split_at_checked(SEED_LEN).ok_or(KitWordsError::Sum)?;
        match (seed.try_into(), client.try_into()) {
            (Ok(seed), Ok(client)) => Ok(KitWords { seed, client }),
            _ => Err(KitWordsError::Sum),
        }
    }
}

/// The word in the list that `typed` equals or abbreviates.
pub fn find_word(typed: &str) -> Option<&'static str> {
    let typed = Zeroizing::new(typed.to_lowercase());
    let mut candidates = Language::English.words_by_prefix_iter(&typed);
    match (candidates.next(), candidates.next()) {
        (Some(first), _) if first == typed.as_str() => Some(first),
        (Some(only), None) if typed.len() >= LETTERS_MIN => Some(only),
        _ => None,
    }
}

/// The word in the list that `typed` equals or abbreviates. The error suggests the closest word, if one is within
/// `TYPOS_MAX` edits.
fn find_word_or_suggest(position: usize, typed: &str) -> Result<&'static str, KitWordsError> {
    find_word(typed).ok_or_else(|| {
        let word = typed.to_lowercase();
        let all = Language::English.word_list().iter().map(|known| (strsim::osa_distance(known, &word), *known));
        let like = all.min_by_key(|(typos, _)| *typos).filter(|(typos, _)| *typos <= TYPOS_MAX);
        KitWordsError::Unknown { position, word, like: like.map(|(_, known)| known) }
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const CLIENT: ClientId = ClientId([0xc1; 16]);

    fn kit(seed: [u8; 16]) -> KitWords {
        KitWords::new(&Kit::new(seed), &CLIENT).unwrap()
    }

    fn typed(text: &str) -> Result<KitWords, KitWordsError> {
        text.parse()
    }

    #[test]
    fn golden_kit_words() {
        let words = kit(*b"a seed of a kit!").words().join(" ");
        assert_eq!(
            words,
            "gentle adjust sun skull dragon dash obtain around call forget fringe drum bright thought album"
        );
        assert_eq!(typed(&words).unwrap().kit(), Kit::new(*b"a seed of a kit!"));
        assert_eq!(typed(&words).unwrap().client_prefix_hex(), "c1c1c1c1");
    }

    #[test]
    fn a_recovery_key_is_distinguished_from_a_kit_with_the_same_seed() {
        let key = KitWords::recovery_key([7; 16]);
        let typed = typed(&key.words().join(" ")).unwrap();
        assert_eq!(typed.escrow_key(), Some(EscrowKey(Kit::new([7; 16]).decryption_key().public())));
        assert_eq!(kit([7; 16]).escrow_key(), None);
    }

    #[test]
    fn abbreviated_numbered_and_punctuated_words_are_accepted() {
        let right = kit([7; 16]);
        let words = right.words();
        let short: String = words.iter().map(|word| format!("{:.4}\r\n", word.to_uppercase())).collect();
        // As somebody reads them from a page with three columns.
        let across = (0..5).flat_map(|row| (0..3).map(move |column| row + column * 5));
        let across: String = across.map(|at| format!("{}. {}\u{a0}", at + 1, words[at])).collect();
        for text in [short, across, words.join(", "), format!("2026: {}", words.join("-"))] {
            assert_eq!(typed(&text), Ok(right.clone()), "{text}");
        }
    }

    #[test]
    fn wrong_words_are_reported_and_can_be_corrected() {
        let right = kit([7; 16]);
        let words = right.words();
        assert_eq!(typed(""), Err(KitWordsError::Missing(15)));
        assert_eq!(typed(&words[..14].join(" ")), Err(KitWordsError::Missing(1)));
        assert_eq!(typed(&format!("{} abandon", words.join(" "))), Err(KitWordsError::TooMany));

        let mut typed = TypedKitWords::default();
        let wrong = typed.add_words(&format!("{} {} abandno {}", words[0], words[1], words[3])).unwrap_err();
        assert_eq!(wrong, KitWordsError::Unknown { position: 3, word: "abandno".into(), like: Some("abandon") });
        assert!(wrong.to_string().contains("word 3") && wrong.to_string().ends_with("mean \"abandon\"?"), "{wrong}");
        assert!(matches!(typed.add_words("qqqqqqqq"), Err(KitWordsError::Unknown { position: 3, like: None, .. })));
        assert_eq!((typed.next_position(), typed.words()), (3, words[..2].to_vec()));
        typed.add_words(&words[2..].join(" ")).unwrap();
        typed.add_words("4 abandon 5 ability").unwrap();
        assert_eq!(typed.to_kit_words(), Err(KitWordsError::Sum));
        typed.add_words(&format!("4 {} {}", words[3], words[4])).unwrap();
        assert_eq!(typed.to_kit_words(), Ok(right));
    }

    proptest! {
        #[test]
        fn any_kit_comes_back_from_its_words(seed: [u8; 16], position in 0..WORDS, other in 0..2048usize) {
            let kit = kit(seed);
            let mut words = kit.words();
            prop_assert_eq!(&typed(&words.join(" ")).unwrap(), &kit);
            // Another word makes it another kit, or none.
            let other = Language::English.word_list()[other];
            if words[position] != other {
                words[position] = other;
                prop_assert!(typed(&words.join(" ")) != Ok(kit));
            }
        }

        #[test]
        fn arbitrary_text_never_panics(text in ".{0,200}") {
            let _ = typed(&text);
        }
    }
}
