//! Reads XML files: exports of PowerShell, and IIS's metabase. A document type is refused, so the only entities are
//! XML's own.

use quick_xml::Reader;
use quick_xml::escape::{resolve_predefined_entity, unescape};
use quick_xml::events::{BytesStart, Event};

/// Exports nest a value in a list in a property in an object.
const DEPTH_MAX: usize = 64;
/// Some hundred thousand objects.
const ELEMENTS_MAX: usize = 5_000_000;

/// An element with its content.
#[derive(Clone, Debug, Default)]
pub(super) struct Element {
    /// Its name without prefix.
    pub(super) name: String,
    attributes: Vec<(String, String)>,
    /// The text directly inside it.
    pub(super) text: String,
    pub(super) children: Vec<Self>,
    /// The line on which it begins.
    pub(super) line: usize,
}

impl Element {
    pub(super) fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn attributes(&self) -> &[(String, String)] {
        &self.attributes
    }

    /// The first child of this name.
    pub(super) fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.name == name)
    }

    fn new(tag: &BytesStart<'_>, line: usize) -> Result<Self, String> {
        let mut attributes = Vec::new();
        for attribute in tag.attributes() {
            let attribute = attribute.map_err(|error| error.to_string())?;
            let value = unescape(&attribute.value).map_err(|error| error.to_string())?;
            attributes.push((attribute.key.into_inner().to_owned(), value.into_owned()));
        }
        let name = tag.local_name().into_inner().to_owned();
        Ok(Self { name, attributes, line, ..Self::default() })
    }
}

/// Reads a document. Its elements are the children of the one returned.
///
/// # Errors
/// The line and what is wrong there.
pub(super) fn parse(text: &str) -> Result<Element, (usize, String)> {
    let mut reader = Reader::from_str(text);
    let mut open = vec![Element::default()];
    let (mut line, mut read, mut count) = (1, 0, 0);
    loop {
        let event = reader.read_event();
        let here = line;
        let end = usize::try_from(reader.buffer_position()).unwrap_or(usize::MAX).clamp(read, text.len());
        line += text.as_bytes().get(read..end).unwrap_or_default().iter().filter(|byte| **byte == b'\n').count();
        read = end;
        let wrong = |cause: String| (here, cause);
        let event = event.map_err(|error| wrong(error.to_string()))?;
        if matches!(event, Event::Start(_) | Event::Empty(_)) {
            count += 1;
        }
        if count > ELEMENTS_MAX || open.len() > DEPTH_MAX {
            return Err(wrong(format!("more than {ELEMENTS_MAX} elements, or {DEPTH_MAX} inside each other")));
        }
        match event {
            Event::Start(tag) => open.push(Element::new(&tag, here).map_err(wrong)?),
            Event::Empty(tag) => add(&mut open, Element::new(&tag, here).map_err(wrong)?),
            Event::End(_) => {
                let closed = open.pop().unwrap_or_default();
                add(&mut open, closed);
            }
            Event::Text(part) => push(&mut open, &part),
            Event::CData(part) => push(&mut open, &part),
            Event::GeneralRef(reference) => {
                let character = reference.resolve_char_ref().map_err(|error| wrong(error.to_string()))?;
                match (character, resolve_predefined_entity(&reference)) {
                    (Some(character), _) => push(&mut open, character.encode_utf8(&mut [0; 4])),
                    (None, Some(text)) => push(&mut open, text),
                    (None, None) => return Err(wrong("an entity that XML does not have".to_owned())),
                }
            }
            Event::DocType(_) => return Err(wrong("a document type; exports have none".to_owned())),
            Event::Comment(_) | Event::Decl(_) | Event::PI(_) => {}
            Event::Eof => break,
        }
    }
    match open.pop() {
        Some(document) if open.is_empty() => Ok(document),
        _ => Err((line, "the file ends inside an element".to_owned())),
    }
}

fn add(open: &mut [Element], element: Element) {
    if let Some(around) = open.last_mut() {
        around.children.push(element);
    }
}

/// Adds text. What separates elements is none.
fn push(open: &mut [Element], text: &str) {
    if let Some(element) = open.last_mut().filter(|element| !element.text.is_empty() || !text.trim().is_empty()) {
        element.text.push_str(text);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn elements_have_their_text_and_line() {
        let text =
            "<?xml version=\"1.0\"?>\n<a x='1 &lt; 2'>\n  <b:c>R&amp;D &#x41;</b:c>\n  <d><![CDATA[<>]]></d><e/></a>\n";
        let document = parse(text).unwrap();
        let a = document.child("a").unwrap();
        assert_eq!((a.attribute("x"), a.line), (Some("1 < 2"), 2));
        assert_eq!((a.child("c").unwrap().text.as_str(), a.child("c").unwrap().line), ("R&D A", 3));
        assert_eq!((a.child("d").unwrap().text.as_str(), a.child("e").unwrap().line), ("<>", 4));
    }

    #[test]
    fn what_no_export_has_is_refused_with_its_line() {
        let deep = "<a>".repeat(DEPTH_MAX + 1);
        for (text, line, words) in [
            ("<!DOCTYPE a [<!ENTITY x SYSTEM 'file:///etc/passwd'>]>\n<a>&x;</a>", 1, "document type"),
            ("<a>\n&x;</a>", 2, "entity"),
            ("<a>\n<b></a>", 2, ""),
            ("<a>\n", 2, "ends inside"),
            (deep.as_str(), 1, "inside each other"),
        ] {
            let (at, cause) = parse(text).unwrap_err();
            assert!(at == line && cause.contains(words), "{text}: {at} {cause}");
        }
    }
}
