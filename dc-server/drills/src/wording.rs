//! Lists, counts and shortened texts for messages, reports and maps.

/// Lists items with a separator between them.
pub fn join(items: impl IntoIterator<Item = impl ToString>, separator: &str) -> String {
    Vec::from_iter(items.into_iter().map(|item| item.to_string())).join(separator)
}

/// Returns a text such as `1 server` or `3 servers`.
pub(crate) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Truncates a text to `len_max` characters, of which the last one is then an ellipsis.
pub fn truncated(text: &str, len_max: usize) -> String {
    if text.chars().count() > len_max {
        text.chars().take(len_max.saturating_sub(1)).chain(['…']).collect()
    } else {
        text.to_owned()
    }
}

/// Returns the first `len_max` characters of a text, followed by `...` if it has more.
pub(crate) fn excerpt(text: String, len_max: usize) -> String {
    match text.char_indices().nth(len_max) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}
