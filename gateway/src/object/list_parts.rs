//! ListParts.

use std::sync::Arc;

use rpc::service::CallError;
use wire::om::ListParts;

use crate::access::request::RequestContext;
use crate::body::request_body::BodySource;
use crate::protocol::error::S3Error;
use crate::protocol::object::checksum;
use crate::protocol::request::listing::{ListingEncoding, page_size, write_upload};
use crate::protocol::response::{self, HandlerResult};
use crate::protocol::xml::XmlWriter;

/// Lists an upload's parts in numeric order.
pub(crate) async fn list_parts(context: &Arc<RequestContext>, _: BodySource) -> HandlerResult {
    let query = &context.query;
    let encoding = ListingEncoding::of(query)?;
    let max = page_size(query, "max-parts")?;
    let _memory = context.reserve_listing(max).await?;
    let marker = match query.get_non_empty("part-number-marker") {
        None => 0,
        Some(text) => {
            text.parse::<i32>().ok().and_then(|marker| u32::try_from(marker).ok()).ok_or_else(
                || {
                    S3Error::invalid_argument(
                        "Argument part-number-marker must be an integer between 0 and 2147483647",
                        "part-number-marker",
                        text,
                    )
                },
            )?
        }
    };

    let key = context.key()?;
    context.bucket().await?;
    let upload = context.arguments.upload;
    let mut page = context
        .with_bucket::<_, CallError, _>(|bucket, attempt| async move {
            let request = ListParts {
                bucket: bucket.reference,
                key: key.clone(),
                upload,
                after: marker,
                max: max.max(1),
            };
            context.om(attempt).call(request).await
        })
        .await?;
    if max == 0 {
        page.parts.clear();
        page.is_truncated = false;
    }

    let mut xml = XmlWriter::of("ListPartsResult");
    xml.text("Bucket", context.bucket_text());
    xml.echo("Key", &encoding.show(key.as_str()));
    if encoding == ListingEncoding::Url {
        xml.text("EncodingType", "url");
    }
    xml.text("UploadId", &upload.to_string());
    write_upload(&mut xml, &page.upload);
    xml.number("PartNumberMarker", u64::from(marker));
    // AWS sends this on the last page too.
    xml.number("NextPartNumberMarker", page.parts.last().map_or(0, |last| last.part.into()));
    xml.number("MaxParts", u64::from(max));
    xml.boolean("IsTruncated", page.is_truncated);

    let upload_algorithm = page.upload.checksum.map(|(algorithm, _)| algorithm);
    for part in &page.parts {
        xml.open("Part");
        xml.number("PartNumber", u64::from(part.part));
        xml.text("LastModified", &response::iso_date(part.modified_ms));
        xml.text("ETag", &format!("\"{}\"", part.etag));
        xml.number("Size", part.size);
        if let Some(checksum) =
            part.checksums.iter().find(|checksum| Some(checksum.algorithm) == upload_algorithm)
        {
            xml.text(checksum::element(checksum.algorithm), &checksum::encode(checksum));
        }
        xml.close("Part");
    }
    xml.close("ListPartsResult");
    Ok(response::xml(xml))
}
