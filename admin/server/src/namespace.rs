//! Routes for Ozone's namespace: volumes, and the buckets and links in them.

use admin_api::{
    CreateBucket, CreateVolume, DeleteBucket, DeleteVolume, GetBucket, GetVolume, ListBuckets,
    ListVolumes, Page, SetBucketQuota, SetVolume,
};
use wire::names::BucketName;
use wire::operator::{
    self, CreateNamespaceBucket, DeleteNamespaceBucket, ListNamespaceBuckets, NamespaceBucket,
    VolumeInfo,
};

use crate::api::{Operators, page_size};
use crate::error::{ApiError, ApiResult};
use crate::routes::Route;

pub(crate) fn routes() -> Vec<Route> {
    vec![
        Route::new(list_volumes),
        Route::new(create_volume),
        Route::new(get_volume),
        Route::new(set_volume),
        Route::new(delete_volume),
        Route::new(list_buckets),
        Route::new(create_bucket),
        Route::new(get_bucket),
        Route::new(set_quota),
        Route::new(delete_bucket),
    ]
}

async fn list_volumes(operators: &Operators, request: ListVolumes) -> ApiResult<Page<VolumeInfo>> {
    let max = page_size(request.max);
    let after = request.after.unwrap_or_default();
    let items = operators.om(operator::ListVolumes { owner: request.owner, after, max }).await?;
    let next = items.last().map(|last| last.name.clone()).filter(|_| items.len() >= max as usize);
    Ok(Page { items, next })
}

async fn create_volume(operators: &Operators, request: CreateVolume) -> ApiResult<()> {
    let CreateVolume { name, owner, quota } = request;
    let owner = owner.unwrap_or_else(|| operators.root_user.clone());
    operators.om(operator::CreateVolume { name, owner, quota }).await
}

async fn get_volume(operators: &Operators, request: GetVolume) -> ApiResult<VolumeInfo> {
    let name = request.volume;
    let page = operators
        .om(operator::ListVolumes { owner: None, after: just_before(&name), max: 1 })
        .await?;
    let found = page.into_iter().find(|volume| volume.name == name.as_str());
    found.ok_or_else(|| ApiError::NotFound(format!("volume {name}")))
}

/// Returns a text so close below `name` that a list after it begins with `name`, if that exists.
/// This works because no name contains a tilde or a byte above it.
fn just_before(name: &BucketName) -> String {
    let mut bytes = name.as_str().as_bytes().to_vec();
    if let Some(last) = bytes.last_mut() {
        *last -= 1;
    }
    bytes.push(b'~');
    String::from_utf8_lossy(&bytes).into_owned()
}

async fn set_volume(operators: &Operators, request: SetVolume) -> ApiResult<()> {
    let SetVolume { volume, owner, quota } = request;
    operators.om(operator::SetVolume { name: volume, owner, quota }).await
}

async fn delete_volume(operators: &Operators, request: DeleteVolume) -> ApiResult<()> {
    operators.om(operator::DeleteVolume { name: request.volume }).await
}

async fn list_buckets(
    operators: &Operators,
    request: ListBuckets,
) -> ApiResult<Page<NamespaceBucket>> {
    let max = page_size(request.max);
    let after = request.after.unwrap_or_default();
    let items = operators.om(ListNamespaceBuckets { volume: request.volume, after, max }).await?;
    let next =
        items.last().map(|last| last.name.to_string()).filter(|_| items.len() >= max as usize);
    Ok(Page { items, next })
}

async fn create_bucket(operators: &Operators, request: CreateBucket) -> ApiResult<()> {
    let CreateBucket { volume, name, owner, quota, source } = request;
    let owner = owner.unwrap_or_else(|| operators.root_user.clone());
    operators.om(CreateNamespaceBucket { volume, name, owner, quota, source }).await
}

async fn get_bucket(operators: &Operators, request: GetBucket) -> ApiResult<NamespaceBucket> {
    let GetBucket { volume, bucket: name } = request;
    let request =
        ListNamespaceBuckets { volume: volume.clone(), after: just_before(&name), max: 1 };
    let found = operators.om(request).await?.into_iter().find(|bucket| bucket.name == name);
    found.ok_or_else(|| ApiError::NotFound(format!("bucket {name} in volume {volume}")))
}

async fn set_quota(operators: &Operators, request: SetBucketQuota) -> ApiResult<()> {
    let SetBucketQuota { volume, bucket, quota } = request;
    operators.om(operator::SetBucketQuota { volume, name: bucket, quota }).await
}

async fn delete_bucket(operators: &Operators, request: DeleteBucket) -> ApiResult<()> {
    operators.om(DeleteNamespaceBucket { volume: request.volume, name: request.bucket }).await
}
