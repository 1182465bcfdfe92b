//! Emulates the two virtual objects of Veeam's Smart Object Storage API (SOSAPI), from which Veeam
//! Backup reads a repository's capacity. As on MinIO, they can be read in every bucket but do not
//! appear in listings.
//!
//! They are returned only when a read would otherwise fail with `NoSuchKey`. So the caller needs
//! read permission for their keys, and a real object with the same key takes precedence. Anonymous
//! readers of a public bucket do not get the capacity.

use bytes::Bytes;
use http::StatusCode;
use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE};
use md5::{Digest, Md5};
use wire::cluster::node::LivenessInfo;
use wire::object::checksum::Etag;
use wire::scm::operator::OperationalInfo;
use wire::scm::space_shares;
use wire::storage::block::Replication;
use wire::storage::erasure::GetWriteCoding;

use crate::access::request::RequestContext;
use crate::config::MinioMode;
use crate::protocol::error::S3Error;
use crate::protocol::request::range::ByteRange;
use crate::protocol::response::{self, APPLICATION_XML, HandlerResult, Response, set};
use crate::protocol::xml::XmlWriter;

const FOLDER: &str = ".system-d26a9498-cb7c-4a87-a44a-8ae204f5ba6c/";
/// The size of backup blocks that we recommend, in KiB.
const BLOCK_KIB: u64 = 4096;

/// Returns Veeam's file if a read failed with `error` because no object has its key. Otherwise
/// returns the error.
pub(crate) async fn replace_missing(context: &RequestContext, error: S3Error) -> HandlerResult {
    let is_missing =
        error.code == "NoSuchKey" && matches!(context.operation.name, "GetObject" | "HeadObject");
    let Some(mode) = context.gateway.config.minio.as_ref().filter(|_| is_missing) else {
        return Err(error);
    };
    let document = match context.key()?.as_str().strip_prefix(FOLDER) {
        Some("system.xml") => system_info(),
        Some("capacity.xml") if context.caller.identity().is_some() => {
            Box::pin(capacity_info(context, mode)).await?
        }
        _ => return Err(error),
    };
    Ok(as_object(context, document))
}

fn system_info() -> Bytes {
    let mut xml = XmlWriter::new();
    xml.open("SystemInfo");
    xml.text("ProtocolVersion", "\"1.0\"");
    xml.text("ModelName", concat!("\"Ferrozone ", env!("CARGO_PKG_VERSION"), "\""));

    xml.open("ProtocolCapabilities");
    xml.boolean("CapacityInfo", true);
    xml.boolean("UploadSessions", false);
    xml.boolean("IAMSTS", false);
    xml.close("ProtocolCapabilities");

    xml.open("SystemRecommendations");
    xml.number("KbBlockSize", BLOCK_KIB);
    xml.close("SystemRecommendations");
    xml.close("SystemInfo");
    xml.finish()
}

/// Returns the bucket's size and how much more fits, in bytes before replication.
async fn capacity_info(context: &RequestContext, mode: &MinioMode) -> Result<Bytes, S3Error> {
    let _permit = context.lookup_permit().await?;
    let gateway = &context.gateway;
    let bucket = gateway.fetch_bucket_info(context.bucket_name()?).await?;
    let usage = gateway.bucket_usage(&bucket.name).await?;
    let coding = gateway.om_outside_retry_loop().call(GetWriteCoding {}).await?;

    let mut datanodes = mode.datanodes.list().await?;
    datanodes.retain(|datanode| {
        datanode.liveness == LivenessInfo::Live
            && datanode.operational == OperationalInfo::InService
    });
    let disks = datanodes.iter().flat_map(|datanode| &datanode.disks);
    let shares = space_shares(disks.filter(|disk| !disk.is_failed).collect());
    let raw_free: u64 = shares.map(|share| share.available_bytes).sum();

    let stored_as = coding.map_or(bucket.replication, |coding| Replication::Coded(coding.code));
    let free = raw_free / stored_as.width() as u64 * stored_as.needed() as u64;
    let below_quota = usage.quota.bytes.map(|quota| quota.saturating_sub(usage.used_bytes));
    let available = free.min(below_quota.unwrap_or(u64::MAX));

    let mut xml = XmlWriter::new();
    xml.open("CapacityInfo");
    xml.number("Capacity", usage.used_bytes.saturating_add(available));
    xml.number("Available", available);
    xml.number("Used", usage.used_bytes);
    xml.close("CapacityInfo");
    Ok(xml.finish())
}

/// Returns a document as if it were an object. An unsatisfiable range is ignored.
fn as_object(context: &RequestContext, document: Bytes) -> Response {
    let size = document.len() as u64;
    let range = context.header("range").and_then(ByteRange::parse);
    let range = range.and_then(|range| range.resolve(size).ok());

    let mut response = response::empty(StatusCode::OK);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, APPLICATION_XML);
    set(headers, ACCEPT_RANGES, "bytes");
    response::set_etag(headers, Etag::whole(Md5::digest(&document).into()));
    response::set_last_modified(headers, context.received_ms);

    let mut body = document;
    if let Some(range) = range {
        set(headers, CONTENT_RANGE, &format!("bytes {}-{}/{size}", range.start, range.end - 1));
        body = body.slice(range.start as usize..range.end as usize);
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    response.headers_mut().insert(CONTENT_LENGTH, body.len().into());
    *response.body_mut() = body.into();
    response
}
