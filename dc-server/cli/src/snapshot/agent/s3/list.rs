//! Pages of a list of objects, as Amazon S3 and compatible storage send them.
//!
//! Most storage knows version 2 of this request, whose pages are connected by tokens. Others answer
//! in the form of version 1: the next page begins after an object.

use percent_encoding::percent_decode_str;

use crate::{aws::xml::Element, snapshot::agent::names::StoredFile};

#[derive(Debug, PartialEq)]
pub(super) struct ListPage {
    /// Objects with their complete keys.
    pub(super) objects: Vec<StoredFile>,
    /// `None` on the last page.
    pub(super) next: Option<NextPage>,
}

/// Where the next page begins.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum NextPage {
    Token(String),
    /// After the object with this key.
    After(String),
}

impl ListPage {
    /// Returns `None` if the response is not a list.
    pub(super) fn parse(response: &str) -> Option<Self> {
        let root = Element::parse(response).filter(|root| root.name == "ListBucketResult")?;
        let is_encoded = root.text("EncodingType") == Some("url");
        let key = |text: &str| if is_encoded { decode(text) } else { text.to_owned() };
        let objects: Vec<_> = root
            .children("Contents")
            .filter_map(|object| {
                let len = object.text("Size").and_then(|size| size.parse().ok());
                Some(StoredFile { name: key(object.text("Key")?), len: len.unwrap_or_default() })
            })
            .collect();
        let next = match (root.text("IsTruncated"), root.text("NextContinuationToken")) {
            (Some("false"), _) | (None, None) => None,
            (_, Some(token)) => Some(NextPage::Token(token.to_owned())),
            (Some(_), None) => {
                let last = || objects.last().map(|object| object.name.clone());
                root.text("NextMarker").map(key).or_else(last).map(NextPage::After)
            }
        };
        Some(Self { objects, next })
    }
}

/// Decodes a key like a value in an HTML form.
fn decode(text: &str) -> String {
    let text = text.replace('+', " ");
    let decoded = percent_decode_str(&text).decode_utf8().map(|decoded| decoded.into_owned());
    decoded.unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(content: &str) -> ListPage {
        // The namespace of Google Cloud Storage.
        let namespace = "http://doc.s3.amazonaws.com/2006-03-01";
        let text = format!("<ListBucketResult xmlns='{namespace}'>{content}</ListBucketResult>");
        ListPage::parse(&text).unwrap()
    }

    #[test]
    fn objects_need_only_a_key() {
        let found = page(
            "<Contents><Key>a/b+c</Key><Size>7</Size><Owner><DisplayName>x</DisplayName></Owner>\
             <Generation>1</Generation></Contents><Contents><Key>d</Key></Contents>",
        );
        let file = |name: &str, len| StoredFile { name: name.to_owned(), len };
        assert_eq!(found, ListPage { objects: vec![file("a/b+c", 7), file("d", 0)], next: None });
        let encoded = "<EncodingType>url</EncodingType><Contents><Key>a%2Fb+c</Key></Contents>";
        assert_eq!(page(encoded).objects, [file("a/b c", 0)]);
    }

    #[test]
    fn next_page_begins_at_a_token_or_after_a_key() {
        let object = "<Contents><Key>k</Key></Contents>";
        let after = |key: &str| Some(NextPage::After(key.to_owned()));
        for (content, next) in [
            ("", None),
            (
                "<IsTruncated>false</IsTruncated><NextContinuationToken>t</NextContinuationToken>",
                None,
            ),
            (
                "<IsTruncated>true</IsTruncated><NextContinuationToken>t</NextContinuationToken>",
                Some(NextPage::Token("t".to_owned())),
            ),
            ("<IsTruncated>true</IsTruncated><NextMarker>m</NextMarker>", after("m")),
            ("<IsTruncated>true</IsTruncated><NextContinuationToken/>", after("k")),
        ] {
            assert_eq!(page(&format!("{object}{content}")).next, next, "{content}");
        }
    }

    #[test]
    fn other_responses_are_not_lists() {
        for text in ["", "<Error><Code>NoSuchBucket</Code></Error>", "<html>"] {
            assert_eq!(ListPage::parse(text), None);
        }
    }
}
