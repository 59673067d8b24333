//! Compares the names of fields and parameters, whose spelling differs between clients.

/// Shorter names resemble too many others.
const SIMILAR_LEN_MIN: usize = 3;

/// Returns a name in lower case and without underscores, so that all spellings are equal.
pub fn normalized(name: &str) -> String {
    name.chars().filter(|c| *c != '_').flat_map(char::to_lowercase).collect()
}

/// Tells whether two [`normalized`] names differ at most in one letter, or in the order of two.
pub fn resembles(name: &str, known: &str) -> bool {
    let may_differ = known.len() >= SIMILAR_LEN_MIN && name.len().abs_diff(known.len()) <= 1;
    name == known || (may_differ && strsim::osa_distance(name, known) == 1)
}
