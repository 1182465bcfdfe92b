//! Finds the data keys of objects: makes one for each new object or upload, and opens that of a
//! stored one.

use rpc::service::CallError;
use wire::om::{
    CLUSTER_ENCRYPTION_KEY, DataKey, DataKeyCustodian, Encryption, UploadInfo, encryption_key_name,
};
use wire::status::Status;

use crate::access::authentication::Caller;
use crate::access::documents::ENCRYPTION;
use crate::access::permission::{AttemptError, AuthorizedBucket};
use crate::access::request::RequestContext;
use crate::body::encryption::{open_data_key, seal_data_key};
use crate::protocol::error::S3Error;
use crate::protocol::object::encryption::{
    BucketEncryption, CustomerKey, CustomerKeyRole, RequestedEncryption, customer_key, is_named,
    lacks_key_md5, reject_method,
};

/// Returns how a new object is to be encrypted: as the request says, or else as its bucket does.
pub(crate) async fn for_new_object(
    context: &RequestContext,
    bucket: &AuthorizedBucket,
) -> Result<Option<RequestedEncryption>, S3Error> {
    if let Some(requested) = context.arguments.encryption.clone() {
        if let RequestedEncryption::Customer(_) = requested {
            check_connection(context)?;
            check_customer_keys_allowed(context).await?;
        }
        return Ok(Some(requested));
    }

    if !bucket.info.settings.documents.contains(&ENCRYPTION) {
        return Ok(None);
    }
    let read = |bucket: AuthorizedBucket, _| async move {
        context.gateway.document(&bucket.info, &ENCRYPTION).await
    };
    let Some(document) = context.with_bucket::<_, CallError, _>(read).await? else {
        return Ok(None);
    };
    Ok(Some(BucketEncryption::parse(&document)?.default))
}

/// Rejects an upload with SSE-C before its body is read, if the bucket blocks that.
async fn check_customer_keys_allowed(context: &RequestContext) -> Result<(), S3Error> {
    let check = || {
        let refuse = |bucket, _| async move { reject_customer_keys(context, &bucket).await };
        Box::pin(context.with_early_permission(refuse))
    };
    if check().await.is_ok() {
        return Ok(());
    }
    // The block may have been lifted since the configuration was cached.
    context.fresh_bucket().await?;
    check().await
}

/// Rejects a new object whose encryption the bucket blocks. Call this with the configuration that
/// the commit relies on, because the block may have been set during the upload.
pub(crate) async fn check_not_blocked(
    context: &RequestContext,
    bucket: &AuthorizedBucket,
    encryption: Option<&Encryption>,
) -> Result<(), AttemptError> {
    match encryption {
        Some(Encryption { holder: DataKeyCustodian::Customer, .. }) => {
            Box::pin(reject_customer_keys(context, bucket)).await
        }
        _ => Ok(()),
    }
}

async fn reject_customer_keys(
    context: &RequestContext,
    bucket: &AuthorizedBucket,
) -> Result<(), AttemptError> {
    let Some(document) = context.gateway.document(&bucket.info, &ENCRYPTION).await? else {
        return Ok(());
    };
    if BucketEncryption::parse(&document)?.blocks_customer_keys != Some(true) {
        return Ok(());
    }
    let why = "This bucket has blocked upload requests that specify Server Side Encryption with \
               Customer provided keys (SSE-C). Please specify a different server-side encryption \
               type.";
    Err(S3Error { message: why.to_owned(), ..S3Error::access_denied(why) }.into())
}

/// Rejects to add a plain object to a bucket that got a default encryption after the bytes were
/// stored.
pub(crate) fn check_default(bucket: &AuthorizedBucket, is_encrypted: bool) -> Result<(), S3Error> {
    if !is_encrypted && bucket.info.settings.documents.contains(&ENCRYPTION) {
        let message = "The bucket's default encryption has just been set. Please try again.";
        return Err(S3Error::unavailable(message));
    }
    Ok(())
}

/// Rejects a customer-provided key that could have been intercepted in transit.
fn check_connection(context: &RequestContext) -> Result<(), S3Error> {
    let connection = &context.connection;
    let is_local = connection.address.is_some_and(|address| address.to_canonical().is_loopback());
    if connection.is_secure || is_local || context.gateway.config.customer_keys_without_tls {
        return Ok(());
    }
    Err(S3Error::invalid_request(
        "Requests specifying Server Side Encryption with Customer provided keys must be made \
         over a secure connection.",
    ))
}

/// Rejects an anonymous caller who writes or reads with SSE-KMS, as AWS does.
fn check_caller(context: &RequestContext, holder: &DataKeyCustodian) -> Result<(), S3Error> {
    if let (Caller::Anonymous(_), DataKeyCustodian::Named { .. }) = (&context.caller, holder) {
        let why =
            "Anonymous users cannot use server-side encryption with aws:kms. Please authenticate.";
        return Err(S3Error { message: why.to_owned(), ..S3Error::access_denied(why) });
    }
    Ok(())
}

/// Makes a data key for a new object or upload. None if it is not to be encrypted.
pub(crate) async fn new_key(
    context: &RequestContext,
    requested: Option<&RequestedEncryption>,
) -> Result<Option<(DataKey, Encryption)>, S3Error> {
    let Some(requested) = requested else { return Ok(None) };
    let data_key = DataKey(wire::random::array());
    let encryption = seal(context, requested, &data_key).await?;
    Ok(Some((data_key, encryption)))
}

/// Seals a data key as `requested` says.
pub(crate) async fn seal(
    context: &RequestContext,
    requested: &RequestedEncryption,
    data_key: &DataKey,
) -> Result<Encryption, S3Error> {
    let holder = requested.holder();
    check_caller(context, &holder)?;

    let (key, bucket_owner) = match requested {
        RequestedEncryption::Customer(key) => {
            let sealed = seal_data_key(&key.0, data_key);
            return Ok(Encryption { holder, sealed });
        }
        RequestedEncryption::Cluster => (CLUSTER_ENCRYPTION_KEY, None),
        RequestedEncryption::Named { key, .. } => {
            (encryption_key_name(key), Some(context.current_bucket().await?.info.owner.id.clone()))
        }
    };
    let sealed = context.gateway.encryption_keys.seal(key, data_key, bucket_owner).await;
    Ok(Encryption { holder, sealed: sealed.map_err(to_s3_error)? })
}

/// Opens the data key of an object or upload. `known` is what the customer's key has opened
/// already.
pub(crate) async fn open(
    context: &RequestContext,
    encryption: Option<&Encryption>,
    known: Option<DataKey>,
) -> Result<Option<DataKey>, S3Error> {
    let Some(Encryption { holder, sealed }) = encryption else { return Ok(None) };
    let key = match holder {
        DataKeyCustodian::Customer => return Ok(known),
        DataKeyCustodian::Cluster => CLUSTER_ENCRYPTION_KEY,
        DataKeyCustodian::Named { key, .. } => key,
    };
    context.gateway.encryption_keys.open(key, sealed).await.map(Some).map_err(to_s3_error)
}

/// Reports the key service as unavailable, unless the client caused the error.
fn to_s3_error(error: CallError) -> S3Error {
    match error {
        CallError::Failed(failure) if failure.status == Status::Internal => {
            tracing::error!(%failure, "an encryption key cannot be used");
            S3Error::unavailable(
                "The encryption key is currently unavailable. For the reason, an operator can \
                 check `ferrozone admin encryption-key list` and the log.",
            )
        }
        error => error.into(),
    }
}

/// Why the customer's key in a request does not fit an object.
enum CustomerKeyError {
    Missing,
    Wrong,
    Needless,
}

fn open_by(
    key: Option<&CustomerKey>,
    encryption: Option<&Encryption>,
) -> Result<Option<DataKey>, CustomerKeyError> {
    let sealed = match encryption {
        Some(Encryption { holder: DataKeyCustodian::Customer, sealed }) => sealed,
        _ if key.is_some() => return Err(CustomerKeyError::Needless),
        _ => return Ok(None),
    };
    let key = key.ok_or(CustomerKeyError::Missing)?;
    open_data_key(&key.0, sealed).map(Some).ok_or(CustomerKeyError::Wrong)
}

/// Checks that a request to read an object has the key that it needs. Returns the data key if that
/// has opened it.
pub(crate) fn check_reader(
    context: &RequestContext,
    encryption: Option<&Encryption>,
    of: CustomerKeyRole,
) -> Result<Option<DataKey>, S3Error> {
    if encryption.is_none() && !is_named(context.headers()) {
        return Ok(None);
    }

    if let Some(encryption) = encryption {
        check_caller(context, &encryption.holder)?;
    }
    if of == CustomerKeyRole::Target {
        reject_method(context.headers())?;
    }

    let wrong = || {
        let why = "Requests specifying Server Side Encryption with Customer provided keys must \
                   provide the correct secret key.";
        S3Error {
            message: why.to_owned(),
            ..S3Error::access_denied("the object is encrypted with another key")
        }
    };
    if lacks_key_md5(context.headers(), of) {
        return Err(wrong());
    }

    let key = customer_key(context.headers(), of)?;
    if key.is_some() {
        check_connection(context)?;
    }

    open_by(key.as_ref(), encryption).map_err(|error| match error {
        CustomerKeyError::Wrong => wrong(),
        CustomerKeyError::Missing => S3Error::invalid_request(
            "The object was stored using a form of Server Side Encryption. The correct \
             parameters must be provided to retrieve the object.",
        ),
        CustomerKeyError::Needless => {
            S3Error::invalid_request("The encryption parameters are not applicable to this object.")
        }
    })
}

/// Checks that a request about an upload has the key that the upload was created with, and returns
/// the upload's data key.
pub(crate) async fn open_upload(
    context: &RequestContext,
    encryption: Option<&Encryption>,
) -> Result<Option<DataKey>, S3Error> {
    if encryption.is_none() {
        // Otherwise these headers only repeat what the upload was created with.
        reject_method(context.headers())?;
    }
    let known = open_upload_by_customer(context, encryption)?;
    if known.is_some() {
        check_customer_keys_allowed(context).await?;
    }
    open(context, encryption, known).await
}

/// Checks the customer's key in a request that completes an upload. As on AWS, it can be left out
/// unless the upload was created with a checksum algorithm.
pub(crate) fn check_completion(
    context: &RequestContext,
    upload: &UploadInfo,
) -> Result<(), S3Error> {
    if upload.checksum.is_none()
        && customer_key(context.headers(), CustomerKeyRole::Target)?.is_none()
    {
        return Ok(());
    }
    open_upload_by_customer(context, upload.encryption.as_ref()).map(drop)
}

fn open_upload_by_customer(
    context: &RequestContext,
    encryption: Option<&Encryption>,
) -> Result<Option<DataKey>, S3Error> {
    let key = customer_key(context.headers(), CustomerKeyRole::Target)?;
    if key.is_some() {
        check_connection(context)?;
    }

    open_by(key.as_ref(), encryption).map_err(|error| {
        S3Error::invalid_request(match error {
            CustomerKeyError::Wrong => {
                "The provided encryption parameters did not match the ones used originally."
            }
            CustomerKeyError::Missing | CustomerKeyError::Needless => {
                "The multipart upload initiate requested encryption. Subsequent part requests \
                 must include the appropriate encryption parameters."
            }
        })
    })
}
