//! Evaluates one entry of a policy's `Condition` element, such as
//! `"StringLike": {"s3:prefix": ["a*", "b*"]}`. Here `StringLike` is the operator, and `s3:prefix`
//! is the condition key, whose value comes from the request.
//!
//! * A request value satisfies an operator if it matches any listed value. It satisfies a negated
//!   operator (`StringNotLike`) if it matches none.
//! * If the request lacks the condition key, only negated operators and `...IfExists` are
//!   satisfied.
//! * `ForAllValues` requires every value of the condition key to satisfy the operator, and
//!   `ForAnyValue` at least one. Without values, the former is true and the latter false. As on
//!   AWS, an empty string counts as no value for these two.
//! * If the value cannot be determined, for example because the condition key is unsupported, the
//!   condition fails safe: it is true in a `Deny` and false in an `Allow`.
//!
//! Negation applies to each value, not to the result of the set operator. Otherwise one harmless
//! value among forbidden ones would satisfy `ForAllValues:StringNotEquals`.

use std::cmp::Ordering;
use std::convert::identity;
use std::net::IpAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ipnet::IpNet;

use super::context::PolicyContext;
use super::error::PolicyError;
use super::key::{ConditionKey, KeyValues};
use super::pattern::{MatchStyle, Pattern};
use super::value::{ConditionValue, parse_bool, parse_number, parse_time};
use super::work::WorkBudget;
use crate::error::clip;

/// Shortest prefixes of address ranges that still limit access, as on AWS. A policy with a shorter
/// one is public.
const IPV4_PREFIX_MIN: u8 = 8;
const IPV6_PREFIX_MIN: u8 = 32;
/// How many of these widest ranges the addresses of a policy may fill together. All private networks
/// and the loopback fit. Without a limit, 256 ranges could list every address.
const WIDEST_RANGES_MAX: f64 = 4.0;

#[derive(Debug, Clone)]
pub(super) struct Condition {
    pub(super) key: ConditionKey,
    set: Option<SetOperator>,
    if_exists: bool,
    is_negated: bool,
    test: Comparison,
    /// Whether it has a pattern for the ARNs of encryption keys. Others see only a key's name.
    has_key_arn: bool,
    pub(super) dependence: Dependence,
}

/// What the result of a condition depends on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dependence {
    /// Only on what all objects of a request have in common.
    Request,
    /// On the object or its version, too.
    Object,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SetOperator {
    Any,
    All,
}

/// Decides from the ordering of the request's value and the policy's value whether they match.
type Order = fn(Ordering) -> bool;

/// What an operator compares, without the wanted values.
#[derive(Debug, Clone, Copy)]
enum ConditionOperator {
    Text(MatchStyle),
    Arn,
    Number(Order),
    Time(Order),
    Bool,
    Binary,
    Address,
    Null,
}

/// An operator with the wanted values.
#[derive(Debug, Clone)]
enum Comparison {
    Text(Vec<Pattern>),
    /// The six parts of ARNs, which are compared one by one.
    Arn(Vec<Vec<Pattern>>),
    Number(Order, Vec<f64>),
    Time(Order, Vec<i64>),
    Bool(Vec<bool>),
    Binary(Vec<Vec<u8>>),
    Address(Vec<IpNet>),
    /// Whether the key is missing.
    Null(Vec<bool>),
}

impl Condition {
    /// Parses a condition from its operator, key and wanted values.
    pub(super) fn parse(
        operator: &str,
        key: &str,
        wanted: &[&str],
        has_variables: bool,
    ) -> Result<Self, PolicyError> {
        let unknown = || PolicyError::new(format!("Invalid Condition type : {}", clip(operator)));
        let (set, name) = match operator.split_once(':') {
            None => (None, operator),
            Some(("ForAnyValue", name)) => (Some(SetOperator::Any), name),
            Some(("ForAllValues", name)) => (Some(SetOperator::All), name),
            Some(_) => return Err(unknown()),
        };
        let (name, if_exists) = match name.strip_suffix("IfExists") {
            Some(name) => (name, true),
            None => (name, false),
        };
        let (kind, is_negated) = ConditionOperator::parse(name).ok_or_else(unknown)?;
        if matches!(kind, ConditionOperator::Null) && (set.is_some() || if_exists) {
            return Err(unknown());
        }

        let refuse = |message| PolicyError::new(message).with_detail(key);
        let key = ConditionKey::parse_any(key)
            .ok_or_else(|| refuse("Policy has an invalid condition key"))?;
        if key.has_many_values() && set.is_none() && !matches!(kind, ConditionOperator::Null) {
            return Err(refuse(
                "A condition key with several values needs the operator ForAllValues or \
                 ForAnyValue",
            ));
        }

        let kind = match kind {
            // The ARN of one encryption key becomes its name.
            ConditionOperator::Arn if key.is_encryption_key() => {
                ConditionOperator::Text(MatchStyle::Wildcards)
            }
            kind => kind,
        };
        let wanted: Vec<String> = wanted.iter().map(|text| key.canonical(text)).collect();
        let test = Comparison::parse(kind, &wanted, has_variables).ok_or_else(|| match kind {
            ConditionOperator::Address => PolicyError::new("Invalid IP address in Conditions"),
            _ => PolicyError::new(format!("Invalid value in Conditions for operator {operator}")),
        })?;

        let differs = test
            .patterns()
            .flat_map(Pattern::variables)
            .chain([&key])
            .any(ConditionKey::differs_by_object);
        let dependence = if differs { Dependence::Object } else { Dependence::Request };
        let has_key_arn = key.is_encryption_key() && wanted.iter().any(|text| text.contains(':'));
        Ok(Self { key, set, if_exists, is_negated, test, has_key_arn, dependence })
    }

    /// Returns whether it holds, or `None` if the query does not say enough yet.
    pub(super) fn result(&self, context: &PolicyContext<'_>, work: &WorkBudget) -> Option<bool> {
        (!self.is_unknown(context)).then(|| self.holds(context, work))
    }

    /// Returns whether it cannot be evaluated yet. See [`ConditionKey::is_unknown`].
    pub(super) fn is_unknown(&self, context: &PolicyContext<'_>) -> bool {
        self.keys().any(|key| key.is_unknown(context))
    }

    /// Returns its key, and those of its variables.
    pub(super) fn keys(&self) -> impl Iterator<Item = &ConditionKey> {
        std::iter::once(&self.key).chain(self.test.patterns().flat_map(Pattern::variables))
    }

    /// Returns whether the request satisfies it.
    pub(super) fn holds(&self, context: &PolicyContext<'_>, work: &WorkBudget) -> bool {
        if work.is_exceeded() {
            return false;
        }
        // Where texts grant, only those with an opaque variable are left out.
        let is_opaque = |key: &ConditionKey| key.is_opaque(context, work);
        let has_opaque_key = match self.granting_texts(context) {
            Some(_) => is_opaque(&self.key),
            None => self.keys().any(is_opaque),
        };
        if has_opaque_key {
            return context.is_denial;
        }

        // An implied value can cause a denial, but never a permission.
        let implied = self.key.implied_values(context).iter();
        let implied = implied.map(|text| KeyValues::One(ConditionValue::of_text(text)));
        let implied = implied.chain(self.key.values_in_other_case(context));
        let own = if self.has_key_arn {
            self.key.name_and_arn(context, self.keys().nth(1).is_some())
        } else {
            self.key.values(context)
        };
        let all = std::iter::once(own).chain(implied);
        let mut each = all.map(|values| self.holds_for(&values, context, work));
        if context.is_denial { each.any(identity) } else { each.all(identity) }
    }

    fn holds_for(
        &self,
        values: &KeyValues<'_>,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> bool {
        work.add(values.steps());

        if let Comparison::Null(wanted) = &self.test {
            return wanted.contains(&matches!(values, KeyValues::Missing));
        }

        if !self.is_negated
            && let Some(former) = self.key.former_value(context)
            && (self.test.is_fixed() || !self.key.tells_own_name(context))
            && self.test.matches(&former, context, work)
        {
            return true;
        }

        let fulfils = |value: &ConditionValue<'_>| self.is_fulfilled_by(value, context, work);
        let fulfils_in_set = |value: &ConditionValue<'_>| {
            let is_empty = matches!(value, ConditionValue::Text(text) if text.is_empty());
            match self.set {
                Some(SetOperator::All) => is_empty || fulfils(value),
                Some(SetOperator::Any) => !is_empty && fulfils(value),
                None => fulfils(value),
            }
        };

        match (values, self.set) {
            (KeyValues::Missing, Some(SetOperator::All)) => true,
            (KeyValues::Missing, Some(SetOperator::Any)) => self.if_exists,
            (KeyValues::Missing, None) => self.if_exists || self.is_negated,
            (KeyValues::One(value), _) => fulfils_in_set(value),
            (KeyValues::Either(spellings), _) if self.is_negated => spellings.iter().all(fulfils),
            (KeyValues::Either(spellings), _) => spellings.iter().any(fulfils),
            (KeyValues::Spellings(texts), _) => {
                let mut each = texts.iter().map(|text| fulfils(&ConditionValue::of_text(text)));
                if self.is_negated { each.all(identity) } else { each.any(identity) }
            }
            (KeyValues::Many(texts), set) => {
                let mut each =
                    texts.iter().map(|text| fulfils_in_set(&ConditionValue::of_text(text)));
                // Without a set operator, one harmless value must not satisfy a negated operator.
                let needs_all = set.map_or(self.is_negated, |set| set == SetOperator::All);
                if needs_all { each.all(identity) } else { each.any(identity) }
            }
            (KeyValues::TagKeys(tags), Some(SetOperator::All)) => {
                tags.iter().all(|(key, _)| fulfils_in_set(&ConditionValue::of_text(key)))
            }
            (KeyValues::TagKeys(tags), Some(SetOperator::Any) | None) => {
                tags.iter().any(|(key, _)| fulfils_in_set(&ConditionValue::of_text(key)))
            }
        }
    }

    /// Returns whether one value satisfies its operator.
    pub(super) fn is_fulfilled_by(
        &self,
        value: &ConditionValue<'_>,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> bool {
        // As in a resource, a claim used as a variable must not match other users' folders.
        let has_unsafe_variable = |pattern: &Pattern| {
            pattern.variables().any(|key| key.is_opaque(context, work))
                || (self.key.is_path() && pattern.has_unsafe_claim(context))
        };
        let is_match = match self.granting_texts(context) {
            Some(patterns) => {
                let text = value.text();
                patterns
                    .iter()
                    .any(|it| !has_unsafe_variable(it) && it.matches(&text, context, work))
            }
            None => self.test.matches(value, context, work),
        };
        is_match != self.is_negated
    }

    /// Returns its wanted texts if a match with one of them gives access, or lifts a denial.
    fn granting_texts(&self, context: &PolicyContext<'_>) -> Option<&[Pattern]> {
        match &self.test {
            Comparison::Text(patterns) if self.is_negated == context.is_denial => Some(patterns),
            _ => None,
        }
    }

    /// Returns whether it is satisfied only by requests from fixed users, accounts, addresses or
    /// networks.
    pub(super) fn fixes_origin(&self) -> bool {
        // `ForAllValues` and `...IfExists` are satisfied without the key, too.
        let needs_match = !self.is_negated && !self.if_exists && self.set != Some(SetOperator::All);
        self.key.is_origin && needs_match && self.test.is_fixed()
    }

    /// Returns its ranges if it compares addresses.
    pub(super) fn networks(&self) -> &[IpNet] {
        if let Comparison::Address(ranges) = &self.test { ranges } else { &[] }
    }

    /// Returns whether only texts satisfy it that match a pattern for which `is_narrow` is true. It
    /// is for keys that always have one value.
    pub(super) fn limits_text(&self, is_narrow: impl Fn(&Pattern) -> bool) -> bool {
        matches!(&self.test, Comparison::Text(all) if !self.is_negated && all.iter().all(is_narrow))
    }

    /// Returns [`Pattern::passes`] of all its patterns.
    pub(super) fn passes(&self) -> usize {
        self.test.patterns().map(Pattern::passes).sum()
    }
}

impl ConditionOperator {
    /// Returns the operator and whether it is negated.
    fn parse(name: &str) -> Option<(Self, bool)> {
        let (number, time) = (Self::Number, Self::Time);
        Some(match name {
            "StringEquals" => (Self::Text(MatchStyle::Exact), false),
            "StringNotEquals" => (Self::Text(MatchStyle::Exact), true),
            "StringEqualsIgnoreCase" => (Self::Text(MatchStyle::IgnoringCase), false),
            "StringNotEqualsIgnoreCase" => (Self::Text(MatchStyle::IgnoringCase), true),
            "StringLike" => (Self::Text(MatchStyle::Wildcards), false),
            "StringNotLike" => (Self::Text(MatchStyle::Wildcards), true),
            "ArnEquals" | "ArnLike" => (Self::Arn, false),
            "ArnNotEquals" | "ArnNotLike" => (Self::Arn, true),
            "NumericEquals" => (number(Ordering::is_eq), false),
            "NumericNotEquals" => (number(Ordering::is_eq), true),
            "NumericLessThan" => (number(Ordering::is_lt), false),
            "NumericLessThanEquals" => (number(Ordering::is_le), false),
            "NumericGreaterThan" => (number(Ordering::is_gt), false),
            "NumericGreaterThanEquals" => (number(Ordering::is_ge), false),
            "DateEquals" => (time(Ordering::is_eq), false),
            "DateNotEquals" => (time(Ordering::is_eq), true),
            "DateLessThan" => (time(Ordering::is_lt), false),
            "DateLessThanEquals" => (time(Ordering::is_le), false),
            "DateGreaterThan" => (time(Ordering::is_gt), false),
            "DateGreaterThanEquals" => (time(Ordering::is_ge), false),
            "Bool" => (Self::Bool, false),
            "BinaryEquals" => (Self::Binary, false),
            "IpAddress" => (Self::Address, false),
            "NotIpAddress" => (Self::Address, true),
            "Null" => (Self::Null, false),
            _ => return None,
        })
    }
}

impl Comparison {
    fn parse(operator: ConditionOperator, wanted: &[String], has_variables: bool) -> Option<Self> {
        fn all<T>(wanted: &[String], parse: impl Fn(&str) -> Option<T>) -> Option<Vec<T>> {
            wanted.iter().map(|text| parse(text)).collect()
        }

        Some(match operator {
            ConditionOperator::Text(style) => {
                Self::Text(all(wanted, |text| Pattern::parse(text, style, has_variables))?)
            }
            ConditionOperator::Arn => {
                Self::Arn(all(wanted, |text| parse_arn(text, has_variables))?)
            }
            ConditionOperator::Number(order) => Self::Number(order, all(wanted, parse_number)?),
            ConditionOperator::Time(order) => Self::Time(order, all(wanted, parse_time)?),
            ConditionOperator::Bool => Self::Bool(all(wanted, parse_bool)?),
            ConditionOperator::Null => Self::Null(all(wanted, parse_bool)?),
            ConditionOperator::Binary => {
                Self::Binary(all(wanted, |text| STANDARD.decode(text).ok())?)
            }
            ConditionOperator::Address => Self::Address(all(wanted, parse_network)?),
        })
    }

    fn matches(
        &self,
        value: &ConditionValue<'_>,
        context: &PolicyContext<'_>,
        work: &WorkBudget,
    ) -> bool {
        match self {
            Self::Text(patterns) => {
                let text = value.text();
                patterns.iter().any(|pattern| pattern.matches(&text, context, work))
            }
            Self::Arn(arns) => {
                let text = value.text();
                let parts: Vec<&str> = text.splitn(ARN_PARTS, ':').collect();
                let is_match = |arn: &Vec<Pattern>| {
                    arn.iter().zip(&parts).all(|(part, text)| part.matches(text, context, work))
                };
                parts.len() == ARN_PARTS && arns.iter().any(is_match)
            }
            Self::Number(order, wanted) => value.number().is_some_and(|value| {
                wanted.iter().any(|wanted| value.partial_cmp(wanted).is_some_and(order))
            }),
            Self::Time(order, wanted) => value
                .seconds()
                .is_some_and(|value| wanted.iter().any(|wanted| order(value.cmp(wanted)))),
            Self::Bool(wanted) => value.truth().is_some_and(|value| wanted.contains(&value)),
            Self::Binary(wanted) => {
                let text = value.text();
                wanted.iter().any(|wanted| wanted == text.as_bytes())
            }
            Self::Address(ranges) => value
                .address()
                .is_some_and(|address| ranges.iter().any(|range| range.contains(&address))),
            Self::Null(_) => false,
        }
    }

    /// Returns its patterns, if it has any.
    fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        let (texts, arns) = match self {
            Self::Text(patterns) => (patterns.as_slice(), [].as_slice()),
            Self::Arn(arns) => ([].as_slice(), arns.as_slice()),
            _ => ([].as_slice(), [].as_slice()),
        };
        texts.iter().chain(arns.iter().flatten())
    }

    fn is_fixed(&self) -> bool {
        match self {
            Self::Text(_) | Self::Arn(_) => self.patterns().all(Pattern::is_fixed),
            Self::Address(ranges) => are_narrow(ranges),
            Self::Number(..) | Self::Time(..) | Self::Bool(_) | Self::Binary(_) | Self::Null(_) => {
                false
            }
        }
    }
}

const ARN_PARTS: usize = 6;

/// Parses the six parts of an ARN. Returns None if there are fewer.
fn parse_arn(text: &str, has_variables: bool) -> Option<Vec<Pattern>> {
    // A variable's name contains a colon, too.
    let mut depth = 0;
    let mut colons = 0;
    let parts = text.split(|character| {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            ':' if depth == 0 && colons < ARN_PARTS - 1 => {
                colons += 1;
                return true;
            }
            _ => {}
        }
        false
    });

    let arn: Vec<Pattern> = parts
        .map(|part| Pattern::parse(part, MatchStyle::Wildcards, has_variables))
        .collect::<Option<_>>()?;
    if arn.len() == ARN_PARTS { Some(arn) } else { None }
}

/// Parses `203.0.113.0/24`, `2001:db8::/32` or a single address. Rejects IPv4 ranges in the form of
/// IPv6 addresses, because no client's address has that form.
fn parse_network(text: &str) -> Option<IpNet> {
    // The parser of `IpNet` would accept octets with leading zeros, which some read as octal.
    let network = match text.split_once('/') {
        Some((_, prefix)) if prefix.starts_with('+') => return None,
        Some((address, prefix)) => IpNet::new(address.parse().ok()?, prefix.parse().ok()?).ok()?,
        None => text.parse::<IpAddr>().ok()?.into(),
    };
    (network.addr().to_canonical() == network.addr()).then_some(network)
}

/// Returns whether no range is too wide, and neither are all together.
pub(super) fn are_narrow(networks: &[IpNet]) -> bool {
    let share = |network: &IpNet| {
        let min = if network.addr().is_ipv4() { IPV4_PREFIX_MIN } else { IPV6_PREFIX_MIN };
        0.5_f64.powi(i32::from(network.prefix_len()) - i32::from(min))
    };
    networks.iter().all(|network| share(network) <= 1.0)
        && IpNet::aggregate(&networks.to_vec()).iter().map(share).sum::<f64>() <= WIDEST_RANGES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::testing::question;
    use crate::request::action::Action;
    use crate::request::query::{AccessQuery, ListingArguments};
    use wire::om::KeySettings;

    fn condition(operator: &str, key: &str, wanted: &[&str]) -> Condition {
        Condition::parse(operator, key, wanted, true)
            .unwrap_or_else(|error| panic!("{operator}: {error}"))
    }

    /// Judges a condition on `s3:prefix` with this value.
    fn holds(operator: &str, wanted: &[&str], prefix: Option<&str>) -> bool {
        let listing = ListingArguments { prefix, ..ListingArguments::default() };
        let question = AccessQuery { listing, ..question(Action::ListBucket) };
        condition(operator, "s3:prefix", wanted)
            .holds(&PolicyContext::new(&question, None), &WorkBudget::default())
    }

    /// Judges a condition on the keys of the tags that a request sets.
    fn holds_for_tags(operator: &str, wanted: &[&str], tags: &[&str]) -> bool {
        let tags = tags.iter().map(|tag| ((*tag).to_owned(), String::new())).collect();
        let settings = KeySettings { tags, ..KeySettings::default() };
        let question = AccessQuery { settings: Some(&settings), ..question(Action::PutObject) };
        let context = PolicyContext::new(&question, None);
        condition(operator, "s3:RequestObjectTagKeys", wanted)
            .holds(&context, &WorkBudget::default())
    }

    #[test]
    fn operators_compare_values() {
        for (operator, wanted, yes, no) in [
            ("StringEquals", &["a", "b*"][..], &["a", "b*"][..], &["A", "bc", ""][..]),
            ("StringNotEquals", &["a", "b"], &["A", "c", ""], &["a", "b"]),
            ("StringEqualsIgnoreCase", &["aB"], &["ab", "AB"], &["a", "abc"]),
            ("StringNotEqualsIgnoreCase", &["aB"], &["a"], &["ab"]),
            ("StringLike", &["a*", "?b"], &["a", "ac", "xb"], &["b", "ba"]),
            ("StringNotLike", &["a*", "?b"], &["b", "ba"], &["a", "ac", "xb"]),
            ("NumericEquals", &["10", "1.5"], &["10", "10.0", "1.5"], &["11", "x", ""]),
            ("NumericNotEquals", &["10"], &["11", "x"], &["10"]),
            ("NumericLessThan", &["10"], &["9", "-1"], &["10", "x"]),
            ("NumericLessThanEquals", &["10"], &["9", "10"], &["10.1", "x"]),
            ("NumericGreaterThan", &["10"], &["11", "10.1"], &["10", "x"]),
            ("NumericGreaterThanEquals", &["10"], &["10"], &["9", "x"]),
            (
                "DateEquals",
                &["2013-05-24T00:00:00Z"],
                &["1369353600", "2013-05-24"],
                &["2013-05-25"],
            ),
            ("DateNotEquals", &["2013-05-24"], &["2013-05-25", "x"], &["1369353600"]),
            ("DateLessThan", &["2013-05-24"], &["2013-05-23"], &["2013-05-24", "x"]),
            ("DateLessThanEquals", &["2013-05-24"], &["2013-05-24"], &["2013-05-25"]),
            ("DateGreaterThan", &["2013-05-24"], &["2013-05-24T00:00:01Z"], &["2013-05-24"]),
            ("DateGreaterThanEquals", &["2013-05-24"], &["2013-05-24"], &["2013-05-23"]),
            ("Bool", &["true"], &["true", "TRUE"], &["false", "1", ""]),
            ("BinaryEquals", &["YWI="], &["ab"], &["YWI=", "a"]),
            (
                "ArnLike",
                &["arn:aws:s3:*::b*"],
                &["arn:aws:s3:x::bc:d"],
                &["arn:aws:s3:x:y:b", "arn", "b"],
            ),
            (
                "ArnEquals",
                &["arn:aws:iam::*:user/?"],
                &["arn:aws:iam::1:user/a"],
                &["arn:aws:iam::1:user/ab"],
            ),
            ("ArnNotEquals", &["arn:aws:s3:::b"], &["arn:aws:s3:::c", "b"], &["arn:aws:s3:::b"]),
            ("ArnNotLike", &["arn:aws:s3:::*"], &["arn:aws:sns:::b"], &["arn:aws:s3:::b"]),
            ("Null", &["false"], &["a", ""], &[]),
            ("Null", &["true"], &[], &["a", ""]),
        ] {
            for value in yes {
                assert!(holds(operator, wanted, Some(value)), "{operator} {wanted:?} {value:?}");
            }
            for value in no {
                assert!(!holds(operator, wanted, Some(value)), "{operator} {wanted:?} {value:?}");
            }
        }
    }

    #[test]
    fn a_missing_key_fulfils_only_negated_operators_and_if_exists() {
        for (operator, expected) in [
            ("StringEquals", false),
            ("StringEqualsIfExists", true),
            ("StringNotEquals", true),
            ("StringNotEqualsIfExists", true),
            ("NumericLessThan", false),
            ("ForAllValues:StringEquals", true),
            ("ForAllValues:StringNotEquals", true),
            ("ForAnyValue:StringEquals", false),
            ("ForAnyValue:StringNotEquals", false),
            ("ForAnyValue:StringEqualsIfExists", true),
        ] {
            assert_eq!(holds(operator, &["1"], None), expected, "{operator}");
        }

        assert!(holds("Null", &["true"], None) && !holds("Null", &["false"], None));
    }

    #[test]
    fn set_operators_judge_each_value() {
        for (operator, wanted, tags, expected) in [
            ("ForAllValues:StringEquals", &["a", "b"][..], &["a", "b"][..], true),
            ("ForAllValues:StringEquals", &["a", "b"], &["a", "c"], false),
            ("ForAnyValue:StringEquals", &["a", "b"], &["c", "a"], true),
            ("ForAnyValue:StringEquals", &["a", "b"], &["c", "d"], false),
            ("ForAllValues:StringLike", &["a*"], &["ab", "a"], true),
            // One forbidden value among others.
            ("ForAllValues:StringNotEquals", &["secret"], &["a", "secret"], false),
            ("ForAllValues:StringNotEquals", &["secret"], &["a", "b"], true),
            ("ForAnyValue:StringNotEquals", &["a"], &["a", "b"], true),
            ("ForAnyValue:StringNotEquals", &["a"], &["a"], false),
            ("ForAnyValue:StringNotEquals", &["a", "b"], &["a", "b"], false),
        ] {
            assert_eq!(
                holds_for_tags(operator, wanted, tags),
                expected,
                "{operator} {wanted:?} {tags:?}"
            );
        }

        // An empty text is no value for them.
        assert!(holds("ForAllValues:StringEquals", &["a"], Some("")));
        assert!(!holds("ForAnyValue:StringEquals", &[""], Some("")));
    }

    #[test]
    fn variables_stand_for_values_of_the_request() {
        assert!(holds("StringEquals", &["home/${aws:username}"], Some("home/us*r")));
        assert!(!holds("StringLike", &["home/${aws:username}"], Some("home/user")));
        assert!(holds("StringNotEquals", &["${aws:PrincipalTag/team}"], Some("a")));
        let arn = "arn:aws:iam::${aws:userid}:user/${aws:username}";
        assert!(holds("ArnEquals", &[arn], Some("arn:aws:iam::us*r:user/us*r")));
        assert!(!holds("ArnEquals", &[arn], Some("arn:aws:iam::user:user/us*r")));
    }

    #[test]
    fn an_address_is_in_a_range() {
        for (range, address, expected) in [
            ("203.0.113.0/24", "203.0.113.255", true),
            ("203.0.113.7/24", "203.0.113.1", true),
            ("203.0.113.0/24", "203.0.114.0", false),
            ("203.0.113.7", "203.0.113.7", true),
            ("203.0.113.7", "203.0.113.6", false),
            ("0.0.0.0/0", "203.0.113.7", true),
            ("0.0.0.0/0", "2001:db8::1", false),
            ("2001:db8::/32", "2001:db8:1::1", true),
            ("2001:db8::/32", "2001:db9::1", false),
            ("::/0", "203.0.113.7", false),
        ] {
            let network = parse_network(range).unwrap();
            assert_eq!(
                network.contains(&address.parse::<IpAddr>().unwrap()),
                expected,
                "{range} {address}"
            );
        }

        let client = question(Action::GetObject);
        let context = PolicyContext::new(&client, None);
        assert!(
            condition("IpAddress", "aws:SourceIp", &["192.0.2.0/24"])
                .holds(&context, &WorkBudget::default())
        );
        assert!(
            !condition("NotIpAddress", "aws:SourceIp", &["192.0.2.0/24"])
                .holds(&context, &WorkBudget::default())
        );
    }

    #[test]
    fn wrong_conditions_are_refused() {
        for (operator, key, wanted, message) in [
            ("StringIs", "s3:prefix", "a", "Invalid Condition type : StringIs"),
            ("stringequals", "s3:prefix", "a", "Invalid Condition type : stringequals"),
            (
                "ForSomeValues:StringEquals",
                "s3:prefix",
                "a",
                "Invalid Condition type : ForSomeValues:StringEquals",
            ),
            ("NullIfExists", "s3:prefix", "true", "Invalid Condition type : NullIfExists"),
            ("ForAnyValue:Null", "s3:prefix", "true", "Invalid Condition type : ForAnyValue:Null"),
            ("StringEquals", "prefix", "a", "Policy has an invalid condition key"),
            (
                "StringEquals",
                "s3:RequestObjectTagKeys",
                "a",
                "A condition key with several values needs the operator ForAllValues or \
                 ForAnyValue",
            ),
            (
                "NumericEquals",
                "s3:max-keys",
                "many",
                "Invalid value in Conditions for operator NumericEquals",
            ),
            (
                "DateEquals",
                "aws:CurrentTime",
                "2013",
                "Invalid value in Conditions for operator DateEquals",
            ),
            ("Bool", "aws:SecureTransport", "no", "Invalid value in Conditions for operator Bool"),
            (
                "ArnLike",
                "aws:PrincipalArn",
                "a:b",
                "Invalid value in Conditions for operator ArnLike",
            ),
            (
                "StringLike",
                "s3:prefix",
                "${x}",
                "Invalid value in Conditions for operator StringLike",
            ),
            ("IpAddress", "aws:SourceIp", "10.0.0.0/33", "Invalid IP address in Conditions"),
            ("IpAddress", "aws:SourceIp", "10.0.0", "Invalid IP address in Conditions"),
            ("IpAddress", "aws:SourceIp", "10.0.0.0/+8", "Invalid IP address in Conditions"),
            (
                "IpAddress",
                "aws:SourceIp",
                "::ffff:10.0.0.0/104",
                "Invalid IP address in Conditions",
            ),
        ] {
            let error = Condition::parse(operator, key, &[wanted], true).unwrap_err();
            assert_eq!(error.to_string(), message, "{operator} {key} {wanted}");
        }
    }
}
