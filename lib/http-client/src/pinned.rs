//! TLS for a server that is known by its certificate or its authority, whatever its name is. The
//! handshake still proves that the peer has the key of the certificate that it shows.

use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{
    WebPkiServerVerifier, verify_server_cert_signed_by_trust_anchor,
};
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use wire::cluster::join::Fingerprint;

use crate::{ClientTls, WallClock};

/// Which certificate a server may show.
#[derive(Debug, Clone)]
pub enum CertificatePin {
    /// Any. The caller must authenticate the server in another way, or not care.
    Any,
    /// Exactly this one.
    Exact(CertificateDer<'static>),
    /// One that the authority with this fingerprint has signed. The server sends both.
    Authority(Fingerprint),
}

impl CertificatePin {
    /// Returns settings that accept the pinned certificate. They also accept one for `name`, or
    /// else for the host, that an authority in the PEM file `others` has signed.
    pub fn into_tls(self, name: Option<String>, others: Option<&Path>) -> Arc<dyn ClientTls> {
        #[expect(deprecated, reason = "the successor, AWS-LC, is a large C library to build")]
        let provider = Arc::new(crypto::ring::default_provider());
        let mut roots = RootCertStore::empty();
        if let Some(Ok(pem)) = others.map(platform::user_file::read) {
            let certificates = CertificateDer::pem_slice_iter(pem.as_bytes());
            roots.add_parsable_certificates(certificates.map_while(Result::ok));
        }
        let signed = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.clone());
        let verifier = PinVerifier {
            pin: self.clone(),
            signed: signed.build().ok(),
            algorithms: provider.signature_verification_algorithms,
        };

        let config = ClientConfig::builder_with_details(provider, Arc::new(WallClock))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        Arc::new(PinnedTls { config: config.into(), name, pin: self })
    }
}

#[derive(Debug)]
struct PinnedTls {
    config: Arc<ClientConfig>,
    name: Option<String>,
    pin: CertificatePin,
}

impl ClientTls for PinnedTls {
    fn config(&self) -> io::Result<Arc<ClientConfig>> {
        Ok(self.config.clone())
    }

    fn server_name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    fn explain(&self, _: &str, error: io::Error) -> io::Error {
        io::Error::other(match &self.pin {
            CertificatePin::Any => return error,
            CertificatePin::Exact(_) => format!(
                "{error} (expected the certificate in the server's own files; to trust a CA \
                 instead, pass --ca PEM)"
            ),
            CertificatePin::Authority(fingerprint) => {
                format!(
                    "{error} (a node of the cluster with the fingerprint {fingerprint} is expected)"
                )
            }
        })
    }
}

#[derive(Debug)]
struct PinVerifier {
    pin: CertificatePin,
    /// Checks any other certificate. `None` if there is no authority.
    signed: Option<Arc<WebPkiServerVerifier>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl PinVerifier {
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        match &self.pin {
            CertificatePin::Any => Ok(()),
            CertificatePin::Exact(own) if own == certificate => Ok(()),
            CertificatePin::Exact(_) => {
                Err(CertificateError::ApplicationVerificationFailure.into())
            }
            CertificatePin::Authority(fingerprint) => {
                let authority = chain.iter().find(|it| Fingerprint::of(it) == *fingerprint);
                let mut roots = RootCertStore::empty();
                roots.add(authority.ok_or(CertificateError::UnknownIssuer)?.clone())?;
                let (parsed, algorithms) = (certificate.try_into()?, self.algorithms.all);
                verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], now, algorithms)
            }
        }
    }
}

impl ServerCertVerifier for PinVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match (self.check(certificate, chain, now), &self.signed) {
            (Err(_), Some(signed)) => {
                signed.verify_server_cert(certificate, chain, name, ocsp, now)
            }
            (checked, _) => checked.map(|()| ServerCertVerified::assertion()),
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
