//! The certificates that a client trusts: those of a file, or those of the system.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_rustls::rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio_rustls::rustls::{CertificateError, Error, RootCertStore};

use crate::BoxError;
use crate::tls::provider;

/// The system's store, once it has been read. That takes several milliseconds.
static OF_SYSTEM: Mutex<Option<Authorities>> = Mutex::new(None);

/// Trusted certificates. Clones share them.
#[derive(Debug, Clone)]
pub struct Authorities {
    certificates: Arc<[CertificateDer<'static>]>,
    verifier: Arc<WebPkiServerVerifier>,
    /// What messages call them.
    pub(crate) name: String,
}

/// A source of certificates that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("use the CA certificates of {name}")]
pub struct AuthoritiesError {
    name: String,
    source: BoxError,
}

impl Authorities {
    /// Reads a PEM file, or without one the system's store.
    pub fn open(file: Option<&Path>) -> Result<Self, AuthoritiesError> {
        let Some(file) = file else { return Self::of_system() };
        let name = file.display().to_string();
        match platform::user_file::read(file) {
            Ok(pem) => Self::of_pem(&pem, &name),
            Err(error) => Err(AuthoritiesError { name, source: error.into() }),
        }
    }

    /// Returns the system's store, which `SSL_CERT_FILE` and `SSL_CERT_DIR` replace.
    pub fn of_system() -> Result<Self, AuthoritiesError> {
        let mut cached = OF_SYSTEM.lock();
        if let Some(authorities) = &*cached {
            return Ok(authorities.clone());
        }

        let mut found = rustls_native_certs::load_native_certs();
        let read = match found.errors.pop() {
            Some(error) if found.certs.is_empty() => Err(error.into()),
            _ => Ok(found.certs),
        };
        Ok(cached.insert(Self::new(read, "the system's trust store")?).clone())
    }

    /// Parses PEM. Messages call it `name`.
    pub fn of_pem(pem: &str, name: &str) -> Result<Self, AuthoritiesError> {
        Self::new(parse(pem), name)
    }

    /// Like [`Self::of_pem`], but also trusts the system's store if there is one.
    pub fn of_pem_and_system(pem: &str, name: &str) -> Result<Self, AuthoritiesError> {
        let system = Self::of_system().map(|it| it.certificates.to_vec()).unwrap_or_default();
        Self::new(parse(pem).map(|own| [own, system].concat()), name)
    }

    fn new(read: Certificates, name: &str) -> Result<Self, AuthoritiesError> {
        let build = || -> Result<Self, BoxError> {
            let (certificates, mut roots) = (read?, RootCertStore::empty());
            match roots.add_parsable_certificates(certificates.iter().cloned()) {
                (0, 0) => return Err("it holds no certificate".into()),
                (0, count) => {
                    return Err(format!("none of its {count} certificates can be used").into());
                }
                _ => {}
            }
            let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider());
            let (certificates, name) = (certificates.into(), name.to_owned());
            Ok(Self { certificates, verifier: verifier.build()?, name })
        };
        build().map_err(|source| AuthoritiesError { name: name.to_owned(), source })
    }

    /// Accepts a certificate for `name` that one of them has signed, or that is one of them.
    pub(crate) fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.verifier.verify_server_cert(certificate, chain, name, &[], now) {
            // webpki rejects a server certificate with CA:TRUE, after it has checked the dates.
            Err(Error::InvalidCertificate(CertificateError::Other(_)))
                if self.certificates.iter().any(|trusted| trusted == certificate) =>
            {
                verify_server_name(&certificate.try_into()?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }
}

type Certificates = Result<Vec<CertificateDer<'static>>, BoxError>;

fn parse(pem: &str) -> Certificates {
    Ok(CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>()?)
}
