use protocol::token::TEXT;

use super::*;

fn in_utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

#[test]
fn every_encoding_and_line_ending_gives_the_same_lines() {
    for ending in ["\n", "\r\n", "\r"] {
        for mark in ["", "\u{feff}"] {
            let text = format!("{mark}*.iso{ending}caf\u{e9} \u{1f426}{ending}");
            for bytes in
                [text.clone().into_bytes(), in_utf16(&text, u16::to_le_bytes), in_utf16(&text, u16::to_be_bytes)]
            {
                let decoded = decode(&bytes).unwrap();
                assert_eq!(decoded.lines().collect::<Vec<_>>(), ["*.iso", "caf\u{e9} \u{1f426}"], "{bytes:?}");
            }
        }
    }
}

#[test]
fn a_carriage_return_inside_a_line_is_kept() {
    assert_eq!(decode(b"Icon\r\r\n*.iso\n").unwrap().lines().next(), Some("Icon\r"));
}

#[test]
fn other_encodings_and_long_input_are_refused_with_the_cause() {
    for (bytes, cause) in [(&b"a\ncaf\xe9\n"[..], "line 2"), (b"\xff\xfea\0b", "UTF-16"), (b"ab\0c", "no text")] {
        assert!(decode(bytes).unwrap_err().to_string().contains(cause), "{bytes:?}");
    }
    assert!(read_bounded(io::repeat(b'a'), 10).unwrap_err().to_string().contains("longer than 10 bytes"));
}

#[test]
fn a_token_is_found_as_mail_delivers_it() {
    let token = TEXT.encode(1, &vec![7_u8; 120]);
    let wrapped = |joint: &str| {
        token.as_bytes().chunks(72).map(|line| str::from_utf8(line).unwrap()).collect::<Vec<_>>().join(joint)
    };
    for text in [
        format!("\n\n  {token}\n"),
        format!("\"{}\"", token.to_uppercase()),
        wrapped("\r\n"),
        wrapped("=\r\n"),
        token.replacen('-', "-\n", 2),
        format!("Save this as nuthatch-token-file and run nuthatch enroll:\n> {}\n> Regards\n> Ada\n", wrapped("\n> ")),
    ] {
        assert_eq!(*find_encoded_word(TEXT, &text), token, "{text}");
    }
    assert_eq!(find_encoded_words(TEXT, &format!("{}\n{token}", wrapped("\n"))).len(), 2);
    assert!(
        TEXT.decode_versioned(&find_encoded_word(TEXT, &token[..100])).unwrap_err().to_string().contains("garbled")
    );
    assert!(
        TEXT.decode_versioned(&find_encoded_word(TEXT, "hello")).unwrap_err().to_string().contains("not a valid token")
    );
}

#[test]
fn a_toml_error_in_a_long_line_is_short() {
    let why = parse_toml::<toml::Table>(&format!("a = 1\nb = {}{}", "[".repeat(5000), "]".repeat(5000))).unwrap_err();
    assert!(why.len() < 500 && why.contains("line 2"), "{why}");
}
