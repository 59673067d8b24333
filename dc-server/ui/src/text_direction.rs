//! Makes characters visible that would change the direction of the text around them.
//!
//! Names may contain marks for right-to-left text. These would also reverse the labels of the page.
//! Values in forms stay as they are, because the browser sends them back.

use host::log::escape::escape_except;

/// Common in texts of several lines.
const KEPT: [char; 3] = ['\n', '\r', '\t'];

/// Escapes such marks in the texts of a page. In its source, `<` and `>` are only parts of tags.
pub(crate) fn escape_marks(page: String) -> String {
    if escape_except(&page, &KEPT) == page {
        return page;
    }
    let mut escaped = String::with_capacity(page.len() + 64);
    let mut is_input = false;
    for part in page.split_inclusive('>') {
        let (text, tag) = part.split_at(part.rfind('<').unwrap_or(part.len()));
        if is_input {
            escaped.push_str(text)
        } else {
            escaped.push_str(&escape_except(text, &KEPT))
        }
        escaped.push_str(tag);
        is_input = tag.starts_with("<textarea");
    }
    escaped
}

#[cfg(test)]
mod tests {
    use maud::html;

    use super::*;

    #[test]
    fn marks_are_visible_in_texts_and_unchanged_in_forms() {
        let name = "a\u{202e}<b>\n\u{2066}";
        let page = html! {
            p title=(name) { "Check " (name) " is passing" }
            input value=(name);
            textarea { (name) }
            (name)
        };
        let expected = html! {
            p title=(name) { "Check " "a\\u202e<b>\n\\u2066" " is passing" }
            input value=(name);
            textarea { (name) }
            "a\\u202e<b>\n\\u2066"
        };
        assert_eq!(escape_marks(page.into_string()), expected.into_string());
        assert_eq!(escape_marks("<p>שלום</p>".to_owned()), "<p>שלום</p>");
    }
}
