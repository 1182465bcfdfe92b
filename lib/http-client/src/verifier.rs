//! TLS for a client that has no certificate of its own. It accepts a server whose certificate
//! [`Authorities`] vouch for, or one that is *pinned*, whatever its name is. The handshake still
//! proves that the peer has the key of the certificate that it shows.

use std::io;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use tokio_rustls::rustls::crypto::{self, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use wire::cluster::join::Fingerprint;

use crate::tls::provider;
use crate::{Authorities, ClientTls, WallClock};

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
    /// else for the host, that `others` vouch for.
    pub fn into_tls(self, name: Option<String>, others: Option<Authorities>) -> Arc<dyn ClientTls> {
        VerifyingTls::shared(Some(self), others, name)
    }
}

impl Authorities {
    /// Returns settings that accept their certificates for `name`, or else for the host.
    pub fn into_tls(self, name: Option<String>) -> Arc<dyn ClientTls> {
        VerifyingTls::shared(None, Some(self), name)
    }
}

#[derive(Debug)]
struct VerifyingTls {
    config: Arc<ClientConfig>,
    verifier: Arc<Verifier>,
    name: Option<String>,
}

impl VerifyingTls {
    fn shared(
        pin: Option<CertificatePin>,
        authorities: Option<Authorities>,
        name: Option<String>,
    ) -> Arc<Self> {
        let provider = provider();
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Arc::new(Verifier { pin, authorities, algorithms });
        let mut config = ClientConfig::builder_with_details(provider, Arc::new(WallClock))
            .with_safe_default_protocol_versions()
            .expect("ring supports the default versions")
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_no_client_auth();
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Arc::new(Self { config: config.into(), verifier, name })
    }
}

impl ClientTls for VerifyingTls {
    fn config(&self) -> io::Result<Arc<ClientConfig>> {
        Ok(self.config.clone())
    }

    fn server_name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    fn explain(&self, server_name: &str, error: io::Error) -> io::Error {
        io::Error::other(match (&self.verifier.pin, &self.verifier.authorities) {
            (Some(CertificatePin::Exact(_)), _) => format!(
                "{error} (expected the certificate in the server's own files; to trust a CA \
                 instead, pass --ca PEM)"
            ),
            (Some(CertificatePin::Authority(fingerprint)), _) => format!(
                "{error} (a node of the cluster with the fingerprint {fingerprint} is expected)"
            ),
            (None, Some(Authorities { name, .. })) => format!(
                "{error} (the certificate is verified against {name} for the name {server_name}; \
                 to trust another CA, pass --ca PEM)"
            ),
            _ => return error,
        })
    }
}

#[derive(Debug)]
struct Verifier {
    pin: Option<CertificatePin>,
    authorities: Option<Authorities>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn check_pin(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        match &self.pin {
            Some(CertificatePin::Any) => Ok(()),
            Some(CertificatePin::Exact(own)) if own == certificate => Ok(()),
            Some(CertificatePin::Exact(_)) | None => {
                Err(CertificateError::ApplicationVerificationFailure.into())
            }
            Some(CertificatePin::Authority(fingerprint)) => {
                let authority = chain.iter().find(|it| Fingerprint::of(it) == *fingerprint);
                let mut roots = RootCertStore::empty();
                roots.add(authority.ok_or(CertificateError::UnknownIssuer)?.clone())?;
                let (parsed, algorithms) = (certificate.try_into()?, self.algorithms.all);
                verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], now, algorithms)
            }
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match (self.check_pin(certificate, chain, now), &self.authorities) {
            (Err(_), Some(authorities)) => authorities.verify(certificate, chain, name, now),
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
