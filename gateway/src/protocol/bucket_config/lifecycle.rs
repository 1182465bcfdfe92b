//! Lifecycle rules as XML, and `x-amz-expiration`.
//!
//! Rules delete data, so a document is rejected as a whole if any part of it is not understood or
//! not implemented. Codes and messages are those of AWS. Its documentation demands 30 days before a
//! transition to `STANDARD_IA` or `ONEZONE_IA`, but in 2026 it accepted fewer, and so do we.

use std::collections::BTreeSet;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use wire::clock::UnixMs;
use wire::object::lifecycle::{
    Day, Expiration, Filter, FilterForm, Lifecycle, NoncurrentExpiration, Rule, RuleDue,
    Transition, TransitionTime,
};
use wire::om::StorageClass;

use super::minio_lifecycle;
use crate::protocol::error::{S3Error, clip};
use crate::protocol::object::tags;
use crate::protocol::response::{http_date, iso_date};
use crate::protocol::xml::{self, ELEMENTS_PER_ENTRY_MAX, XmlElement, XmlWriter};

/// Maximum number of rules of a bucket, as on AWS.
const RULES_MAX: usize = 1000;
/// Maximum number of elements in a document with so many rules.
pub(crate) const ELEMENTS_MAX: usize = 2 * RULES_MAX * ELEMENTS_PER_ENTRY_MAX;
/// Maximum number of characters of a rule's id, as on AWS.
const ID_MAX: usize = 255;
/// Maximum of `NewerNoncurrentVersions`, as on AWS.
const KEEP_MAX: u32 = 100;
/// The same for MinIO's syntax. It has no limit, but each deletion counts the newer versions.
const MINIO_KEEP_MAX: u32 = 1000;
/// The characters of an id that are encoded in `x-amz-expiration`.
const ENCODED_IN_ID: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Whose forms of rules a document may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RuleSyntax {
    Aws,
    /// Those of AWS, and MinIO's further ones.
    Minio,
}

/// Returns the only child with this name.
fn only<'a>(
    element: &'a XmlElement,
    name: &'static str,
) -> Result<Option<&'a XmlElement>, S3Error> {
    let mut found = element.children_named(name);
    match (found.next(), found.next()) {
        (found, None) => Ok(found),
        _ => Err(element.needs(&format!("at most one {name}"))),
    }
}

/// Rejects text where elements belong, and elements where text belongs. Without this, a filter that
/// is not understood would name the whole bucket.
fn check_shape(element: &XmlElement) -> Result<(), S3Error> {
    const PARENTS: [&str; 10] = [
        "Rule",
        "DelMarkerExpiration",
        "Filter",
        "And",
        "Tag",
        "Expiration",
        "NoncurrentVersionExpiration",
        "AbortIncompleteMultipartUpload",
        "Transition",
        "NoncurrentVersionTransition",
    ];

    match PARENTS.contains(&element.name.as_str()) {
        true if !element.text.trim().is_empty() => Err(element.needs("elements and no text")),
        true => element.children.iter().try_for_each(check_shape),
        false => check_children(element, &[]),
    }
}

/// Rejects an element with children that are not in this list.
fn check_children(element: &XmlElement, known: &[&str]) -> Result<(), S3Error> {
    match element.children.iter().find(|child| !known.contains(&child.name.as_str())) {
        Some(child) => {
            Err(S3Error::malformed_xml(format!("{} cannot contain {}", element.name, child.name)))
        }
        None => Ok(()),
    }
}

fn number<T: std::str::FromStr>(element: &XmlElement) -> Result<T, S3Error> {
    element.text.trim().parse().map_err(|_| element.needs("a whole number in its range"))
}

/// Reads a number of days. Only transitions may happen after 0 days.
fn days(element: &XmlElement, action: &str) -> Result<u32, S3Error> {
    let name = &element.name;
    let message = match number::<i32>(element)? {
        days @ 1.. => return Ok(days.unsigned_abs()),
        0 if action.ends_with("Transition") => return Ok(0),
        _ if action.ends_with("Transition") => {
            format!("'{name}' in {action} action must be nonnegative")
        }
        _ => format!("'{name}' for {action} action must be a positive integer"),
    };
    Err(S3Error::invalid_argument(message, name, &element.text))
}

/// Reads a date, which must be a midnight.
fn date(element: &XmlElement) -> Result<UnixMs, S3Error> {
    let text = element.text.trim();
    let ms =
        auth::parse_iso_time(text).or_else(|| auth::parse_iso_time(&format!("{text}T00:00:00Z")));
    let ms = ms.and_then(|ms| u64::try_from(ms).ok());
    match ms.ok_or_else(|| element.needs("a date like 2030-01-31T00:00:00Z"))? {
        ms if ms % Day::REAL.ms() == 0 => Ok(ms),
        _ => Err(S3Error::invalid_argument("'Date' must be at midnight GMT", "Date", text)),
    }
}

/// Reads a `LifecycleConfiguration` element. Rules without an id get one from `new_id`.
pub(crate) fn read(
    mut root: XmlElement,
    syntax: RuleSyntax,
    new_id: impl Fn() -> String,
) -> Result<Lifecycle, S3Error> {
    if syntax == RuleSyntax::Minio {
        minio_lifecycle::respell(&mut root);
    }
    check_children(&root, &["Rule"])?;
    if !(1..=RULES_MAX).contains(&root.children.len()) || !root.text.trim().is_empty() {
        return Err(root.needs(&format!("1 to {RULES_MAX} Rule elements")));
    }

    let read = |(rule, number)| {
        read_rule(rule, syntax, &new_id).map_err(|refusal| naming_rule(refusal, rule, number))
    };
    let rules: Vec<Rule> = root.children.iter().zip(1..).map(read).collect::<Result<_, _>>()?;

    let mut seen = BTreeSet::new();
    if let Some(twice) = rules.iter().find(|rule| !seen.insert(rule.id.as_str())) {
        let message = "Rule ID must be unique. Found same ID for more than one rule";
        return Err(S3Error::invalid_argument(message, "ID", &twice.id));
    }
    Ok(Lifecycle { rules, minimum_size_varies: false })
}

/// Adds the number and the id of a rule to a MalformedXML error. Other errors keep the exact words
/// of AWS.
fn naming_rule(mut refusal: S3Error, rule: &XmlElement, number: usize) -> S3Error {
    if refusal.code == "MalformedXML" {
        refusal.message += &match rule.child_text("ID").filter(|id| !id.is_empty()) {
            Some(id) => format!(" (rule {number}, ID '{}')", clip(id)),
            None => format!(" (rule {number})"),
        };
    }
    refusal
}

fn read_rule(
    rule: &XmlElement,
    syntax: RuleSyntax,
    new_id: &impl Fn() -> String,
) -> Result<Rule, S3Error> {
    const KNOWN: [&str; 10] = [
        "DelMarkerExpiration",
        "ID",
        "Status",
        "Prefix",
        "Filter",
        "Expiration",
        "NoncurrentVersionExpiration",
        "AbortIncompleteMultipartUpload",
        "Transition",
        "NoncurrentVersionTransition",
    ];

    let is_minio = syntax == RuleSyntax::Minio;
    check_children(rule, if is_minio { &KNOWN } else { &KNOWN[1..] })?;
    check_shape(rule)?;

    let id = match only(rule, "ID")? {
        Some(id) if id.text.chars().count() > ID_MAX => {
            let message = format!("ID length should not exceed allowed limit of {ID_MAX}");
            return Err(S3Error::invalid_argument(message, "ID", &id.text));
        }
        Some(id) if !id.text.is_empty() => id.text.clone(),
        _ => new_id(),
    };
    let is_enabled = match only(rule, "Status")?.map(|status| status.text.as_str()) {
        Some("Enabled") => true,
        Some("Disabled") => false,
        _ => return Err(rule.needs("the Status Enabled or Disabled")),
    };
    let filter = match (only(rule, "Prefix")?, only(rule, "Filter")?) {
        (Some(prefix), None) => {
            Filter { form: FilterForm::Old, prefix: Some(prefix.text.clone()), ..Filter::default() }
        }
        (None, Some(filter)) => read_filter(filter)?,
        _ => return Err(rule.needs("either Filter or Prefix; an empty Filter means all objects")),
    };

    let expiration = only(rule, "Expiration")?.map(|it| read_expiration(it, syntax)).transpose()?;
    let noncurrent = only(rule, "NoncurrentVersionExpiration")?
        .map(|it| read_noncurrent(it, syntax))
        .transpose()?;
    let deleted_key_days =
        only(rule, "DelMarkerExpiration")?.map(|it| only_days(it, "Days")).transpose()?;
    let abort_upload_days = only(rule, "AbortIncompleteMultipartUpload")?
        .map(|it| only_days(it, "DaysAfterInitiation"))
        .transpose()?;
    let (current, older) =
        (read_steps(rule, "Transition")?, read_steps(rule, "NoncurrentVersionTransition")?);
    check_steps("Transition", &current, expiration.and_then(when_expired))?;
    check_steps("NoncurrentVersionTransition", &older, noncurrent.map(TransitionTime::Noncurrent))?;
    let steps = [current, older].concat();
    if expiration.is_none()
        && noncurrent.is_none()
        && abort_upload_days.is_none()
        && deleted_key_days.is_none()
        && steps.is_empty()
    {
        return Err(S3Error::invalid_request(
            "At least one action needs to be specified in a rule",
        ));
    }

    let is_about_data =
        !filter.tags.is_empty() || filter.size_above.is_some() || filter.size_below.is_some();
    let needs_no_data = [
        ("AbortIncompleteMultipartUpload", abort_upload_days.is_some()),
        (
            "ExpiredObjectDeleteMarker",
            !is_minio && matches!(expiration, Some(Expiration::LoneMarkers(_))),
        ),
    ];
    if let Some((action, _)) = needs_no_data.iter().find(|(_, is_set)| *is_set && is_about_data) {
        let what = if filter.tags.is_empty() { "Object Size" } else { "Tags" };
        return Err(S3Error::invalid_request(format!("{action} cannot be specified with {what}.")));
    }

    let transitions = steps.into_iter().map(ParsedTransition::known).collect::<Result<_, _>>()?;
    Ok(Rule {
        id,
        is_enabled,
        filter,
        expiration,
        noncurrent,
        abort_upload_days,
        transitions,
        deleted_key_days,
    })
}

fn read_filter(filter: &XmlElement) -> Result<Filter, S3Error> {
    let (form, conditions) = match filter.children.as_slice() {
        [and] if and.name == "And" && !and.children.is_empty() => (FilterForm::And, and),
        [] | [_] => (FilterForm::One, filter),
        _ => return Err(filter.needs("at most one condition; put several into And")),
    };
    check_children(conditions, &["Prefix", "Tag", "ObjectSizeGreaterThan", "ObjectSizeLessThan"])?;

    let mut read = Vec::new();
    for tag in conditions.children_named("Tag") {
        read.push(tags::read_one(tag)?);
    }
    let keys: BTreeSet<&str> = read.iter().map(|(key, _)| key.as_str()).collect();
    if keys.len() < read.len() {
        return Err(S3Error::invalid_request("Duplicate Tag Keys are not allowed."));
    }

    Ok(Filter {
        form,
        prefix: only(conditions, "Prefix")?.map(|prefix| prefix.text.clone()),
        tags: read,
        size_above: only(conditions, "ObjectSizeGreaterThan")?.map(number).transpose()?,
        size_below: only(conditions, "ObjectSizeLessThan")?.map(number).transpose()?,
    })
}

fn read_expiration(expiration: &XmlElement, syntax: RuleSyntax) -> Result<Expiration, S3Error> {
    let malformed =
        || expiration.needs("one of Days, Date and ExpiredObjectDeleteMarker (true or false)");
    if syntax == RuleSyntax::Minio
        && expiration.children.len() == 2
        && expiration.child_text("ExpiredObjectAllVersions").is_some_and(|it| it.trim() == "true")
        && let Some(after) = expiration.child("Days")
    {
        return days(after, "Expiration").map(Expiration::AllVersions);
    }
    let [only] = expiration.children.as_slice() else { return Err(malformed()) };
    match (only.name.as_str(), only.text.trim()) {
        ("Days", _) => days(only, "Expiration").map(Expiration::Days),
        ("Date", _) => date(only).map(Expiration::Date),
        ("ExpiredObjectDeleteMarker", "true") => Ok(Expiration::LoneMarkers(true)),
        ("ExpiredObjectDeleteMarker", "false") => Ok(Expiration::LoneMarkers(false)),
        _ => Err(malformed()),
    }
}

/// Reads when an action on versions that are not current happens.
fn read_noncurrent(
    action: &XmlElement,
    syntax: RuleSyntax,
) -> Result<NoncurrentExpiration, S3Error> {
    let known = ["NoncurrentDays", "NewerNoncurrentVersions", "StorageClass"];
    let is_transition = action.name.ends_with("Transition");
    check_children(action, if is_transition { &known } else { &known[..2] })?;
    let is_minio = syntax == RuleSyntax::Minio;
    let keep = only(action, "NewerNoncurrentVersions")?;
    let days = match only(action, "NoncurrentDays")? {
        Some(after) => days(after, &action.name)?,
        None if is_minio && keep.is_some() => 0,
        None => return Err(action.needs("NoncurrentDays")),
    };

    let Some(keep) = keep else { return Ok(NoncurrentExpiration { days, keep: None }) };
    let (count, max) = (number::<u32>(keep)?, if is_minio { MINIO_KEEP_MAX } else { KEEP_MAX });
    if !(1..=max).contains(&count) {
        let message = format!("'NewerNoncurrentVersions' must be between 1 and {max}");
        return Err(S3Error::invalid_argument(message, &keep.name, &keep.text));
    }
    Ok(NoncurrentExpiration { days, keep: Some(count) })
}

/// Reads an action that has nothing but a number of days, in the element `name`.
fn only_days(action: &XmlElement, name: &str) -> Result<u32, S3Error> {
    match action.children.as_slice() {
        [after] if after.name == name => days(after, &action.name),
        _ => Err(action.needs(&format!("only {name}"))),
    }
}

/// The storage classes that a transition can name, from warm to cold, and how many days an object
/// must stay in each before the same rule moves it on.
const COLDER_CLASSES: [(&str, u64); 6] = [
    ("STANDARD_IA", 30),
    ("INTELLIGENT_TIERING", 0),
    ("ONEZONE_IA", 30),
    ("GLACIER_IR", 90),
    ("GLACIER", 90),
    ("DEEP_ARCHIVE", 0),
];

/// A transition as the owner wrote it.
#[derive(Clone, Copy)]
struct ParsedTransition {
    /// The place of its class in [`COLDER_CLASSES`].
    class: usize,
    when: TransitionTime,
}

impl ParsedTransition {
    fn read(transition: &XmlElement) -> Result<Self, S3Error> {
        let class = only(transition, "StorageClass")?.map(|class| class.text.trim());
        let class = COLDER_CLASSES.iter().position(|(name, _)| Some(*name) == class);
        let class = class.ok_or_else(|| {
            transition.needs("a StorageClass that objects can move to, such as STANDARD_IA")
        })?;
        if transition.name != "Transition" {
            return Ok(Self {
                class,
                when: TransitionTime::Noncurrent(read_noncurrent(transition, RuleSyntax::Aws)?),
            });
        }

        check_children(transition, &["Date", "Days", "StorageClass"])?;
        let when = match (only(transition, "Days")?, only(transition, "Date")?) {
            (Some(after), None) => TransitionTime::Days(days(after, &transition.name)?),
            (None, Some(at)) => TransitionTime::Date(date(at)?),
            _ => return Err(transition.needs("either Days or Date")),
        };
        Ok(Self { class, when })
    }

    /// Rejects the classes whose objects must be restored before they can be read.
    fn known(self) -> Result<Transition, S3Error> {
        let (name, _) = COLDER_CLASSES[self.class];
        let class = StorageClass::from_name(name).ok_or_else(|| {
            S3Error::not_implemented(&format!("a transition to the storage class {name}"))
        })?;
        Ok(Transition { class, when: self.when })
    }
}

fn read_steps(rule: &XmlElement, name: &'static str) -> Result<Vec<ParsedTransition>, S3Error> {
    rule.children_named(name).map(ParsedTransition::read).collect()
}

const fn when_expired(expiration: Expiration) -> Option<TransitionTime> {
    match expiration {
        Expiration::Days(days) | Expiration::AllVersions(days) => Some(TransitionTime::Days(days)),
        Expiration::Date(at_ms) => Some(TransitionTime::Date(at_ms)),
        Expiration::LoneMarkers(_) => None,
    }
}

/// Returns the name of the element with a time, and its value.
fn time_of(when: TransitionTime) -> (&'static str, u64) {
    match when {
        TransitionTime::Days(days) => ("Days", days.into()),
        TransitionTime::Date(at_ms) => ("Date", at_ms),
        TransitionTime::Noncurrent(NoncurrentExpiration { days, .. }) => {
            ("NoncurrentDays", days.into())
        }
    }
}

/// Checks that the transitions of a rule lead to colder and colder classes, and that versions
/// expire after them.
fn check_steps(
    action: &str,
    steps: &[ParsedTransition],
    expired: Option<TransitionTime>,
) -> Result<(), S3Error> {
    let mut steps = steps.to_vec();
    steps.sort_by_key(|step| step.class);
    if steps.windows(2).any(|pair| pair[0].class == pair[1].class) {
        let message =
            format!("'StorageClass' must be different for '{action}' actions in same 'Rule'");
        return Err(S3Error::invalid_request(message));
    }

    let Some(last) = steps.last() else { return Ok(()) };
    let (unit, last) = time_of(last.when);
    if steps.iter().map(|step| step.when).chain(expired).any(|when| time_of(when).0 != unit) {
        let message = "Found mixed 'Date' and 'Days' based Expiration and Transition actions in \
                       lifecycle rule";
        return Err(S3Error::invalid_request(message));
    }

    let refuse = |message: String, time: u64| {
        let shown = if unit == "Date" { iso_date(time) } else { time.to_string() };
        Err(S3Error::invalid_argument(message, unit, &shown))
    };
    for pair in steps.windows(2) {
        let ((_, before), (_, after)) = (time_of(pair[0].when), time_of(pair[1].when));
        let ((warmer, stay), (colder, _)) =
            (COLDER_CLASSES[pair[0].class], COLDER_CLASSES[pair[1].class]);
        let distance = match unit {
            _ if after <= before => "greater than".to_owned(),
            "Date" => continue,
            _ if after < before + stay => format!("{stay} days more than"),
            _ => continue,
        };
        let of = |class| format!("'{unit}' in the '{action}' action for StorageClass '{class}'");
        return refuse(format!("{} must be {distance} {}", of(colder), of(warmer)), after);
    }

    match expired.map(time_of) {
        Some((_, expired)) if expired <= last => {
            let expiration = action.replace("Transition", "Expiration");
            let message = format!(
                "'{unit}' in the {expiration} action must be greater than '{unit}' in the \
                 {action} action"
            );
            refuse(message, expired)
        }
        _ => Ok(()),
    }
}

/// Reads the XML of rules without a server, in any syntax that a server may accept.
///
/// # Errors
/// The message that the server would return for the same rules.
pub fn read_document(text: &str) -> Result<Lifecycle, String> {
    let root = xml::read(text.as_bytes(), "LifecycleConfiguration", ELEMENTS_MAX);
    let read = root.and_then(|root| read(root, RuleSyntax::Minio, || "rule without ID".to_owned()));
    read.map_err(|error| format!("{}: {}", error.code, error.message))
}

/// Writes a `LifecycleConfiguration` element in the form in which it came.
pub(crate) fn write(lifecycle: &Lifecycle, xml: &mut XmlWriter) {
    xml.root("LifecycleConfiguration");
    for rule in &lifecycle.rules {
        xml.open("Rule");
        xml.text("ID", &rule.id);
        write_filter(&rule.filter, xml);
        xml.text("Status", if rule.is_enabled { "Enabled" } else { "Disabled" });

        if let Some(expiration) = rule.expiration {
            xml.open("Expiration");
            match expiration {
                Expiration::Days(days) => xml.number("Days", days.into()),
                Expiration::AllVersions(days) => {
                    xml.number("Days", days.into());
                    xml.boolean("ExpiredObjectAllVersions", true);
                }
                Expiration::Date(at_ms) => xml.text("Date", &iso_date(at_ms)),
                Expiration::LoneMarkers(is_removed) => {
                    xml.boolean("ExpiredObjectDeleteMarker", is_removed)
                }
            }
            xml.close("Expiration");
        }

        if let Some(noncurrent) = rule.noncurrent {
            xml.open("NoncurrentVersionExpiration");
            match noncurrent {
                NoncurrentExpiration { days: 0, keep: Some(keep) } => {
                    xml.number("NewerNoncurrentVersions", keep.into())
                }
                _ => write_noncurrent(noncurrent, xml),
            }
            xml.close("NoncurrentVersionExpiration");
        }

        if let Some(days) = rule.deleted_key_days {
            xml.open("DelMarkerExpiration");
            xml.number("Days", days.into());
            xml.close("DelMarkerExpiration");
        }

        for Transition { class, when } in &rule.transitions {
            let name = match when {
                TransitionTime::Noncurrent(_) => "NoncurrentVersionTransition",
                TransitionTime::Days(_) | TransitionTime::Date(_) => "Transition",
            };
            xml.open(name);
            match *when {
                TransitionTime::Days(days) => xml.number("Days", days.into()),
                TransitionTime::Date(at_ms) => xml.text("Date", &iso_date(at_ms)),
                TransitionTime::Noncurrent(noncurrent) => write_noncurrent(noncurrent, xml),
            }
            xml.text("StorageClass", class.name());
            xml.close(name);
        }

        if let Some(days) = rule.abort_upload_days {
            xml.open("AbortIncompleteMultipartUpload");
            xml.number("DaysAfterInitiation", days.into());
            xml.close("AbortIncompleteMultipartUpload");
        }
        xml.close("Rule");
    }
    xml.close("LifecycleConfiguration");
}

fn write_noncurrent(
    NoncurrentExpiration { days, keep }: NoncurrentExpiration,
    xml: &mut XmlWriter,
) {
    xml.number("NoncurrentDays", days.into());
    if let Some(keep) = keep {
        xml.number("NewerNoncurrentVersions", keep.into());
    }
}

fn write_filter(filter: &Filter, xml: &mut XmlWriter) {
    let Filter { form, prefix, tags, size_above, size_below } = filter;
    let around: &[&str] = match form {
        FilterForm::Old => &[],
        FilterForm::One => &["Filter"],
        FilterForm::And => &["Filter", "And"],
    };

    around.iter().for_each(|name| xml.open(name));
    if let Some(prefix) = prefix {
        xml.text("Prefix", prefix);
    }
    tags.iter().for_each(|tag| tags::write_one(tag, xml));
    if let Some(bytes) = size_above {
        xml.number("ObjectSizeGreaterThan", *bytes);
    }
    if let Some(bytes) = size_below {
        xml.number("ObjectSizeLessThan", *bytes);
    }
    around.iter().rev().for_each(|name| xml.close(name));
}

/// Returns the value of `x-amz-expiration`.
pub(crate) fn expiration(lifecycle: &Lifecycle, due: RuleDue) -> String {
    let id = utf8_percent_encode(&lifecycle.rules[due.rule].id, ENCODED_IN_ID);
    format!("expiry-date=\"{}\", rule-id=\"{id}\"", http_date(due.at_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(rules: &str) -> Result<Lifecycle, S3Error> {
        let body = format!("<LifecycleConfiguration>{rules}</LifecycleConfiguration>");
        let root = xml::read(body.as_bytes(), "LifecycleConfiguration", 100_000).unwrap();
        read(root, RuleSyntax::Aws, || "new".to_owned())
    }

    const ENABLED: &str = "<Status>Enabled</Status>";
    const DAY: &str = "<Expiration><Days>1</Days></Expiration>";

    #[test]
    fn rules_come_back_as_they_were_written() {
        let rules = [
            "<ID>old</ID><Prefix>a&amp;b/</Prefix><Status>Disabled</Status><Expiration>\
             <Date>2023-01-01T00:00:00.000Z</Date></Expiration>",
            "<ID>all</ID><Filter></Filter><Status>Enabled</Status><Expiration>\
             <ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>\
             <NoncurrentVersionExpiration><NoncurrentDays>3</NoncurrentDays>\
             <NewerNoncurrentVersions>5</NewerNoncurrentVersions></NoncurrentVersionExpiration>\
             <AbortIncompleteMultipartUpload><DaysAfterInitiation>7</DaysAfterInitiation>\
             </AbortIncompleteMultipartUpload>",
            "<ID>one</ID><Filter><Tag><Key>k</Key><Value>v</Value></Tag></Filter>\
             <Status>Enabled</Status><Expiration><Days>31</Days></Expiration>",
            "<ID>and</ID><Filter><And><Prefix>p</Prefix><Tag><Key>k</Key><Value></Value></Tag>\
             <ObjectSizeGreaterThan>1</ObjectSizeGreaterThan>\
             <ObjectSizeLessThan>9</ObjectSizeLessThan></And></Filter><Status>Enabled</Status>\
             <Expiration><Days>1</Days></Expiration>",
            "<ID>moves</ID><Filter></Filter><Status>Enabled</Status><Expiration><Days>61</Days>\
             </Expiration><Transition><Days>30</Days><StorageClass>STANDARD_IA</StorageClass>\
             </Transition><Transition><Days>60</Days><StorageClass>GLACIER_IR</StorageClass>\
             </Transition><NoncurrentVersionTransition><NoncurrentDays>0</NoncurrentDays>\
             <NewerNoncurrentVersions>2</NewerNoncurrentVersions>\
             <StorageClass>ONEZONE_IA</StorageClass></NoncurrentVersionTransition>",
            "<ID>date</ID><Filter></Filter><Status>Enabled</Status><Transition>\
             <Date>2023-01-01T00:00:00.000Z</Date>\
             <StorageClass>INTELLIGENT_TIERING</StorageClass></Transition>",
        ];
        let rules: String = rules.iter().map(|rule| format!("<Rule>{rule}</Rule>")).collect();

        let lifecycle = parsed(&rules).unwrap();
        let mut writer = XmlWriter::new();
        write(&lifecycle, &mut writer);
        let body = writer.finish();
        assert!(std::str::from_utf8(&body).unwrap().contains(&rules), "{body:?}");
        assert_eq!(Lifecycle::decode(&lifecycle.encode()), Some(lifecycle));

        let unnamed = parsed(&format!("<Rule><ID/><Prefix/>{ENABLED}{DAY}</Rule>")).unwrap();
        assert_eq!(unnamed.rules[0].id, "new");
    }

    #[test]
    fn what_is_not_understood_is_refused() {
        let rule = |inner: &str| format!("<Rule><Filter/>{ENABLED}{inner}</Rule>");
        let filter = |inner: &str| format!("<Rule><Filter>{inner}</Filter>{ENABLED}{DAY}</Rule>");
        let tag = |key| format!("<Tag><Key>{key}</Key><Value>v</Value></Tag>");
        let named = |id: &str| format!("<Rule><ID>{id}</ID><Filter/>{ENABLED}{DAY}</Rule>");

        for (rules, code) in [
            (String::new(), "MalformedXML"),
            (named("").repeat(RULES_MAX + 1), "MalformedXML"),
            (format!("<Rule>{ENABLED}{DAY}</Rule>"), "MalformedXML"),
            (format!("<Rule><Filter/><Prefix/>{ENABLED}{DAY}</Rule>"), "MalformedXML"),
            (format!("<Rule><Filter/><Status>enabled</Status>{DAY}</Rule>"), "MalformedXML"),
            (named(&"i".repeat(256)), "InvalidArgument"),
            (named("a") + &named("a"), "InvalidArgument"),
            (rule(""), "InvalidRequest"),
            (rule("<Explosion/>"), "MalformedXML"),
            (rule(&format!("{DAY}{DAY}")), "MalformedXML"),
            (rule("<Expiration/>"), "MalformedXML"),
            (rule("<Expiration><Days>0</Days></Expiration>"), "InvalidArgument"),
            (rule("<Expiration><Days>-1</Days></Expiration>"), "InvalidArgument"),
            (rule("<Expiration><Days>99999999999</Days></Expiration>"), "MalformedXML"),
            (rule("<Expiration><Date>2023-01-01T02:02:00Z</Date></Expiration>"), "InvalidArgument"),
            (rule("<Expiration><Date>2023-13-01</Date></Expiration>"), "MalformedXML"),
            (
                rule(
                    "<Expiration><Days>1</Days>\
                     <ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>",
                ),
                "MalformedXML",
            ),
            (rule(&format!("{DAY}<NoncurrentVersionExpiration/>")), "MalformedXML"),
            (
                rule(
                    "<NoncurrentVersionExpiration>\
                     <NewerNoncurrentVersions>1</NewerNoncurrentVersions>\
                     </NoncurrentVersionExpiration>",
                ),
                "MalformedXML",
            ),
            (
                rule(
                    "<NoncurrentVersionExpiration><NoncurrentDays>1</NoncurrentDays>\
                     <NewerNoncurrentVersions>101</NewerNoncurrentVersions>\
                     </NoncurrentVersionExpiration>",
                ),
                "InvalidArgument",
            ),
            (rule("<AbortIncompleteMultipartUpload/>"), "MalformedXML"),
            (filter("<And><Prefix>test</Prefix></And><Prefix/>"), "MalformedXML"),
            (filter("<ObjectSizeGreaterThan>500</ObjectSizeGreaterThan><Prefix/>"), "MalformedXML"),
            (filter("<And/>"), "MalformedXML"),
            (filter("<Owner>me</Owner>"), "MalformedXML"),
            (filter(&format!("<And>{}{}</And>", tag("k"), tag("k"))), "InvalidRequest"),
            (
                format!(
                    "<Rule><Filter>{}</Filter>{ENABLED}<Expiration>\
                     <ExpiredObjectDeleteMarker>true</ExpiredObjectDeleteMarker></Expiration>\
                     </Rule>",
                    tag("k")
                ),
                "InvalidRequest",
            ),
            (format!("<Rule><Filter>logs/</Filter>{ENABLED}{DAY}</Rule>"), "MalformedXML"),
            (
                format!(
                    "<Rule><Filter><Prefix><Prefix>a</Prefix></Prefix>\
                     </Filter>{ENABLED}{DAY}</Rule>"
                ),
                "MalformedXML",
            ),
        ] {
            let shown: String = rules.chars().take(300).collect();
            assert_eq!(parsed(&rules).map_err(|error| error.code), Err(code), "{shown}");
        }
    }

    #[test]
    fn transitions_that_make_no_sense_are_refused() {
        let to = |class: &str, when: &str| {
            format!("<Transition>{when}<StorageClass>{class}</StorageClass></Transition>")
        };
        let days = |class, days: i32| to(class, &format!("<Days>{days}</Days>"));
        let older = |class, days: i32| {
            let transition = to(class, &format!("<NoncurrentDays>{days}</NoncurrentDays>"));
            transition.replace("Transition>", "NoncurrentVersionTransition>")
        };
        let date = "<Date>2023-01-01T00:00:00Z</Date>";
        let expire = |days: i32| format!("<Expiration><Days>{days}</Days></Expiration>");
        let expire_older = "<NoncurrentVersionExpiration><NoncurrentDays>5</NoncurrentDays>\
                            </NoncurrentVersionExpiration>";

        for (actions, code) in [
            (days("GLACIER_IR", 0) + &expire(1), None),
            (days("STANDARD_IA", 7) + &days("GLACIER_IR", 37), None),
            (days("GLACIER_IR", 9) + &older("GLACIER_IR", 4) + expire_older, None),
            (days("GLACIER_IR", -1), Some("InvalidArgument")),
            (days("STANDARD", 1), Some("MalformedXML")),
            (days("REDUCED_REDUNDANCY", 1), Some("MalformedXML")),
            (days("ATTIC", 1), Some("MalformedXML")),
            ("<Transition><Days>1</Days></Transition>".to_owned(), Some("MalformedXML")),
            (to("GLACIER_IR", ""), Some("MalformedXML")),
            (to("GLACIER_IR", &format!("{date}<Days>1</Days>")), Some("MalformedXML")),
            (to("GLACIER_IR", "<NoncurrentDays>1</NoncurrentDays>"), Some("MalformedXML")),
            (to("GLACIER_IR", "<Date>2023-01-01T02:00:00Z</Date>"), Some("InvalidArgument")),
            (days("GLACIER_IR", 1) + &days("GLACIER_IR", 100), Some("InvalidRequest")),
            (to("STANDARD_IA", date) + &days("GLACIER_IR", 100), Some("InvalidRequest")),
            (to("STANDARD_IA", date) + &expire(100), Some("InvalidRequest")),
            (to("STANDARD_IA", date) + &to("GLACIER_IR", date), Some("InvalidArgument")),
            (days("STANDARD_IA", 60) + &days("GLACIER_IR", 30), Some("InvalidArgument")),
            (days("STANDARD_IA", 30) + &days("GLACIER_IR", 59), Some("InvalidArgument")),
            (days("GLACIER_IR", 9) + &expire(9), Some("InvalidArgument")),
            (older("GLACIER_IR", 5) + expire_older, Some("InvalidArgument")),
            (days("GLACIER", 0), Some("NotImplemented")),
            (days("GLACIER", 9) + &expire(9), Some("InvalidArgument")),
            (older("DEEP_ARCHIVE", 9), Some("NotImplemented")),
        ] {
            let response = parsed(&format!("<Rule><Filter/>{ENABLED}{actions}</Rule>"));
            assert_eq!(response.err().map(|error| error.code), code, "{actions}");
        }
    }

    #[test]
    fn clients_hear_the_date_and_the_rule() {
        let lifecycle =
            parsed(&format!("<Rule><ID>a b\"c_1</ID><Prefix/>{ENABLED}{DAY}</Rule>")).unwrap();
        let due = RuleDue { at_ms: 1_356_048_000_000, rule: 0 };
        let shown = "expiry-date=\"Fri, 21 Dec 2012 00:00:00 GMT\", rule-id=\"a%20b%22c_1\"";
        assert_eq!(expiration(&lifecycle, due), shown);
    }
}
