//! A client that gets access keys from the operator and loses them again.
//!
//! From the moment at which the operator has an answer, every gateway must honour a new key and
//! refuse a revoked one, whatever it has cached and however it is cut off.

use std::rc::Rc;

use admin_api::{BucketGrant, BucketRight, CreateAccessKey, DeleteAccessKey, SetAccessKey};
use futures_util::future::join_all;
use http::StatusCode;
use node::config::Role;
use rand::Rng;
use s3_client::{Credentials, Payload};
use wire::names::BucketName;

use super::lifecycle::BUCKET;
use crate::run::Run;
use crate::seed;

/// The object that the keys may read and write.
pub(super) const KEY: &str = "shared";

/// Runs the client until the load ends.
pub(super) async fn client(run: Rc<Run>) {
    let mut rng = seed::stream(run.seed, "revocations");
    for number in (0..).take_while(|_| !run.is_load_over.get()) {
        run.pause(&mut rng).await;
        let grant = BucketGrant {
            allow: vec![BucketRight::Read, BucketRight::Write],
            bucket: BucketName::new(BUCKET).expect("a legal name"),
            prefix: KEY.to_owned(),
        };
        let create = CreateAccessKey {
            account: None,
            user: Some(format!("user-{number}")),
            is_root: false,
            grant: Some(grant),
            policies: Vec::new(),
            expires_s: None,
        };
        let Ok(new) = run.cluster.admin(create).await else { continue };
        let credentials = Credentials::new(&new.access_key, &new.secret_key.0);
        try_everywhere(&run, &credentials, true, rng.random()).await;

        run.pause(&mut rng).await;
        let (account, access_key) = (None, new.access_key);
        let revoked = match rng.random() {
            true => run.cluster.admin(DeleteAccessKey { account, access_key }).await,
            false => {
                run.cluster.admin(SetAccessKey { account, access_key, is_active: false }).await
            }
        };
        if revoked.is_ok() {
            try_everywhere(&run, &credentials, false, rng.random()).await;
        }
    }
}

/// Reads or writes through every gateway, and checks whether that is allowed.
async fn try_everywhere(run: &Run, credentials: &Credentials, is_valid: bool, is_write: bool) {
    let attempt = async |gateway| {
        let s3 = run.cluster.s3(gateway, Some(credentials.clone()));
        let outcome = match is_write {
            true => s3.put_object(BUCKET, KEY, Payload::empty()).await.map(drop),
            false => s3.get_object(BUCKET, KEY).await.map(drop),
        };
        let status = outcome.as_ref().err().and_then(|error| Some(error.s3()?.status));
        if is_valid && status == Some(StatusCode::FORBIDDEN) {
            run.violation(format!("gateway {gateway} refuses a new access key: {outcome:?}"));
        } else if !is_valid && outcome.is_ok() {
            run.violation(format!("gateway {gateway} accepts a revoked access key"));
        }
    };
    run.cluster
        .outside
        .run(join_all(run.cluster.ready(Role::Gateway).into_iter().map(attempt)))
        .await;
}
