//! The spellings of lifecycle rules that only MinIO accepts, and the import of its rules.
//!
//! Invariant: a respelled rule selects no more objects than it does on MinIO. What is ambiguous is
//! left as it is, and the parser then rejects it.

use std::cell::Cell;

use super::lifecycle::{self, ELEMENTS_MAX, RuleSyntax};
use crate::protocol::error::S3Error;
use crate::protocol::xml::{self, XmlElement, XmlWriter};

/// The last is from the fork Silo, which has retired it.
const TRANSITIONS: [&str; 3] = ["Transition", "NoncurrentVersionTransition", "AccessTransition"];

/// MinIO's rules, as far as they can apply here.
pub struct ImportedLifecycle {
    /// `None` if no rule is left.
    pub document: Option<String>,
    /// Whether rules moved objects to a remote tier.
    pub had_transitions: bool,
}

/// Rewrites a `LifecycleConfiguration` with AWS's spelling of the same rules.
pub(super) fn respell(root: &mut XmlElement) {
    root.children
        .retain(|child| !["ExpiryUpdatedAt", "AccessTierQuota"].contains(&child.name.as_str()));
    for rule in &mut root.children {
        for action in &mut rule.children {
            match action.name.as_str() {
                "Expiration" => {
                    action.children.retain(|it| !is(it, "ExpiredObjectAllVersions", "false"))
                }
                "NoncurrentVersionExpiration" => respell_noncurrent(action),
                _ => {}
            }
        }
        respell_filter(rule);
    }
}

fn is(element: &XmlElement, name: &str, text: &str) -> bool {
    element.name == name && element.children.is_empty() && element.text.trim() == text
}

fn parent(name: &str, children: Vec<XmlElement>) -> XmlElement {
    XmlElement { name: name.to_owned(), text: String::new(), children, kind: None }
}

fn respell_noncurrent(action: &mut XmlElement) {
    for count in action.children.iter_mut().filter(|it| it.name == "MaxNoncurrentVersions") {
        count.name = "NewerNoncurrentVersions".to_owned();
    }
    action.children.retain(|it| !is(it, "NewerNoncurrentVersions", "0"));
}

/// MinIO needs neither `Filter` nor `Prefix`, allows both, and ignores empty conditions.
fn respell_filter(rule: &mut XmlElement) {
    let Some(at) = rule.children.iter().position(|it| it.name == "Filter") else {
        if rule.child("Prefix").is_none() {
            rule.children.push(parent("Filter", Vec::new()));
        }
        return;
    };
    let mut filter = rule.children.remove(at);
    filter.children.retain(|it| !is(it, "And", "") && !is(it, "Tag", ""));
    filter.children.extend(rule.children.extract_if(.., |it| it.name == "Prefix"));

    if filter.children.len() > 1 {
        let mut conditions = Vec::new();
        for child in std::mem::take(&mut filter.children) {
            match child.name == "And" && child.text.trim().is_empty() {
                true => conditions.extend(child.children),
                false => conditions.push(child),
            }
        }
        conditions
            .retain(|it| it.name != "Prefix" || !it.text.is_empty() || !it.children.is_empty());
        filter.children =
            if conditions.len() > 1 { vec![parent("And", conditions)] } else { conditions };
    }
    add_empty_values(&mut filter);
    rule.children.push(filter);
}

/// MinIO omits the value of a tag if that is empty.
fn add_empty_values(element: &mut XmlElement) {
    if element.name == "Tag" && element.child("Value").is_none() {
        element.children.push(parent("Value", Vec::new()));
    }
    element.children.iter_mut().for_each(add_empty_values);
}

/// Reads the rules of a bucket of MinIO without its transitions, which name tiers that are not here.
///
/// # Errors
/// The message that the drop-in mode would return for the remaining rules.
pub fn import_minio_lifecycle(text: &str) -> Result<ImportedLifecycle, String> {
    import(text).map_err(|error| format!("{}: {}", error.code, error.message))
}

fn import(text: &str) -> Result<ImportedLifecycle, S3Error> {
    let mut root = xml::read(text.as_bytes(), "LifecycleConfiguration", ELEMENTS_MAX)?;
    let mut had_transitions = false;
    root.children.retain_mut(|rule| {
        let moves =
            rule.children.extract_if(.., |it| TRANSITIONS.contains(&it.name.as_str())).count();
        had_transitions |= moves > 0;
        let is_action =
            |it: &XmlElement| !["ID", "Status", "Filter", "Prefix"].contains(&it.name.as_str());
        moves == 0 || rule.children.iter().any(is_action)
    });
    if root.child("Rule").is_none() {
        return Ok(ImportedLifecycle { document: None, had_transitions });
    }

    let count = Cell::new(0);
    let new_id = || format!("rule-{}", count.replace(count.get() + 1) + 1);
    let mut writer = XmlWriter::new();
    lifecycle::write(&lifecycle::read(root, RuleSyntax::Minio, new_id)?, &mut writer);
    let document = Some(String::from_utf8_lossy(&writer.finish()).into_owned());
    Ok(ImportedLifecycle { document, had_transitions })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the filter and the actions of a rule after the import.
    fn imported(rule: &str) -> Result<String, String> {
        let rule = format!("<Rule><ID>a</ID><Status>Enabled</Status>{rule}</Rule>");
        let text = format!("<LifecycleConfiguration>{rule}</LifecycleConfiguration>");
        let document = import_minio_lifecycle(&text)?.document.unwrap_or_default();
        let inner = document.split_once("</ID>").and_then(|it| it.1.split_once("</Rule>"));
        Ok(inner.map_or("", |it| it.0).replace("<Status>Enabled</Status>", ""))
    }

    const DAY: &str = "<Expiration><Days>1</Days></Expiration>";
    const TAG: &str = "<Tag><Key>k</Key><Value>v</Value></Tag>";

    #[test]
    fn no_condition_of_a_filter_is_lost() {
        for (given, conditions) in [
            (String::new(), String::new()),
            ("<Prefix>a/</Prefix><Filter/>".into(), "<Prefix>a/</Prefix>".into()),
            ("<Filter><And/><Prefix> </Prefix><Tag/></Filter>".into(), "<Prefix> </Prefix>".into()),
            (format!("<Prefix/><Filter>{TAG}</Filter>"), TAG.into()),
            (
                format!("<Prefix>a/</Prefix><Filter>{TAG}</Filter>"),
                format!("<And><Prefix>a/</Prefix>{TAG}</And>"),
            ),
        ] {
            let expected = format!("<Filter>{conditions}</Filter>{DAY}");
            assert_eq!(imported(&format!("{given}{DAY}")), Ok(expected), "{given}");
        }
        for ambiguous in [
            "<Prefix>a/</Prefix><Filter><Prefix>b/</Prefix></Filter>",
            "<Filter>a/</Filter>",
            "<Filter><And>a/</And><Prefix/></Filter>",
            "<Filter><Prefx/></Filter>",
        ] {
            assert!(imported(&format!("{ambiguous}{DAY}")).is_err(), "{ambiguous}");
        }
    }

    #[test]
    fn only_transitions_are_left_out() {
        let tier = "<Transition><Days>9</Days><StorageClass>COLD</StorageClass></Transition>";
        assert_eq!(imported(tier), Ok(String::new()));
        assert_eq!(imported(&format!("{tier}{DAY}")), Ok(format!("<Filter></Filter>{DAY}")));
    }
}
