//! Reads and writes XML.
//!
//! Bodies are parsed with quick-xml into a small tree. Everything that S3 does not need is
//! rejected: document types, processing instructions, custom entities, deep nesting and large
//! documents. Element names are compared without their namespace.
//!
//! A parsed element takes much more memory than its source, which can be as short as `<a/>`. So the
//! number of elements is limited too, and parsing stops at the first one beyond the limit. With a
//! limit on bytes alone, a few clients could exhaust the gateway's memory.
//!
//! Invariants:
//! * Time and memory are linear in the size of a body, whose bytes and elements the caller has
//!   limited.
//! * Text is always escaped in the output. Characters that XML 1.0 does not allow become character
//!   references, as in AWS's listings. Clients that cannot read these ask for `encoding-type=url`.

use bytes::Bytes;
use quick_xml::Reader;
use quick_xml::events::Event;
use wire::limits::{DELETE_KEYS_MAX, KEY_NAME_BYTES_MAX};
use wire::om::UserInfo;

use crate::protocol::error::S3Error;

/// S3's namespace.
pub(crate) const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";
/// The namespace of the responses of STS.
pub(crate) const STS_NAMESPACE: &str = "https://sts.amazonaws.com/doc/2011-06-15/";
/// The namespace of IAM's documents.
pub(crate) const IAM_NAMESPACE: &str = "https://iam.amazonaws.com/doc/2010-05-08/";
/// Maximum size of an XML body in bytes.
pub(crate) const XML_BYTES_MAX: usize = 1 << 20;
/// Maximum size of a DeleteObjects body in bytes. A character reference such as `&#x7F;` makes one
/// byte of a key six. Each entry has another 2 KiB for its other elements and their indentation.
pub(crate) const DELETE_XML_BYTES_MAX: usize = DELETE_KEYS_MAX * (6 * KEY_NAME_BYTES_MAX + 2048);
/// Maximum number of elements in a settings document. The longest one in S3 has a hundred grants of
/// five elements.
pub(crate) const ELEMENTS_MAX: usize = 1000;
/// Maximum number of elements for each entry in a list of keys or parts. S3 defines eight,
/// including the entry itself.
pub(crate) const ELEMENTS_PER_ENTRY_MAX: usize = 16;
/// Maximum size of a text in a settings document in bytes, because most become part of a header or
/// a key.
const TEXT_BYTES_MAX: usize = 2048;
/// Maximum depth of nested elements. S3's deepest body has six levels.
const DEPTH_MAX: usize = 16;
/// Root elements whose type has another name in AWS's API model. Some clients send that name.
const TYPE_NAMES: [(&str, &str); 4] = [
    ("CompleteMultipartUpload", "CompletedMultipartUpload"),
    ("LegalHold", "ObjectLockLegalHold"),
    ("LifecycleConfiguration", "BucketLifecycleConfiguration"),
    ("Retention", "ObjectLockRetention"),
];

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct XmlElement {
    /// Its name without namespace.
    pub(crate) name: String,
    /// Its text, without that of its children.
    pub(crate) text: String,
    /// Its children in order.
    pub(crate) children: Vec<XmlElement>,
    /// Its `xsi:type`. No other attribute has a meaning in S3.
    pub(crate) kind: Option<Box<str>>,
}

impl XmlElement {
    /// Returns the first child with this name.
    pub(crate) fn child(&self, name: &str) -> Option<&XmlElement> {
        self.children.iter().find(|child| child.name == name)
    }

    /// Returns the text of the first child with this name.
    pub(crate) fn child_text(&self, name: &str) -> Option<&str> {
        self.child(name).map(|child| child.text.as_str())
    }

    /// Returns the error for an element that does not contain `what`.
    pub(crate) fn needs(&self, what: &str) -> S3Error {
        S3Error::malformed_xml(format!("{} must contain {what}", self.name))
    }

    /// Returns the error for an element that does not belong where it is.
    pub(crate) fn unexpected(&self) -> S3Error {
        S3Error::malformed_xml(format!(
            "the element {} is unknown or in the wrong place",
            self.name
        ))
    }

    /// Rejects all children except those with these names. An element that S3 adds later could ask
    /// for a protection, so it must not be ignored.
    pub(crate) fn allow_only(&self, names: &[&str]) -> Result<(), S3Error> {
        let unknown = self.children.iter().find(|child| !names.contains(&child.name.as_str()));
        unknown.map_or(Ok(()), |child| Err(child.unexpected()))
    }

    /// Returns all children with this name.
    pub(crate) fn children_named(&self, name: &'static str) -> impl Iterator<Item = &XmlElement> {
        self.children.iter().filter(move |child| child.name == name)
    }
}

/// Returns the children with these names. Rejects all others, repeated ones and long texts.
pub(crate) fn children<'a, const N: usize>(
    element: &'a XmlElement,
    names: [&str; N],
) -> Result<[Option<&'a XmlElement>; N], S3Error> {
    for child in &element.children {
        let name = child.name.as_str();
        if !names.contains(&name) {
            return Err(child.unexpected());
        }
        if element.children.iter().filter(|other| other.name == name).count() > 1 {
            return Err(element.needs(&format!("at most one {name}")));
        }
        if child.text.len() > TEXT_BYTES_MAX {
            return Err(child.needs(&format!("at most {TEXT_BYTES_MAX} bytes")));
        }
    }
    Ok(names.map(|name| element.child(name)))
}

/// Parses a body of at most `elements_max` elements whose root element is called `root`.
pub(crate) fn read(body: &[u8], root: &str, elements_max: usize) -> Result<XmlElement, S3Error> {
    let text =
        std::str::from_utf8(body).map_err(|_| S3Error::malformed_xml("the body is not UTF-8"))?;
    let text = text.trim_start_matches('\u{feff}');
    let element = parse(text, elements_max).ok_or_else(|| {
        S3Error::malformed_xml(format!(
            "the body must be an XML document with the root {root}, at most {elements_max} \
             elements and no DOCTYPE"
        ))
    })?;

    if element.name == root || TYPE_NAMES.contains(&(root, element.name.as_str())) {
        Ok(element)
    } else {
        Err(S3Error::malformed_xml(format!("the root element must be {root}")))
    }
}

/// Returns None if the text is malformed or uses XML features that S3 does not need.
fn parse(text: &str, elements_max: usize) -> Option<XmlElement> {
    let mut reader = Reader::from_str(text);
    let config = reader.config_mut();
    config.expand_empty_elements = true;
    config.check_end_names = true;

    let mut open: Vec<XmlElement> = Vec::new();
    let mut root = None;
    let mut elements = 0;
    loop {
        match reader.read_event().ok()? {
            Event::Start(start) => {
                elements += 1;
                if elements > elements_max
                    || open.len() == DEPTH_MAX
                    || (open.is_empty() && root.is_some())
                {
                    return None;
                }

                let name = start.local_name().as_ref().to_owned();
                // The check for duplicates would take time in the square of their number.
                let mut attributes = start.attributes();
                let mut attributes = attributes.with_checks(false).flatten();
                let kind =
                    attributes.find(|attribute| attribute.key.local_name().as_ref() == "type");
                let kind = kind.map(|attribute| attribute.value.into());
                open.push(XmlElement { name, kind, ..XmlElement::default() });
            }
            Event::End(_) => {
                let element = open.pop()?;
                match open.last_mut() {
                    Some(parent) => parent.children.push(element),
                    None => root = Some(element),
                }
            }
            Event::Text(text) => add_text(&mut open, &text.xml10_content())?,
            Event::CData(data) => add_text(&mut open, &data.xml10_content())?,
            Event::GeneralRef(reference) => {
                let character = match reference.resolve_char_ref().ok()? {
                    Some(character) => character,
                    None => match &*reference {
                        "lt" => '<',
                        "gt" => '>',
                        "amp" => '&',
                        "apos" => '\'',
                        "quot" => '"',
                        _ => return None,
                    },
                };
                add_text(&mut open, character.encode_utf8(&mut [0; 4]))?;
            }
            Event::Comment(_) | Event::Decl(_) => {}
            Event::Empty(_) | Event::PI(_) | Event::DocType(_) => return None,
            Event::Eof => return if open.is_empty() { root } else { None },
        }
    }
}

/// Adds text to the innermost open element. Outside the root only white space is allowed.
fn add_text(open: &mut [XmlElement], text: &str) -> Option<()> {
    match open.last_mut() {
        Some(element) => element.text.push_str(text),
        None if text.trim().is_empty() => {}
        None => return None,
    }
    Some(())
}

#[derive(Debug)]
pub(crate) struct XmlWriter {
    out: String,
}

impl XmlWriter {
    /// Begins a document with the XML declaration.
    pub(crate) fn new() -> Self {
        Self::with_capacity(512)
    }

    /// Like [`Self::new`], but reserves this many bytes.
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        let mut out = String::with_capacity(bytes);
        out.push_str("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
        Self { out }
    }

    /// Begins an HTML page, which has no XML declaration.
    pub(crate) fn html() -> Self {
        Self { out: String::with_capacity(512) }
    }

    /// Begins a document whose root is in S3's namespace.
    pub(crate) fn of(root: &str) -> Self {
        let mut writer = Self::new();
        writer.root(root);
        writer
    }

    /// `<name xmlns="...">`, in S3's namespace.
    pub(crate) fn root(&mut self, name: &str) {
        self.root_in(name, NAMESPACE);
    }

    /// `<name xmlns="namespace">`.
    pub(crate) fn root_in(&mut self, name: &str, namespace: &str) {
        for piece in ["<", name, " xmlns=\"", namespace, "\">"] {
            self.out.push_str(piece);
        }
    }

    /// `<name>`.
    pub(crate) fn open(&mut self, name: &str) {
        for piece in ["<", name, ">"] {
            self.out.push_str(piece);
        }
    }

    /// `</name>`.
    pub(crate) fn close(&mut self, name: &str) {
        for piece in ["</", name, ">"] {
            self.out.push_str(piece);
        }
    }

    /// `<name>text</name>`.
    pub(crate) fn text(&mut self, name: &str, text: &str) {
        self.open(name);
        self.escaped(text);
        self.close(name);
    }

    /// Writes `<name>text</name>` for text that only repeats what the client sent, such as the key
    /// in an error. Characters that XML does not allow are replaced, because a strict parser would
    /// reject the whole response for a reference to one. Listings do not use this: there a wrong
    /// name is worse than an unreadable page.
    pub(crate) fn echo(&mut self, name: &str, text: &str) {
        if text.contains(|character| escape(character) == Some("") && character != '\r') {
            let shown: String = text
                .chars()
                .map(|character| match escape(character) {
                    Some("") if character != '\r' => char::REPLACEMENT_CHARACTER,
                    _ => character,
                })
                .collect();
            return self.text(name, &shown);
        }
        self.text(name, text);
    }

    /// `<name><ID/><DisplayName/></name>`.
    pub(crate) fn owner(&mut self, name: &str, owner: &UserInfo) {
        self.open(name);
        self.text("ID", &owner.id.0);
        self.text("DisplayName", &owner.display_name);
        self.close(name);
    }

    /// `<name>number</name>`.
    pub(crate) fn number(&mut self, name: &str, number: u64) {
        self.text(name, &number.to_string());
    }

    /// `<name>true</name>` or `false`.
    pub(crate) fn boolean(&mut self, name: &str, value: bool) {
        self.text(name, if value { "true" } else { "false" });
    }

    /// Writes text that is already XML.
    pub(crate) fn raw(&mut self, xml: &str) {
        self.out.push_str(xml);
    }

    pub(crate) fn finish(self) -> Bytes {
        Bytes::from(self.out)
    }

    /// Writes text with its special characters escaped.
    pub(crate) fn escaped(&mut self, text: &str) {
        let mut rest = text;
        while let Some(at) = rest.find(|character| escape(character).is_some()) {
            self.out.push_str(&rest[..at]);
            let character =
                rest[at..].chars().next().expect("find answers the start of a character");
            match escape(character) {
                Some("") | None => self.out.push_str(&format!("&#x{:x};", u32::from(character))),
                Some(entity) => self.out.push_str(entity),
            }
            rest = &rest[at + character.len_utf8()..];
        }
        self.out.push_str(rest);
    }
}

/// Returns the entity for a character, None if it needs none, or an empty string if it needs a
/// character reference.
fn escape(character: char) -> Option<&'static str> {
    match character {
        '<' => Some("&lt;"),
        '>' => Some("&gt;"),
        '&' => Some("&amp;"),
        '"' => Some("&quot;"),
        // Parsers turn a bare carriage return into a newline, so it is escaped. Tabs and newlines
        // in text are preserved.
        '\t' | '\n' => None,
        '\0'..='\u{1f}' | '\u{fffe}' | '\u{ffff}' => Some(""),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(body: &str) -> Option<String> {
        read(body.as_bytes(), "a", ELEMENTS_MAX).ok().map(|element| element.text)
    }

    #[test]
    fn reads_elements_text_and_references() {
        let body = "<?xml version=\"1.0\"?>\n<!-- c --><s:Delete xmlns:s=\"x\"><Quiet/><Object>\
                    <Key>a&amp;b&#x41;<![CDATA[<c>]]></Key></Object></s:Delete>\n";
        let root = read(body.as_bytes(), "Delete", ELEMENTS_MAX).unwrap();
        assert_eq!(root.child_text("Quiet"), Some(""));
        let object = root.children_named("Object").next().unwrap();
        assert_eq!(object.child_text("Key"), Some("a&bA<c>"));
        assert_eq!(text_of("<a> x </a>").as_deref(), Some(" x "));
    }

    #[test]
    fn refuses_what_s3_does_not_need() {
        let deep = "<a>".repeat(DEPTH_MAX + 1) + &"</a>".repeat(DEPTH_MAX + 1);
        for body in [
            "",
            "text",
            "<a>",
            "<a></b>",
            "</a>",
            "<a/><a/>",
            "<a/>x",
            "<b/>",
            "<!DOCTYPE a><a/>",
            "<!DOCTYPE a [<!ENTITY x \"y\">]><a>&x;</a>",
            "<a>&x;</a>",
            "<a>&#xffffffff;</a>",
            "<a><?php ?></a>",
            "<a",
            "<a b=></a",
            deep.as_str(),
        ] {
            assert_eq!(
                read(body.as_bytes(), "a", ELEMENTS_MAX).unwrap_err().code,
                "MalformedXML",
                "{body}"
            );
        }

        assert!(read(b"<a>\xff</a>", "a", ELEMENTS_MAX).is_err());
    }

    #[test]
    fn elements_are_counted() {
        let body = |children: usize| format!("<a>{}</a>", "<b/>".repeat(children));
        assert!(read(body(9).as_bytes(), "a", 10).is_ok());
        assert_eq!(read(body(10).as_bytes(), "a", 10).unwrap_err().code, "MalformedXML");
        // Parsing stops there and does not look at the rest.
        assert!(read(format!("<a><b/>{}", "<".repeat(1 << 20)).as_bytes(), "a", 1).is_err());
    }

    #[test]
    fn control_characters_become_references() {
        let mut writer = XmlWriter::new();
        writer.text("a", "<&>\"\0\u{1}\r\n\t\u{fffe}");
        writer.echo("b", "\u{1}\r<");
        let body = writer.finish();
        let text = std::str::from_utf8(&body).unwrap();
        assert!(text.ends_with("<b>\u{fffd}&#xd;&lt;</b>"), "{text}");
        assert!(text.contains("<a>&lt;&amp;&gt;&quot;&#x0;&#x1;&#xd;\n\t&#xfffe;</a>"), "{text}");
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_written_and_read_back(text in "(?s).{0,200}") {
            // NUL is not allowed even as a character reference.
            let text = text.replace('\0', "");
            let mut writer = XmlWriter::new();
            writer.text("a", &text);
            let body = writer.finish();
            proptest::prop_assert_eq!(
                read(&body, "a", ELEMENTS_MAX).map(|element| element.text),
                Ok(text)
            );
        }

        #[test]
        fn any_bytes_are_read_without_panic(
            body in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..400)
        ) {
            drop(read(&body, "a", ELEMENTS_MAX));
        }

        #[test]
        fn anything_like_xml_is_read_without_panic(
            pieces in proptest::collection::vec(
                proptest::sample::select(vec![
                    "<a>", "</a>", "<a/>", "<b x='y'>", "</b>", "&lt;", "&#x41;", "&x;",
                    "<![CDATA[", "]]>", "<!--", "-->", "<?xml version='1.0'?>", "<!DOCTYPE a>",
                    "text", "<", ">", "&", "\u{feff}", "xmlns:s='u'", "<s:a>", "</s:a>",
                ]),
                0..40,
            )
        ) {
            let body = pieces.concat();
            if let Ok(element) = read(body.as_bytes(), "a", ELEMENTS_MAX) {
                proptest::prop_assert_eq!(element.name, "a");
            }
        }
    }
}
