//! The parameters of a request to IAM or STS, in AWS's query protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use wire::om::{EntityKind, IamErrorKind, PolicyRef, Rejection};

use crate::protocol::error::{S3Error, clip};
use crate::protocol::query::Query;

/// Maximum length of an ARN or a name in bytes, as on AWS.
pub(super) const NAME_BYTES_MAX: usize = 2048;

/// A decoded form.
pub(super) struct Form(Query);

/// Returns the error for a parameter with a wrong form.
pub(super) fn invalid(message: impl Into<String>) -> S3Error {
    Rejection::Iam(IamErrorKind::ValidationError, message.into()).into()
}

/// Returns the error for something that does not exist. `what` is a kind such as `user`.
pub(super) fn no_such(what: &str, name: &str) -> S3Error {
    let message = format!("The {what} with name {} cannot be found.", clip(name));
    Rejection::Iam(IamErrorKind::NoSuchEntity, message).into()
}

/// Rejects a name or ARN that is not safe to repeat in messages and logs.
pub(super) fn checked_name<'a>(parameter: &str, name: &'a str) -> Result<&'a str, S3Error> {
    let is_printable = name.bytes().all(|byte| byte.is_ascii_graphic());
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !is_printable {
        return Err(invalid(format!("{parameter} must consist of printable characters.")));
    }
    Ok(name)
}

/// Returns the managed policy with this ARN, for a caller in the account with this id.
pub(super) fn policy_of_arn(arn: &str, account: &str) -> Result<PolicyRef, S3Error> {
    let (owner, name) = EntityKind::Policy
        .split_arn(arn)
        .ok_or_else(|| invalid(format!("{} is not the ARN of a policy.", clip(arn))))?;
    if owner != account && owner != "aws" {
        return Err(no_such("policy", arn));
    }
    Ok(PolicyRef { name: name.to_owned(), is_built_in: owner == "aws", path: "/".to_owned() })
}

impl Form {
    /// Decodes the parameters in the raw query and in the body. One may be in both only with the
    /// same text.
    pub(super) fn parse(query: &str, body: &[u8]) -> Result<Self, S3Error> {
        let body = std::str::from_utf8(body).map_err(|_| S3Error::invalid_uri())?;
        let in_query: BTreeSet<&str> = query.split('&').collect();
        let in_body = body.split('&').filter(|piece| !in_query.contains(piece));
        let text = in_body.fold(query.to_owned(), |text, piece| text + "&" + piece);
        Query::parse(Some(&text)).map(Self)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name)
    }

    pub(super) fn required(&self, name: &str) -> Result<&str, S3Error> {
        self.0.get_non_empty(name).ok_or_else(|| invalid(format!("{name} is required.")))
    }

    /// Returns a required name or ARN. It is safe to repeat in messages and logs.
    pub(super) fn name(&self, parameter: &str) -> Result<&str, S3Error> {
        checked_name(parameter, self.required(parameter)?)
    }

    pub(super) fn number(
        &self,
        name: &str,
        range: RangeInclusive<u32>,
    ) -> Result<Option<u32>, S3Error> {
        let Some(text) = self.get(name) else { return Ok(None) };
        text.parse().ok().filter(|number| range.contains(number)).map(Some).ok_or_else(|| {
            invalid(format!("{name} must be a number from {} to {}.", range.start(), range.end()))
        })
    }

    pub(super) fn is_true(&self, name: &str) -> Result<bool, S3Error> {
        match self.get(name) {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(_) => Err(invalid(format!("{name} must be true or false."))),
        }
    }

    /// Returns the values of `NAME.member.1SUFFIX`, `NAME.member.2SUFFIX` and so on. A list with a
    /// gap is rejected, because a session policy after the gap must not be ignored.
    pub(super) fn list(&self, name: &str, suffix: &str) -> Result<Vec<String>, S3Error> {
        let prefix = format!("{name}.");
        let members = self.0.iter().filter(|parameter| parameter.name.starts_with(&prefix));
        let count = members.count().div_ceil(if name == "Tags" { 2 } else { 1 });
        let member = |number| self.get(&format!("{prefix}member.{number}{suffix}"));
        let values: Option<Vec<_>> =
            (1..=count).map(|number| member(number).map(str::to_owned)).collect();
        values.ok_or_else(|| {
            invalid(format!("The members of {name} must be complete and numbered from 1."))
        })
    }

    pub(super) fn tags(&self) -> Result<BTreeMap<String, String>, S3Error> {
        let (keys, values) = (self.list("Tags", ".Key")?, self.list("Tags", ".Value")?);
        for (position, key) in keys.iter().enumerate() {
            if keys[..position].iter().any(|other| other.eq_ignore_ascii_case(key)) {
                return Err(invalid("Two tags have the same key. Keys are case-insensitive."));
            }
        }
        Ok(keys.into_iter().zip(values).collect())
    }

    /// Rejects parameters of features that do not exist here. They would limit access, so they must
    /// not be ignored.
    pub(super) fn reject_unsupported(&self, features: &[&str]) -> Result<(), S3Error> {
        let given = self.0.iter().filter(|parameter| !parameter.value.is_empty());
        let mut names = given.filter_map(|parameter| parameter.name.split('.').next());
        match names.find(|name| features.contains(name)) {
            Some(name) => Err(S3Error::not_implemented(&format!("the parameter {name}"))),
            None => Ok(()),
        }
    }
}
