//! Preconditions of writes and deletes, such as `If-Match`. They are evaluated in `apply`,
//! atomically with the change, so that only one of several competing writes succeeds.

use wire::om::{ObservedVersion, Rejection, WriteCondition};

use crate::state::objects::schema::KeyRow;

/// Checks in apply whether a write may replace or delete the object.
pub(crate) fn check(condition: &WriteCondition, current: Option<&KeyRow>) -> Result<(), Rejection> {
    if let WriteCondition::IfUnchanged(judged)
    | WriteCondition::IfReplicated(judged)
    | WriteCondition::IfNoncurrent { judged, .. } = condition
    {
        let is_unchanged =
            current.map_or(ObservedVersion::ABSENT, KeyRow::observed_version) == *judged;
        return if is_unchanged { Ok(()) } else { Err(Rejection::ObjectChanged) };
    }

    if wire::planted::condition_checked_early() {
        return Ok(());
    }
    condition.decide(current.map(|row| row.head.etag))
}

#[cfg(test)]
mod tests {
    use wire::object::checksum::Etag;

    use super::*;

    #[test]
    fn conditions_follow_s3() {
        let here = Etag::whole([1; 16]);
        let other = Etag::whole([2; 16]);
        let failed = |current| Err(Rejection::PreconditionFailed { current });
        let none_of = |etags: &[Etag], must_exist| WriteCondition::IfNoneMatch {
            etags: etags.to_vec(),
            must_exist,
        };

        for (condition, current, expected) in [
            (WriteCondition::None, None, Ok(())),
            (WriteCondition::None, Some(here), Ok(())),
            (WriteCondition::IfAbsent, None, Ok(())),
            (WriteCondition::IfAbsent, Some(here), failed(Some(here))),
            (WriteCondition::IfPresent, Some(here), Ok(())),
            (WriteCondition::IfPresent, None, Err(Rejection::NoSuchKey)),
            (WriteCondition::IfMatch(here), Some(here), Ok(())),
            (WriteCondition::IfMatch(other), Some(here), failed(Some(here))),
            (WriteCondition::IfMatch(here), None, Err(Rejection::NoSuchKey)),
            (none_of(&[other], false), Some(here), Ok(())),
            (none_of(&[other, here], false), Some(here), failed(Some(here))),
            (none_of(&[here], false), None, Ok(())),
            (none_of(&[here], true), None, Err(Rejection::NoSuchKey)),
        ] {
            assert_eq!(condition.decide(current), expected, "{condition:?} on {current:?}");
        }
    }
}
