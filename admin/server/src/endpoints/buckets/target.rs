//! Routes for targets. No response contains a target's secret or the path of a webhook.

use admin_api::{
    ListTargetFailures, Page, Reason, SetTarget, TargetFailure, TargetTestResult, TestTarget,
};
use wire::cluster::upgrade::{ListProcesses, ProcessInfo};
use wire::ids::SubscriptionId;
use wire::names::KeyName;
use wire::om::{
    AlertDelivery, CHANGES_PER_PAGE, ChangeTarget, FailedDelivery, FailureId, GetAlerts, GetTarget,
    ListFailures, ListTargets, PutTarget, SubscriptionStatus, TargetAction, TargetInfo, TargetKind,
    account_id, sequence_text,
};

use crate::context::alert_log::digest;
use crate::context::{AdminContext, with_timeout};
use crate::endpoints::accounts::iam::find_account;
use crate::error::{ApiError, ApiResult};
use crate::route::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(list),
        Route::new(set),
        Route::new(change),
        Route::new(failures),
        Route::new(test),
    ]
}

async fn list(
    context: &AdminContext,
    request: admin_api::ListTargets,
) -> ApiResult<Vec<TargetInfo>> {
    let mut targets = match request.allow_partial {
        true => context.om_partial(ListTargets {}).await?.0,
        false => context.om(ListTargets {}).await?,
    };
    add_last_alerts(context, &mut targets).await;
    Ok(targets)
}

/// Fills in `last_alert` of the targets. It stays unknown if OM or SCM does not respond.
pub(crate) async fn add_last_alerts(context: &AdminContext, targets: &mut [TargetInfo]) {
    if !targets.iter().any(|target| target.settings.gets_alerts()) {
        return;
    }
    let (Ok(state), Ok(processes)) = futures_util::join!(
        with_timeout(context.om(GetAlerts {})),
        with_timeout(context.scm(ListProcesses {}))
    ) else {
        return;
    };

    // SCM learns of this node's own attempts up to a second later.
    let own = context.alert_log.get().map(|log| log.attempts());
    let reported = processes.into_iter().map(|ProcessInfo { hardware, .. }| hardware.alerts);
    let logs = Vec::from_iter(reported.chain(own));

    for target in targets {
        let current = state.targets.get(&target.name).map(digest);
        let attempts = logs.iter().filter_map(|log| log.get(&target.name));
        let attempts = attempts.filter(|it| Some(it.target_digest) == current);
        target.last_alert = attempts
            .max_by_key(|it| it.time_ms)
            .map(|it| AlertDelivery { time_ms: it.time_ms, error: it.error.clone() });
    }
}

async fn set(context: &AdminContext, request: SetTarget) -> ApiResult<bool> {
    let SetTarget { name, mut settings, mut secret, mut authorization, dry_run } = request;
    if settings.accounts.is_empty() {
        settings.accounts.push(context.root_user.0.clone());
    }
    for account in settings.accounts.iter_mut().filter(|account| *account != "*") {
        *account = account_id(&find_account(context, Some(account)).await?.id.0);
    }

    // A stored secret is never sent to another address. One that cannot be opened can be replaced.
    let old = match context.om(GetTarget { name: name.clone() }).await {
        Err(_) if (secret.is_some() || authorization.is_some()) && !dry_run => None,
        old => old?,
    };
    // An exported file has a webhook's URL as it is shown.
    if settings.has_hidden_path() {
        let stored = old.as_ref().map(|old| &old.settings).filter(|old| {
            (&old.shown_url(), &old.authorities) == (&settings.url, &settings.authorities)
        });
        let message = "the path of a webhook is shown as ***: specify its full URL";
        settings.url = stored.ok_or_else(|| ApiError::BadRequest(message.to_owned()))?.url.clone();
    }
    if let Some(old) = old.as_ref().filter(|old| {
        (&old.settings.url, &old.settings.user, &old.settings.authorities)
            == (&settings.url, &settings.user, &settings.authorities)
    }) {
        secret = secret.or(old.secret.clone());
        authorization = authorization.or(old.authorization.clone());
    }
    let authorization = authorization.filter(|value| !value.0.is_empty());
    let target = PutTarget { name, settings, secret, authorization };
    target.check().map_err(ApiError::BadRequest)?;

    let is_changed = old.is_none_or(|old| !target.is_same_as(&old));
    if is_changed && !dry_run {
        context.om(target).await?;
    }
    Ok(is_changed)
}

async fn test(context: &AdminContext, request: TestTarget) -> ApiResult<TargetTestResult> {
    let TestTarget { name } = request;
    let target = context.om(GetTarget { name: name.clone() }).await?;
    let target =
        target.ok_or_else(|| ApiError::NotFound(Reason::NoSuchTarget, format!("target {name}")))?;
    if target.settings.kind == TargetKind::S3 {
        return Err(ApiError::BadRequest(format!(
            "the target {name} receives replicas, not events"
        )));
    }

    let send = context.test_event_sender.get();
    let send = send.ok_or_else(|| ApiError::NoRoute("test of targets on this node".to_owned()))?;
    let outcome = send(target.clone()).await;
    if let Some(log) = context.alert_log.get().filter(|_| target.settings.gets_alerts()) {
        log.record(&name, &target, &outcome);
    }
    Ok(TargetTestResult { error: outcome.err() })
}

async fn find(context: &AdminContext, name: &str) -> ApiResult<TargetInfo> {
    let found = context.om(ListTargets {}).await?.into_iter().find(|target| target.name == name);
    found.ok_or_else(|| ApiError::NotFound(Reason::NoSuchTarget, format!("target {name}")))
}

async fn change(context: &AdminContext, request: ChangeTarget) -> ApiResult<()> {
    find(context, &request.name).await?;
    let is_deletion = request.action == TargetAction::Delete;
    context.om(request).await.map_err(|error| match error {
        ApiError::BadRequest(message) if is_deletion => {
            ApiError::Conflict(Reason::TargetInUse, message)
        }
        error => error,
    })
}

/// A page ends at `SUBSCRIPTION SEQUENCE KEY`.
async fn failures(
    context: &AdminContext,
    request: ListTargetFailures,
) -> ApiResult<Page<TargetFailure>> {
    let parse = |text: &str| {
        let mut parts = text.splitn(3, ' ');
        let (id, sequence) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        Some((SubscriptionId(id), FailureId { key: KeyName::new(parts.next()?).ok()?, sequence }))
    };
    let wrong = || ApiError::BadRequest("the continuation marker is invalid".to_owned());
    let start = request.after.as_deref().map(|text| parse(text).ok_or_else(wrong)).transpose()?;

    let mut subscriptions = find(context, &request.name).await?.subscriptions;
    subscriptions.retain(|it| it.failures > 0 && start.as_ref().is_none_or(|(id, _)| it.id >= *id));
    subscriptions.sort_by_key(|subscription| subscription.id);

    let mut page = Page { items: Vec::new(), next: None };
    for SubscriptionStatus { id, bucket, .. } in subscriptions {
        let after = start.clone().filter(|(of, _)| *of == id).map(|(_, after)| after);
        let found = context.om(ListFailures { id, after }).await?;
        let last = found.last().map(|it| format!("{id} {} {}", it.id.sequence, it.id.key.as_str()));
        page.items.extend(found.into_iter().map(
            |FailedDelivery { id, change, error, time_ms, .. }| TargetFailure {
                bucket: bucket.clone(),
                key: id.key.as_str().to_owned(),
                sequencer: change.as_ref().map(|_| sequence_text(id.sequence)),
                event: change.map(|change| change.event.name().to_owned()),
                error,
                time_ms,
            },
        ));
        if page.items.len() >= CHANGES_PER_PAGE {
            page.next = last;
            break;
        }
    }
    Ok(page)
}
