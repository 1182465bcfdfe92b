//! Bucket policies in AWS's policy language. A policy is parsed once and then judges requests without looking
//! at its JSON again.
//!
//! ```text
//!   error, value <- key <- pattern <- condition <- statement <- parse <- Policy
//! ```
//!
//! Invariants:
//! * A policy that is not understood whole is refused.
//! * The time of a decision has a limit that depends only on the size of the policy and the request.
//!
//! Not here: owners, ACLs and the order in which rules count (see `authorize`).

mod condition;
mod error;
mod json;
mod key;
mod parse;
mod pattern;
mod statement;
#[cfg(test)]
pub(crate) mod testing;
mod value;

pub use error::PolicyError;
pub(crate) use key::Context;
pub(crate) use statement::Effect;
use statement::{Match, Statement};

/// A bucket policy.
#[derive(Debug, Clone)]
pub struct Policy {
    bucket: String,
    statements: Vec<Statement>,
    is_public: bool,
}

/// Whether a policy has a statement for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Found {
    /// The position of the first statement that applies.
    Statement(usize),
    /// None applies.
    Nothing,
    /// It depends on the object or on what the request sets of it, which the question does not say yet.
    Unknown,
}

impl Policy {
    /// Parses the document of a policy for this bucket. Refuses a document that is not understood whole.
    pub fn parse(document: &[u8], bucket: &str) -> Result<Self, PolicyError> {
        let statements = parse::parse(document, bucket)?;
        let is_public = statements.iter().any(Statement::is_public);
        Ok(Self { bucket: bucket.to_owned(), statements, is_public })
    }

    /// Returns the name of the bucket that the policy was parsed for.
    pub(crate) fn bucket(&self) -> &str {
        &self.bucket
    }

    /// Returns whether the policy is public by AWS's definition: whether it allows access to more than fixed
    /// users, accounts, addresses or networks.
    pub fn is_public(&self) -> bool {
        self.is_public
    }

    /// Returns the canonical ids of the users that the policy names, with repetitions.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        let principals = self.statements.iter().flat_map(|statement| &statement.principals.list);
        principals.filter_map(|principal| match principal {
            statement::Principal::User(id) => Some(id.as_str()),
            statement::Principal::Everybody | statement::Principal::Service(_) => None,
        })
    }

    /// Returns the `Sid` of the statement at this position, if it has one.
    pub fn sid(&self, position: usize) -> Option<&str> {
        self.statements.get(position)?.sid.as_deref()
    }

    /// Finds the first statement with this effect that applies to a request.
    pub(crate) fn find(&self, effect: Effect, context: &Context<'_>) -> Found {
        let mut found = Found::Nothing;
        for (position, statement) in self.statements.iter().enumerate() {
            if statement.effect != effect {
                continue;
            }
            match statement.applies(context) {
                Match::Yes => return Found::Statement(position),
                Match::Unknown => found = Found::Unknown,
                Match::No => {}
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::action::Action;

    fn policy(statement: &str) -> Policy {
        let text = format!(
            r#"{{"Version":"2012-10-17","Statement":[
                {{"Sid":"private","Effect":"Allow","Principal":{{"AWS":"friend"}},"Action":"s3:*","Resource":"arn:aws:s3:::bucket"}},
                {{"Action":"s3:PutObject","Resource":"arn:aws:s3:::bucket/*",{statement}}}
            ]}}"#
        );
        Policy::parse(text.as_bytes(), "bucket").unwrap_or_else(|error| panic!("{statement}: {error}"))
    }

    #[test]
    fn a_policy_is_public_unless_it_names_fixed_origins() {
        for (statement, is_public) in [
            (r#""Effect":"Allow","Principal":"*""#, true),
            (r#""Effect":"Allow","Principal":{"AWS":["a","*"]}"#, true),
            (r#""Effect":"Allow","Principal":{"AWS":"a"}"#, false),
            (r#""Effect":"Allow","Principal":{"Service":"cloudtrail.amazonaws.com"}"#, false),
            (r#""Effect":"Deny","Principal":"*""#, false),
        ] {
            assert_eq!(policy(statement).is_public(), is_public, "{statement}");
        }
        for (condition, is_public) in [
            (r#""StringLike":{"aws:SourceVpc":"vpc-*"}"#, true),
            (r#""StringEquals":{"aws:SourceVpc":"vpc-91237329"}"#, false),
            (r#""StringLike":{"aws:SourceVpc":"vpc-91237329"}"#, false),
            (r#""StringNotEquals":{"aws:SourceVpc":"vpc-91237329"}"#, true),
            (r#""StringEqualsIfExists":{"aws:SourceVpc":"vpc-91237329"}"#, true),
            (r#""ForAllValues:StringEquals":{"aws:SourceVpc":"vpc-91237329"}"#, true),
            (r#""ForAnyValue:StringEquals":{"aws:SourceVpc":"vpc-91237329"}"#, false),
            (r#""StringEquals":{"aws:userid":"${aws:username}"}"#, true),
            (r#""StringEquals":{"aws:userid":["a","b"]}"#, false),
            (r#""ArnLike":{"aws:PrincipalArn":"arn:aws:iam::a:user/*"}"#, true),
            (r#""ArnLike":{"aws:PrincipalArn":"arn:aws:iam::a:user/a"}"#, false),
            (r#""StringEquals":{"aws:Referer":"http://example.org/"}"#, true),
            (r#""Bool":{"aws:SecureTransport":"true"}"#, true),
            (r#""IpAddress":{"aws:SourceIp":"10.0.0.0/32"}"#, false),
            (r#""IpAddress":{"aws:SourceIp":"10.0.0.0/8"}"#, false),
            (r#""IpAddress":{"aws:SourceIp":["10.0.0.0/8","0.0.0.0/1"]}"#, true),
            (r#""IpAddress":{"aws:SourceIp":"2001:db8::/32"}"#, false),
            (r#""IpAddress":{"aws:SourceIp":"2001::/16"}"#, true),
            (r#""NotIpAddress":{"aws:SourceIp":"10.0.0.0/8"}"#, true),
            (r#""IpAddress":{"aws:SourceIp":"0.0.0.0/0"},"StringEquals":{"aws:SourceVpce":"a"}"#, false),
        ] {
            let statement = format!(r#""Effect":"Allow","Principal":"*","Condition":{{{condition}}}"#);
            assert_eq!(policy(&statement).is_public(), is_public, "{condition}");
        }
    }

    #[test]
    fn a_policy_tells_its_users_and_the_names_of_its_statements() {
        let policy = policy(r#""Effect":"Deny","NotPrincipal":{"AWS":["a","b"],"Service":"s"}"#);
        assert_eq!(policy.users().collect::<Vec<_>>(), ["friend", "a", "b"]);
        assert_eq!((policy.sid(0), policy.sid(1), policy.sid(2)), (Some("private"), None, None));
    }
    #[test]
    fn damaged_documents_are_refused_or_work() {
        let document = br#"{"Version":"2012-10-17","Statement":[{"Effect":"Deny","NotPrincipal":{"AWS":
            "arn:aws:iam::a:user/a"},"Action":["s3:Get*","s3:ListBucket"],"Resource":["arn:aws:s3:::bucket",
            "arn:aws:s3:::b*/${aws:username}*?x*"],"Condition":{"ForAnyValue:ArnLikeIfExists":
            {"aws:PrincipalArn":"arn:aws:iam::${aws:userid, 'a'}:user/*"},"NotIpAddress":{"aws:SourceIp":
            "10.0.0.0/8"},"DateLessThan":{"aws:CurrentTime":"2013-05-25"}}}]}"#;
        let context = testing::context(Action::ListBucket);
        let judge =
            |document: &[u8]| Some(Policy::parse(document, "bucket").ok()?.find(Effect::Deny, &context));
        assert_eq!(judge(document), Some(Found::Statement(0)));
        let mut verdicts = [0; 2];
        for at in 0..document.len() {
            for byte in *b"\"'{}[]:,/$*?9 \\\xc3" {
                let mut damaged = document.to_vec();
                damaged[at] = byte;
                verdicts[usize::from(judge(&damaged).is_some())] += 1;
            }
        }
        assert!(verdicts.iter().all(|count| *count > 100), "{verdicts:?}");
    }
}
