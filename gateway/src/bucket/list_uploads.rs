//! ListMultipartUploads.

use std::sync::Arc;

use rpc::service::CallError;
use wire::om::{ListUploads, UploadItem, UploadPage};

use crate::access::request::RequestContext;
use crate::body::request_body::BodySource;
use crate::protocol::error::S3Error;
use crate::protocol::request::listing::{
    ListingEncoding, name_parameter, page_size, resume_after, write_upload,
};
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::xml::XmlWriter;

/// Lists uploads in progress by key, then by age.
pub(crate) async fn list_multipart_uploads(
    context: &Arc<RequestContext>,
    _: BodySource,
) -> HandlerResult {
    let query = &context.query;
    let prefix = name_parameter(query, "prefix")?;
    let delimiter = name_parameter(query, "delimiter")?;
    let key_marker = name_parameter(query, "key-marker")?;
    let encoding = ListingEncoding::of(query)?;
    let max = page_size(query, "max-uploads")?;
    let _memory = context.reserve_listing(max).await?;

    // Like S3, ignore an upload marker without a key marker.
    let upload_marker = query.get_non_empty("upload-id-marker").filter(|_| !key_marker.is_empty());
    let invalid_marker = || {
        let given = upload_marker.unwrap_or("");
        S3Error::invalid_argument("Invalid uploadId marker", "upload-id-marker", given)
    };
    let upload_after = upload_marker.map(str::parse).transpose().map_err(|_| invalid_marker())?;

    let page = if max == 0 {
        context.fresh_bucket().await?;
        UploadPage { items: Vec::new(), is_truncated: false }
    } else {
        let (prefix, delimiter) = (&prefix, &delimiter);
        let key_after = resume_after(&key_marker, prefix, delimiter);
        // A marker inside a common prefix skips all its uploads.
        let upload_after = upload_after.filter(|_| key_after == key_marker);
        context
            .with_bucket::<_, CallError, _>(|bucket, attempt| async move {
                let request = ListUploads {
                    bucket: bucket.reference,
                    prefix: prefix.clone(),
                    delimiter: delimiter.clone(),
                    key_after: key_after.to_owned(),
                    upload_after,
                    max,
                };
                context.om(attempt).call(request).await
            })
            .await
            .map_err(|error| if error.code == "NoSuchUpload" { invalid_marker() } else { error })?
    };

    let mut xml = XmlWriter::of("ListMultipartUploadsResult");
    xml.text("Bucket", context.bucket_text());
    xml.text("KeyMarker", &encoding.show(&key_marker));
    xml.text("UploadIdMarker", upload_marker.unwrap_or(""));
    let (next_key, next_upload) = next_markers(&page);
    xml.text("NextKeyMarker", &encoding.show(next_key));
    xml.text("NextUploadIdMarker", &next_upload);
    if query.has("prefix") {
        xml.text("Prefix", &encoding.show(&prefix));
    }
    if !delimiter.is_empty() {
        xml.text("Delimiter", &encoding.show(&delimiter));
    }
    if encoding == ListingEncoding::Url {
        xml.text("EncodingType", "url");
    }
    xml.number("MaxUploads", u64::from(max));
    xml.boolean("IsTruncated", page.is_truncated);

    for item in &page.items {
        if let UploadItem::Upload(upload) = item {
            xml.open("Upload");
            xml.text("Key", &encoding.show(upload.key.as_str()));
            xml.text("UploadId", &upload.upload.to_string());
            write_upload(&mut xml, upload);
            xml.text("Initiated", &response::iso_date(upload.initiated_ms));
            xml.close("Upload");
        }
    }

    for item in &page.items {
        if let UploadItem::Prefix(prefix) = item {
            xml.open("CommonPrefixes");
            xml.text("Prefix", &encoding.show(prefix));
            xml.close("CommonPrefixes");
        }
    }
    xml.close("ListMultipartUploadsResult");
    Ok(response::xml(xml))
}

/// Returns the key and upload id at the end of a page. AWS sends them on the last page too.
fn next_markers(page: &UploadPage) -> (&str, String) {
    match page.items.last() {
        // AWS sends no markers here, so its clients get the same page again. We name the prefix
        // instead.
        Some(UploadItem::Prefix(prefix)) if page.is_truncated => return (prefix, String::new()),
        _ => {}
    }
    let last = page.items.iter().rev().find_map(|item| match item {
        UploadItem::Upload(upload) => Some((upload.key.as_str(), upload.upload.to_string())),
        UploadItem::Prefix(_) => None,
    });
    last.unwrap_or_default()
}
