//! Finds secrets such as `secret_access_key=X` in texts that are printed.
//!
//! A pair can begin anywhere in a word, because people separate pairs with commas by mistake. The rest of the word
//! counts as the secret.

/// Splits a word after the first key that is usual for a secret, and drops the `=`.
pub fn split(word: &str) -> Option<(&str, &str)> {
    let mut pairs = word.match_indices('=').map(|(at, _)| (&word[..at], &word[at + 1..]));
    pairs.find(|(before, value)| {
        let is_separator = |it: char| !it.is_ascii_alphanumeric() && !matches!(it, '_' | '-' | ' ');
        let key = before.rsplit(is_separator).next().unwrap_or_default().to_ascii_lowercase();
        let is_secret =
            ["secret", "token", "password", "key"].iter().any(|part| key.contains(part));
        is_secret && key != "tag_key" && !value.is_empty()
    })
}

/// Returns a key that can be printed. Anything but a usual name could be a secret that ends with `=`.
pub fn key_name(key: &str) -> &str {
    let is_name = key.bytes().all(|byte| byte.is_ascii_lowercase() || matches!(byte, b'_' | b'-'));
    if is_name { key } else { "..." }
}

/// Replaces the secrets in all words of a text.
pub fn hide(text: &str) -> String {
    let words = text.split(' ').map(|word| match split(word) {
        Some((before, _)) => format!("{before}=hidden"),
        None => word.to_owned(),
    });
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_found_anywhere_in_a_word() {
        for (text, expected) in [
            ("tag_key=a api_token=b== c", "tag_key=a api_token=hidden c"),
            ("tag_key=a,Secret_Access_Key=b,region=c", "tag_key=a,Secret_Access_Key=hidden"),
            ("provider=aws,tag_key=monkey,region=c", "provider=aws,tag_key=monkey,region=c"),
        ] {
            assert_eq!(hide(text), expected);
        }
    }
}
