//! TLS for a server whose files are at hand.
//!
//! Its certificates can be for any name and from any authority, while its files name only an
//! address. So the client accepts exactly the certificate in the server's file. The handshake still
//! proves that the peer has its key.

use std::io;
use std::path::Path;
use std::sync::Arc;

use anyhow::Context;
use http_client::ClientTls;
use tokio_rustls::rustls::client::WebPkiServerVerifier;
use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use x509_parser::extensions::GeneralName;

/// The certificate that a server was given.
pub(crate) struct OwnCertificate(CertificateDer<'static>);

impl OwnCertificate {
    /// Reads the first certificate of a PEM file.
    pub(crate) fn read(file: &Path) -> anyhow::Result<Self> {
        let certificate = CertificateDer::from_pem_file(file);
        Ok(Self(certificate.with_context(|| format!("read {}", file.display()))?))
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
        authority: Option<&Path>,
    ) -> anyhow::Result<Arc<dyn ClientTls>> {
        client_tls(Some(self.0), name, authority)
    }
}

/// Returns settings that accept any certificate, for `mc --insecure`.
pub(crate) fn unverified() -> anyhow::Result<Arc<dyn ClientTls>> {
    client_tls(None, None, None)
}

fn client_tls(
    certificate: Option<CertificateDer<'static>>,
    name: Option<String>,
    authority: Option<&Path>,
) -> anyhow::Result<Arc<dyn ClientTls>> {
    let provider = Arc::new(crypto::ring::default_provider());
    let mut roots = RootCertStore::empty();
    if let Some(Ok(certificates)) = authority.map(CertificateDer::pem_file_iter) {
        roots.add_parsable_certificates(certificates.map_while(Result::ok));
    }
    let signed = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone());
    let is_pinned = certificate.is_some();
    let verifier = PinnedCertificate {
        certificate,
        signed: signed.build().ok(),
        algorithms: provider.signature_verification_algorithms,
    };

    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    Ok(Arc::new(PinnedTls { config: config.into(), name, is_pinned }))
}

#[derive(Debug)]
struct PinnedTls {
    config: Arc<ClientConfig>,
    name: Option<String>,
    /// False if any certificate is accepted.
    is_pinned: bool,
}

impl ClientTls for PinnedTls {
    fn config(&self) -> io::Result<Arc<ClientConfig>> {
        Ok(self.config.clone())
    }

    fn server_name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    fn explain(&self, _: &str, error: io::Error) -> io::Error {
        if !self.is_pinned {
            return error;
        }
        io::Error::other(format!(
            "{error} (the certificate in the server's own files is expected; --ca PEM names an \
             authority instead)"
        ))
    }
}

#[derive(Debug)]
struct PinnedCertificate {
    /// `None` accepts any certificate.
    certificate: Option<CertificateDer<'static>>,
    /// Checks any other certificate. `None` if there is no authority.
    signed: Option<Arc<WebPkiServerVerifier>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedCertificate {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.signed {
            _ if self.certificate.as_ref().is_none_or(|own| own == certificate) => {
                Ok(ServerCertVerified::assertion())
            }
            Some(signed) => signed.verify_server_cert(certificate, chain, name, ocsp, now),
            None => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
