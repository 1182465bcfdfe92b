//! TLS for a server whose files are at hand.
//!
//! Its certificates can be for any name and from any authority, while its files name only an
//! address. So the client accepts exactly the certificate in the server's file. The handshake still
//! proves that the peer has its key.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use http_client::{Authorities, CertificatePin, ClientTls};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use x509_parser::extensions::GeneralName;

/// The certificate that a server was given.
pub(crate) struct OwnCertificate(CertificateDer<'static>);

impl OwnCertificate {
    /// Reads the first certificate of a PEM file.
    pub(crate) fn read(file: &Path) -> anyhow::Result<Self> {
        let context = || format!("read {}", file.display());
        let pem = platform::user_file::read(file).with_context(context)?;
        Ok(Self(CertificateDer::from_pem_slice(pem.as_bytes()).with_context(context)?))
    }

    /// Returns a DNS name that the certificate is for, or `host` if it has none.
    pub(super) fn name(&self, host: &str) -> String {
        let first = || {
            let (_, certificate) = x509_parser::parse_x509_certificate(&self.0).ok()?;
            let names = certificate.subject_alternative_name().ok()??;
            names.value.general_names.iter().find_map(|name| match name {
                GeneralName::DNSName(name) => Some(name.replace('*', "any")),
                _ => None,
            })
        };
        first().unwrap_or_else(|| host.to_owned())
    }

    /// Returns settings that accept this certificate. They also accept one for `name` that
    /// `authority` has signed, because a server needs a moment to notice a renewed file.
    pub(crate) fn pinned(
        self,
        name: Option<String>,
        authority: Option<Authorities>,
    ) -> Arc<dyn ClientTls> {
        CertificatePin::Exact(self.0).into_tls(name, authority)
    }
}
