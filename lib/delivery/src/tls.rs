//! Selects the CAs that are trusted for a target's certificate.

use std::sync::Arc;

use anyhow::Context;
use http_client::{Authorities, ClientTls};
use wire::om::{TargetSettings, TargetUrl};

/// Returns the parts of a target's URL, and its TLS if the URL asks for that.
pub(crate) fn url_and_tls(
    settings: &TargetSettings,
) -> anyhow::Result<(TargetUrl<'_>, Option<Arc<dyn ClientTls>>)> {
    let url = settings.split_url().context("the target's URL is invalid")?;
    let store = match &settings.authorities {
        _ if !url.has_tls => return Ok((url, None)),
        Some(pem) => Authorities::of_pem(pem, "the target's settings")?,
        None => Authorities::of_system()?,
    };
    Ok((url, Some(store.into_tls(None))))
}
