//! A bucket's notification rules as XML.
//!
//! Queues, topics and functions are all targets of the operator here. An ARN names one by its last
//! field, or by the one before it if it is MinIO's, as in `arn:minio:sqs::NAME:webhook`.
//!
//! Invariant: a rule that asks for an event that is never sent is refused.

use std::collections::BTreeMap;

use bytes::Bytes;
use wire::om::{EventType, NotificationRule};

use crate::protocol::error::S3Error;
use crate::protocol::xml::{self, XmlElement, XmlWriter};

/// The root element.
pub(crate) const ROOT: &str = "NotificationConfiguration";
/// Maximum number of rules, as on AWS.
const RULES_MAX: usize = 100;
/// Maximum number of elements of a document.
pub(crate) const ELEMENTS_MAX: usize = 32 * RULES_MAX;
/// The element of each kind of rule, and that of its ARN.
const KINDS: [(&str, &str); 3] = [
    ("TopicConfiguration", "Topic"),
    ("QueueConfiguration", "Queue"),
    ("CloudFunctionConfiguration", "CloudFunction"),
];
/// The beginnings of events that AWS or MinIO send, and this server does not.
const OTHER_EVENTS: [&str; 6] = [
    "s3:ObjectAccessed:",
    "s3:ObjectRestore:",
    "s3:ObjectTransition:",
    "s3:Replication:",
    "s3:IntelligentTiering",
    "s3:ReducedRedundancyLostObject",
];

/// A checked document.
pub(crate) struct NotificationConfig {
    /// The form that is stored and later returned.
    pub(crate) document: Bytes,
    /// The rules by the names of their targets, each with an ARN of the target.
    pub(crate) targets: BTreeMap<String, (String, Vec<NotificationRule>)>,
}

/// Checks a document from a client.
pub(crate) fn read(root: &XmlElement) -> Result<NotificationConfig, S3Error> {
    if root.children.len() > RULES_MAX {
        return Err(root.needs(&format!("at most {RULES_MAX} rules")));
    }
    let mut ids = given_ids(root.children.iter().map(|rule| rule.child_text("Id")))?;

    let mut out = XmlWriter::of(ROOT);
    let mut targets = BTreeMap::<_, (String, Vec<_>)>::new();
    for element in &root.children {
        let Some((name, arn_name)) = KINDS.into_iter().find(|(name, _)| *name == element.name)
        else {
            return Err(match element.name.as_str() {
                "EventBridgeConfiguration" => S3Error::not_implemented("EventBridge"),
                _ => element.unexpected(),
            });
        };

        let (events, others) = element.children.iter().cloned().partition(|it| it.name == "Event");
        let others =
            XmlElement { name: name.to_owned(), children: others, ..XmlElement::default() };
        let [id, arn, filter] = xml::children(&others, ["Id", arn_name, "Filter"])?;
        let arn = &arn.ok_or_else(|| element.needs(arn_name))?.text;
        let target = target_of(arn).ok_or_else(|| {
            S3Error::invalid_argument("The ARN could not be parsed", arn_name, arn)
        })?;
        let id = id_or_new(id.map(|id| id.text.as_str()), &mut ids);

        out.open(name);
        out.text("Id", &id);
        out.text(arn_name, arn);
        let events: Vec<XmlElement> = events;
        let events = read_events(element, &events, &mut out)?;
        let [prefix, suffix] = read_filter(filter, arn, &mut out)?;
        out.close(name);

        let rule = NotificationRule { id, events, prefix, suffix, author: None };
        let (_, rules) =
            targets.entry(target.to_owned()).or_insert_with(|| (arn.clone(), Vec::new()));
        if rules.iter().any(|other| overlap(other, &rule)) {
            let message = "Configuration is ambiguously defined. Cannot have overlapping suffixes \
                           in two rules if the prefixes are overlapping for the same event type.";
            return Err(S3Error::bad_request("InvalidArgument", message));
        }
        rules.push(rule);
    }
    out.close(ROOT);
    Ok(NotificationConfig { document: out.finish(), targets })
}

/// Returns the ids that rules have. Fails if one is too long or not unique.
pub(super) fn given_ids<'a>(
    ids: impl Iterator<Item = Option<&'a str>>,
) -> Result<Vec<String>, S3Error> {
    let mut all: Vec<String> = Vec::new();
    for id in ids.flatten().filter(|id| !id.is_empty()) {
        if id.len() > 255 || all.iter().any(|other| other == id) {
            let message = "The id of a rule must be unique, and have at most 255 bytes.";
            return Err(S3Error::invalid_argument(message, "Id", id));
        }
        all.push(id.to_owned());
    }
    Ok(all)
}

/// Returns the id of a rule. One without gets `rule-N`, so that a document always gives the same.
pub(super) fn id_or_new(given: Option<&str>, taken: &mut Vec<String>) -> String {
    given.filter(|id| !id.is_empty()).map(str::to_owned).unwrap_or_else(|| {
        let mut ids = (taken.len() + 1..).map(|number| format!("rule-{number}"));
        let id = ids.find(|id| !taken.contains(id)).expect("the numbers do not end");
        taken.push(id.clone());
        id
    })
}

/// Returns the name of the target in an ARN.
fn target_of(arn: &str) -> Option<&str> {
    match arn.split(':').collect::<Vec<_>>()[..] {
        ["arn", "minio", "sqs", _, name, _]
        | ["arn", _, "sqs" | "sns" | "lambda", _, _, name]
        | ["arn", _, "lambda", _, _, "function", name] => {
            Some(name).filter(|name| !name.is_empty())
        }
        _ => None,
    }
}

fn read_events(
    rule: &XmlElement,
    elements: &[XmlElement],
    out: &mut XmlWriter,
) -> Result<Vec<EventType>, S3Error> {
    for XmlElement { text: name, .. } in elements {
        if OTHER_EVENTS.iter().any(|other| name.starts_with(other)) {
            let advice = if name.starts_with(OTHER_EVENTS[0]) {
                " (give mc --event put,delete)"
            } else {
                ""
            };
            return Err(S3Error::not_implemented(&format!("the event {name:.80}{advice}")));
        }
        if !EventType::ALL.iter().any(|event| event.is_named_by(name)) {
            let message = "The event is not supported for notifications";
            return Err(S3Error::invalid_argument(message, "Event", name));
        }
        out.text("Event", name);
    }
    if elements.is_empty() {
        return Err(rule.needs("an Event"));
    }
    let is_named = |event: &EventType| elements.iter().any(|it| event.is_named_by(&it.text));
    Ok(EventType::ALL.iter().copied().filter(is_named).collect())
}

/// Returns the prefix and the suffix.
fn read_filter(
    filter: Option<&XmlElement>,
    arn: &str,
    out: &mut XmlWriter,
) -> Result<[String; 2], S3Error> {
    // AWS returns the names with a capital, but `mc` would not find its rule then.
    let names =
        if arn.starts_with("arn:minio:") { ["prefix", "suffix"] } else { ["Prefix", "Suffix"] };
    let [keys] = filter.map_or(Ok([None]), |filter| xml::children(filter, ["S3Key"]))?;
    let Some(keys) = keys.filter(|keys| !keys.children.is_empty()) else {
        return Ok(Default::default());
    };

    let mut values = [None, None];
    out.raw("<Filter><S3Key>");
    for rule in &keys.children {
        let ("FilterRule", [Some(name), Some(value)]) =
            (&*rule.name, xml::children(rule, ["Name", "Value"])?)
        else {
            return Err(keys.needs("only FilterRule, each with Name and Value"));
        };
        let refuse = |message| S3Error::invalid_argument(message, "FilterRule.Name", &name.text);
        let at = names.iter().position(|known| known.eq_ignore_ascii_case(&name.text));
        let at = at.ok_or_else(|| refuse("filter rule name must be either prefix or suffix"))?;
        if values[at].replace(value.text.clone()).is_some() {
            return Err(refuse("Cannot specify more than one prefix or suffix rule in a filter."));
        }
        out.open("FilterRule");
        out.text("Name", names[at]);
        out.text("Value", &value.text);
        out.close("FilterRule");
    }
    out.raw("</S3Key></Filter>");
    Ok(values.map(Option::unwrap_or_default))
}

/// Returns whether two rules could both ask for one change.
fn overlap(a: &NotificationRule, b: &NotificationRule) -> bool {
    a.events.iter().any(|event| b.events.contains(event))
        && (a.prefix.starts_with(&b.prefix) || b.prefix.starts_with(&a.prefix))
        && (a.suffix.ends_with(&b.suffix) || b.suffix.ends_with(&a.suffix))
}
