//! Makes the changes of a plan. What the server rejects becomes a conflict, and the rest continues,
//! so that no item can keep access from being withdrawn.

use admin_api::ErrorResponse;
use anyhow::Context;
use wire::status::DISKS_FULL_REASON;

use super::plan::{Change, Plan, Rewrite};
use super::record::Record;
use super::store::{Step, Store, is_denied};

/// What an apply has left undone, each in a sentence.
pub(super) struct Outcome {
    /// The steps that the server has rejected, although the plan had them.
    pub(super) rejections: Vec<String>,
    /// The settings that could be neither read nor written.
    pub(super) unwritten: Vec<String>,
}

/// Applies a plan, and updates the file's record.
pub(super) async fn run(store: &Store<'_>, record: &Record, plan: Plan) -> anyhow::Result<Outcome> {
    let Plan { changes, rewrites, mut unfinished, conflicts, skipped_items, .. } = plan;
    record.begin(store.api, &skipped_items).await.context("record what the file declares")?;

    let rewrites = try_rewrites(store, rewrites).await;
    let (count, mut rejections) = (changes.len(), Vec::new());
    for (done, change) in changes.into_iter().enumerate() {
        let (action, subject) = (change.action, change.subject.clone());
        let owner = change.owner.clone();
        let rejected = apply(store, change).await.with_context(|| {
            format!("stopped after {done} of {count} changes; apply the file again to continue")
        })?;
        if rejected.is_empty() {
            tracing::info!(?action, subject, "provisioned");
        } else {
            unfinished.insert(owner);
            rejections.extend(rejected);
        }
    }
    let unwritten = finish_rewrites(store, rewrites).await?;

    let all = [&conflicts[..], &rejections, &unwritten].concat();
    record.finish(store.api, &unfinished, &all).await.context("record the result")?;
    Ok(Outcome { rejections, unwritten })
}

/// Makes the steps of a change, and returns why some were rejected. A bucket's policy is the last
/// one, because the new policy can forbid the others. What the old policy forbids is tried again
/// after it. So the bucket is never without a policy.
async fn apply(store: &Store<'_>, change: Change) -> anyhow::Result<Vec<String>> {
    let Change { subject, steps, .. } = change;
    let changes_policy = steps.last().is_some_and(Step::is_policy);
    let (mut postponed, mut rejections) = (Vec::new(), Vec::new());

    for step in steps {
        let is_creation = matches!(step, Step::CreateBucket(_));
        let retry = match &step {
            Step::WriteSetting(write) if changes_policy && !step.is_policy() => {
                Some(Step::WriteSetting(write.clone()))
            }
            _ => None,
        };
        match (store.apply(step).await, retry) {
            // A setting can also fail because it needs one that was postponed.
            (Err(error), Some(retry)) if is_denied(&error) || !postponed.is_empty() => {
                postponed.push(retry);
            }
            // The bucket may belong to somebody else now.
            (Err(error), _) if is_creation => return Ok(vec![rejection(&subject, error)?]),
            (Err(error), _) => rejections.push(rejection(&subject, error)?),
            (Ok(()), _) => {}
        }
    }

    for step in postponed {
        if let Err(error) = store.apply(step).await {
            rejections.push(rejection(&subject, error)?);
        }
    }
    Ok(rejections)
}

/// Writes the settings that cannot be read, before the changes. Returns those that failed, because
/// a new policy or target may help them.
async fn try_rewrites(store: &Store<'_>, rewrites: Vec<Rewrite>) -> Vec<Rewrite> {
    let mut failed = Vec::new();
    for (bucket, setting, value) in rewrites {
        if setting.write(&store.s3, &bucket, Some(&value)).await.is_err() {
            failed.push((bucket, setting, value));
        }
    }
    failed
}

/// Writes these settings after the changes. Returns a message about each one that is refused. The
/// plan could not foresee that, because it could not read the settings that this one depends on.
async fn finish_rewrites(store: &Store<'_>, rewrites: Vec<Rewrite>) -> anyhow::Result<Vec<String>> {
    let mut rejections = Vec::new();
    for (bucket, setting, value) in rewrites {
        if let Err(error) = setting.write(&store.s3, &bucket, Some(&value)).await {
            rejections.push(rejection(&format!("bucket {bucket}"), error)?);
        }
    }
    Ok(rejections)
}

/// Describes an error if it concerns only one step, and repeating that would not help. Any other
/// error is passed on.
fn rejection(subject: &str, error: anyhow::Error) -> anyhow::Result<String> {
    let of_s3 = error.downcast_ref().and_then(s3_client::Error::s3);
    let of_admin = error.downcast_ref::<ErrorResponse>().map(|it| it.code.as_str());
    let is_rejected = of_s3.is_some_and(|it| it.status.is_client_error() && it.status != 429)
        || of_s3.is_some_and(|it| it.reason == DISKS_FULL_REASON)
        || matches!(of_admin, Some("conflict" | "bad_request" | "not_found" | "disk_full"));

    let error = error.context(subject.to_owned());
    match is_rejected {
        true => Ok(format!("{}.", format!("{error:#}").trim_end_matches('.'))),
        false => Err(error),
    }
}
