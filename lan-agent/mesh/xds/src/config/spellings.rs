//! All spellings of the name of a service that a certificate may contain.
//!
//! Identities are percent-encoded, so Envoy can only ignore the case of ASCII letters by itself. The
//! other spellings are listed for each letter: `ü` is `%C3%BC` or `%C3%9C`.

use certs::mesh::identity::ServiceIdentity;
use topology::letter_case::{comparable, is_same_name};

/// The only letter whose lower case has two characters: `i` and [`DOT`].
pub(super) const DOTTED_I: char = 'İ';
pub(super) const DOT: char = '\u{307}';

/// Returns the letters of a name, which are the same for all its spellings.
pub(super) fn letters(name: &str) -> Vec<char> {
    let mut letters = Vec::new();
    for letter in comparable(name) {
        match letters.last_mut() {
            Some(last @ 'i') if letter == DOT => *last = DOTTED_I,
            _ => letters.push(letter),
        }
    }
    letters
}

/// Returns how identities spell one of the [`letters`], apart from the case of ASCII letters.
pub(super) fn of_letter(letter: char) -> Vec<String> {
    let mut texts = vec![letter.to_string()];
    if !letter.is_ascii() {
        let cases = [letter.to_uppercase().to_string(), letter.to_lowercase().to_string()];
        let is_other = |text: &String| *text != texts[0] && is_same_name(text, &texts[0]);
        let others = Vec::from_iter(cases.into_iter().filter(is_other));
        texts.extend(others);
    }
    texts.extend(third_case(letter).map(String::from));
    texts.iter().map(|text| ServiceIdentity::encode_name(text)).collect()
}

/// Returns a character that has this lower case without being its upper case.
fn third_case(letter: char) -> Option<char> {
    let shifted = |by| char::from_u32(u32::from(letter).checked_add_signed(by)?);
    match letter {
        // The symbols of kelvin, ångström, ohm and theta.
        'k' => Some('\u{212a}'),
        'å' => Some('\u{212b}'),
        'ω' => Some('\u{2126}'),
        'θ' => Some('\u{3f4}'),
        'ß' => Some('ẞ'),
        'σ' => Some('ς'),
        // Title case.
        'ǆ' | 'ǉ' | 'ǌ' | 'ǳ' => shifted(-1),
        '\u{1f80}'..='\u{1f87}' | '\u{1f90}'..='\u{1f97}' | '\u{1fa0}'..='\u{1fa7}' => shifted(8),
        '\u{1fb3}' | '\u{1fc3}' | '\u{1ff3}' => shifted(9),
        _ => None,
    }
}

/// Returns a regular expression for all spellings of a name.
pub(super) fn pattern(name: &str) -> String {
    let part = |letter| match &of_letter(letter)[..] {
        [only] => only.clone(),
        several => format!("\\E(?:{})\\Q", several.join("|")),
    };
    format!("(?i:\\Q{}\\E)", String::from_iter(letters(name).into_iter().map(part)))
}

/// Tells whether the spellings of a name only differ in the case of ASCII letters.
pub(super) fn has_only_ascii_cases(name: &str) -> bool {
    letters(name).into_iter().all(|letter| of_letter(letter).len() == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_character_is_a_spelling_of_its_letter() {
        // Later planes of Unicode have no letters with a case.
        for text in ('\0'..='\u{1ffff}').map(String::from) {
            let [letter] = letters(&text)[..] else { panic!("{text:?} is not one letter") };
            let encoded = ServiceIdentity::encode_name(&text);
            let is_listed = || of_letter(letter).iter().any(|it| it.eq_ignore_ascii_case(&encoded));
            assert!(text.starts_with(letter) || is_listed(), "{text:?}");
        }
    }
}
