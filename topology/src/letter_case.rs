//! Compares names of services without regard to their letter case, also outside of ASCII.
//!
//! Names that the catalog and ACL rules treat as one, because their lower case is the same, are the same
//! here, too. Otherwise, a service could get a certificate with a spelling that no intention matches.

/// Returns the letters by which a name is compared. The lower case of `Σ` depends on its position in
/// a word, so `ς` and `σ` are one letter.
pub fn comparable(name: &str) -> impl Iterator<Item = char> {
    let letters = name.chars().flat_map(char::to_lowercase);
    letters.map(|letter| if letter == 'ς' { 'σ' } else { letter })
}

pub fn is_same_name(a: &str, b: &str) -> bool {
    if a.is_ascii() && b.is_ascii() {
        return a.eq_ignore_ascii_case(b);
    }
    comparable(a).eq(comparable(b))
}

pub fn has_prefix(name: &str, prefix: &str) -> bool {
    let mut letters = comparable(name);
    comparable(prefix).all(|letter| letters.next() == Some(letter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_the_same_as_its_lower_case() {
        for name in ["Web", "Übersicht", "\u{212a}afka", "İzmir", "ΟΔΟΣ", "ΣΟΦΟΣ-Α"] {
            assert!(is_same_name(name, &name.to_lowercase()), "{name}");
        }
        assert!(!is_same_name("übersicht", "ubersicht") && !is_same_name("maß", "MASS"));
    }

    #[test]
    fn prefixes_ignore_case() {
        assert!(has_prefix("übersicht", "ÜBER") && has_prefix("web", ""));
        assert!(!has_prefix("über", "übersicht"));
    }
}
