//! Reads the XML documents of AWS.
//!
//! Compatible storage uses other namespaces than Amazon, or none, sends further elements and leaves
//! some out. So namespaces do not matter here, and the caller asks for the elements that it needs.

use quick_xml::{Reader, escape::unescape, events::Event};

/// Maximum nesting of elements. Documents of EC2 have eleven levels.
const DEPTH_MAX: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Element {
    /// Without the prefix of a namespace.
    pub(crate) name: String,
    text: String,
    children: Vec<Element>,
}

impl Element {
    /// Returns the root of a document; `None` if it is not complete XML.
    pub(crate) fn parse(document: &str) -> Option<Self> {
        let mut reader = Reader::from_str(document);
        reader.config_mut().allow_dangling_amp = true;
        reader.config_mut().expand_empty_elements = true;
        // The first one contains the root.
        let mut open = vec![Self::default()];
        loop {
            match reader.read_event().ok()? {
                Event::Start(_) if open.len() > DEPTH_MAX => return None,
                Event::Start(start) => {
                    open.push(Self {
                        name: start.local_name().as_ref().to_owned(),
                        ..Self::default()
                    });
                }
                Event::Text(text) => open.last_mut()?.text.push_str(&text),
                Event::CData(text) => open.last_mut()?.text.push_str(&text),
                Event::GeneralRef(name) => {
                    // Some servers send entities that XML does not define.
                    let entity = format!("&{};", &*name);
                    open.last_mut()?.text.push_str(unescape(&entity).as_deref().unwrap_or(&entity));
                }
                Event::End(_) => {
                    let closed = open.pop()?;
                    open.last_mut()?.children.push(closed);
                }
                Event::Eof => break,
                _ => {}
            }
        }
        let [document] = <[Self; 1]>::try_from(open).ok()?;
        document.children.into_iter().next()
    }

    pub(crate) fn children(&self, name: &str) -> impl Iterator<Item = &Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// Returns all elements at a path below this one.
    pub(super) fn find(&self, path: &[&str]) -> Vec<&Self> {
        match path.split_first() {
            Some((name, rest)) => self.children(name).flat_map(|child| child.find(rest)).collect(),
            None => vec![self],
        }
    }

    /// Returns the text of a child; `None` if it is missing or empty.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.children(name).map(|child| child.text.as_str()).find(|text| !text.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_are_found_in_any_namespace() {
        for document in [
            "<?xml version=\"1.0\"?>\n<R xmlns=\"http://a\"><B>1</B><A>x &amp;&#x41;&#10;&no; &</A></R>",
            "<s:R xmlns:s=\"http://b\"><s:C/><s:A><![CDATA[x &A\n&no; &]]></s:A></s:R>",
        ] {
            let root = Element::parse(document).unwrap();
            assert_eq!((root.name.as_str(), root.text("A")), ("R", Some("x &A\n&no; &")));
            assert_eq!(root.text("C"), None);
        }
    }

    #[test]
    fn incomplete_documents_are_rejected() {
        let deep = "<a>".repeat(100) + &"</a>".repeat(100);
        for document in ["", "<R><A>1</A>", "<R></R></R>", "busy", "<R", &deep] {
            assert!(Element::parse(document).is_none(), "{document}");
        }
    }
}
