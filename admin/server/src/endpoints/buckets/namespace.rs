//! Routes for Ozone's namespace: volumes, and the buckets and links in them.

use admin_api::{
    CreateBucket, CreateVolume, DeleteBucket, DeleteVolume, GetBucket, GetVolume, ListBuckets,
    ListVolumes, Page, Reason, SetBucketQuota, SetVolume,
};
use wire::ids::OmGroupId;
use wire::om::operator::{self, ListNamespaceBuckets, NamespaceBucket, VolumeInfo};
use wire::om::{CreateNamespaceBucket, DeleteNamespaceBucket};

use crate::context::{AdminContext, page_size};
use crate::error::{ApiError, ApiResult};
use crate::route::Route;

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

async fn list_volumes(context: &AdminContext, request: ListVolumes) -> ApiResult<Page<VolumeInfo>> {
    let max = page_size(request.max);
    let after = request.after.unwrap_or_default();
    let items = context.om(operator::ListVolumes { owner: request.owner, after, max }).await?;
    let next = items.last().map(|last| last.name.clone()).filter(|_| items.len() >= max as usize);
    Ok(Page { items, next })
}

async fn create_volume(context: &AdminContext, request: CreateVolume) -> ApiResult<()> {
    let CreateVolume { name, owner, quota } = request;
    let owner = owner.unwrap_or_else(|| context.root_user.clone());
    context.om(wire::om::CreateVolume { name, owner, quota }).await
}

async fn get_volume(context: &AdminContext, request: GetVolume) -> ApiResult<VolumeInfo> {
    let name = request.volume;
    let page = context
        .om(operator::ListVolumes { owner: None, after: name.just_before(), max: 1 })
        .await?;
    let found = page.into_iter().find(|volume| volume.name == name.as_str());
    found.ok_or_else(|| ApiError::NotFound(Reason::NoSuchVolume, format!("volume {name}")))
}

async fn set_volume(context: &AdminContext, request: SetVolume) -> ApiResult<()> {
    let SetVolume { volume, owner, quota } = request;
    context.om(wire::om::SetVolume { name: volume, owner, quota }).await
}

async fn delete_volume(context: &AdminContext, request: DeleteVolume) -> ApiResult<()> {
    context.om(wire::om::DeleteVolume { name: request.volume }).await
}

/// Lists buckets. If there are several OM groups, those of group 0 name their group too.
async fn buckets(
    context: &AdminContext,
    request: ListNamespaceBuckets,
) -> ApiResult<Vec<NamespaceBucket>> {
    let mut buckets = context.om(request).await?;
    if context.om.known().len() > 1 {
        for bucket in buckets.iter_mut().filter(|bucket| bucket.source.is_none()) {
            bucket
                .om_group
                .get_or_insert(operator::BucketGroup { id: OmGroupId::FIRST, is_down: false });
        }
    }
    Ok(buckets)
}

async fn list_buckets(
    context: &AdminContext,
    request: ListBuckets,
) -> ApiResult<Page<NamespaceBucket>> {
    let max = page_size(request.max);
    let after = request.after.unwrap_or_default();
    let items =
        buckets(context, ListNamespaceBuckets { volume: request.volume, after, max }).await?;
    let next =
        items.last().map(|last| last.name.to_string()).filter(|_| items.len() >= max as usize);
    Ok(Page { items, next })
}

async fn create_bucket(context: &AdminContext, request: CreateBucket) -> ApiResult<()> {
    let CreateBucket { volume, name, owner, quota, source } = request;
    let owner = owner.unwrap_or_else(|| context.root_user.clone());
    context.check_bucket_name(&name)?;
    context.om(CreateNamespaceBucket { volume, name, owner, quota, source }).await
}

async fn get_bucket(context: &AdminContext, request: GetBucket) -> ApiResult<NamespaceBucket> {
    let GetBucket { volume, bucket: name } = request;
    let request =
        ListNamespaceBuckets { volume: volume.clone(), after: name.just_before(), max: 1 };
    let found = buckets(context, request).await?.into_iter().find(|bucket| bucket.name == name);
    found.ok_or_else(|| {
        ApiError::NotFound(Reason::NoSuchBucket, format!("bucket {name} in volume {volume}"))
    })
}

async fn set_quota(context: &AdminContext, request: SetBucketQuota) -> ApiResult<()> {
    let SetBucketQuota { volume, bucket, bytes, count } = request;
    let quota = operator::Quota { bytes, count };
    context.om(wire::om::SetBucketQuota { volume, name: bucket, quota }).await
}

async fn delete_bucket(context: &AdminContext, request: DeleteBucket) -> ApiResult<()> {
    context.om(DeleteNamespaceBucket { volume: request.volume, name: request.bucket }).await
}
