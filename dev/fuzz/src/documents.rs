//! The gateway's parsers of XML and forms, called directly. The targets `xml` and `form` reach more
//! code, but try only a few inputs per second.
//!
//! An input is one byte that selects the kind of document, and the document.

use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};

use crate::{form, xml};

/// The target `xml` lacks these rules, because its server has no targets for events.
const NOTIFICATION: &str = include_str!("../seeds/notification.xml");

/// Kinds of documents, each with a valid one.
static DOCUMENTS: LazyLock<Vec<(&str, &str)>> = LazyLock::new(|| {
    let part = r#"Content-Disposition: form-data; name="a\"b"; filename*=utf-8''%62.txt"#;
    let xml = xml::REQUESTS.iter().map(|(_, body)| (root_name(body), *body));
    let rules = (root_name(NOTIFICATION), NOTIFICATION);
    xml.chain([("form part", part), ("form policy", form::POLICY), rules]).collect()
});

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    DOCUMENTS.iter().zip(0..).map(|((_, text), n)| [&[n], text.as_bytes()].concat()).collect()
}

pub(crate) fn run(input: &[u8]) -> Result<()> {
    let (&number, document) = input.split_first().context("the input is empty")?;
    let (kind, _) = DOCUMENTS[usize::from(number) % DOCUMENTS.len()];
    ensure!(gateway::is_valid_document(kind, document), "not a valid {kind}");
    Ok(())
}

fn root_name(document: &str) -> &str {
    let tag = document.split('<').find(|tag| tag.starts_with(char::is_alphabetic));
    tag.and_then(|tag| tag.split([' ', '\n', '/', '>']).next()).expect("a seed has a root")
}
