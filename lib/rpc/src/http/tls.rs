//! TLS for all listeners and for calls between nodes, with certificate reloading.
//!
//! | port | protocol | certificates |
//! | --- | --- | --- |
//! | internal | mutual TLS 1.3 | from the cluster's CA; the caller also checks the host name |
//! | S3 | TLS 1.2 or 1.3 | from the operator's files; without them, the port has no TLS |
//! | admin, console | TLS 1.2 or 1.3 | from the operator's files, or else from the cluster's CA |
//!
//! A single server has no CA, so its ports use TLS only with the operator's files.
//!
//! The files are checked for changes every five seconds. New certificates apply to new connections
//! only. If the new files are unusable, the error is logged once and the old certificates stay in
//! use.
//!
//! Invariants:
//! * Every handshake has a deadline.
//! * No certificate is accepted without verification.
//! * On an internal port, a client without a certificate can only ask to join the cluster.
//!
//! `node` issues the cluster's certificates. Calls are also signed with the cluster key (see
//! `auth`).

use std::io;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use http_client::{BatchedReads, ClientTls, WallClock};
use parking_lot::{Mutex, RwLock};
use platform::net::{Connection, socket_of};
use platform::task;
use platform::worker::{Progress, Spec, Worker, Workers};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{Acceptor, WebPkiClientVerifier};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    self, CipherSuite, ClientConfig, ProtocolVersion, RootCertStore, ServerConfig, crypto,
};
use tokio_rustls::{LazyConfigAcceptor, TlsStream};
use wire::status::{Failure, Status};

/// How long a handshake may take, except on the S3 port. It needs two round trips and some
/// arithmetic, so a slower client is probably hostile.
pub const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);
/// How often the files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);
/// The only protocol offered. A client that also offers HTTP/2 then uses HTTP/1.1.
const ALPN: &[u8] = b"http/1.1";
/// The protocol that a node offers to another. No server selects it. It only shows who is calling.
const NODE_ALPN: &[u8] = b"ferrozone-node";

/// The paths of the certificate and the key of a public port, in PEM format.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsFiles {
    /// The server's certificate, followed by any intermediate certificates.
    pub certificate: PathBuf,
    /// The private key of that certificate.
    pub key: PathBuf,
}

/// The certificates that the cluster's CA has issued for one node, all in PEM format.
pub struct ClusterCertificates {
    /// The node's certificate.
    pub certificate: String,
    /// The private key of that certificate.
    pub key: String,
    /// The certificate of the issuing CA.
    pub authority: String,
    /// A second trusted CA, during a CA rotation.
    pub other_authority: Option<String>,
}

impl ClusterCertificates {
    fn configure(&self, is_internal: bool) -> Result<TlsConfigs, TlsError> {
        let path = PathBuf::from("the node's file");
        let unreadable = |source| TlsError::Unreadable { path: path.clone(), source };
        let read =
            |pem: &String| CertificateDer::from_pem_slice(pem.as_bytes()).map_err(unreadable);
        let chain = vec![read(&self.certificate)?, read(&self.authority)?];
        let key = PrivateKeyDer::from_pem_slice(self.key.as_bytes()).map_err(unreadable)?;

        let trusted = std::iter::once(&self.authority).chain(&self.other_authority);
        let authorities = (&path, trusted.map(read).collect::<Result<_, _>>()?);
        let mut configs = configure((&path, chain), key, is_internal.then_some(authorities))?;
        // The CA is a trust anchor, whose expiry does not matter.
        configs.certificates.truncate(1);
        Ok(configs)
    }
}

/// Why certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// A file cannot be read, or does not hold what it should.
    #[error("cannot read {}", .path.display())]
    Unreadable {
        /// The path of the certificate or key file.
        path: PathBuf,
        /// The I/O or PEM parsing error.
        #[source]
        source: rustls::pki_types::pem::Error,
    },
    /// A file holds no certificate.
    #[error("{} holds no certificate", .0.display())]
    Empty(PathBuf),
    /// The certificate and the key do not match, or one is of an unsupported kind.
    #[error("the certificate in {} cannot be used", .path.display())]
    Unusable {
        /// The certificate's file.
        path: PathBuf,
        /// The error from rustls.
        #[source]
        source: rustls::Error,
    },
    /// The CA certificate is unusable.
    #[error("the CA certificate in {} cannot be used: {reason}", .path.display())]
    NoAuthority {
        /// Where the CA certificate was read from.
        path: PathBuf,
        /// Why rustls rejected it.
        reason: String,
    },
}

/// Serves a connection of the internal port whose client has no certificate.
pub type AnonymousClientHandler =
    Box<dyn Fn(AnonymousClientStream) -> BoxFuture<'static, ()> + Send + Sync>;
/// The server's end of such a connection.
pub type AnonymousClientStream = tokio_rustls::server::TlsStream<BatchedReads<Connection>>;

/// The certificates of a listener, and of calls between hosts.
pub struct Tls {
    /// `None` for a certificate that the cluster has made itself.
    files: Option<TlsFiles>,
    anonymous_handler: OnceLock<AnonymousClientHandler>,
    /// See [`Self::calling_node`].
    calling_node: OnceLock<Option<IpAddr>>,
    current: RwLock<TlsConfigs>,
    file_stats: Mutex<FileStats>,
    /// Why the current files are not in use.
    reload_failure: Mutex<Option<Failure>>,
}

#[derive(Clone)]
struct TlsConfigs {
    server: Arc<ServerConfig>,
    client: Option<Arc<ClientConfig>>,
    /// The chain from the operator's files, or the node's own certificate.
    certificates: Vec<CertificateDer<'static>>,
}

/// Inode number, time and size of each file that exists. A new file may have the same time and size
/// as the old one.
type FileStats = Vec<Option<(u64, SystemTime, u64)>>;

impl Tls {
    /// Loads the certificate chain and the private key. Fails if they are unreadable or do not
    /// match.
    pub fn open(files: TlsFiles) -> Result<Arc<Self>, TlsError> {
        // Taken before the files are read, so that the next check notices a change in between.
        let file_stats = Mutex::new(file_stats(&files));
        let current = RwLock::new(load(&files)?);
        let (anonymous_handler, calling_node, reload_failure) = Default::default();
        Ok(Arc::new(Self {
            files: Some(files),
            anonymous_handler,
            calling_node,
            current,
            file_stats,
            reload_failure,
        }))
    }

    /// Creates the TLS configuration of a listener from certificates that the cluster's own CA has
    /// issued. The chain includes the CA certificate, so that clients can pin it.
    ///
    /// `is_internal` selects mutual TLS, for the port on which nodes call each other. A node that
    /// wants to join has no certificate yet, so such clients go to the handler set with
    /// [`Self::admit_anonymous_clients`]. Any other port needs no client certificate, and also
    /// accepts plain HTTP from loopback.
    pub fn of_cluster(
        certificates: &ClusterCertificates,
        is_internal: bool,
    ) -> Result<Arc<Self>, TlsError> {
        let current = RwLock::new(certificates.configure(is_internal)?);
        let (anonymous_handler, calling_node, file_stats, reload_failure) = Default::default();
        Ok(Arc::new(Self {
            files: None,
            anonymous_handler,
            calling_node,
            current,
            file_stats,
            reload_failure,
        }))
    }

    /// Replaces the certificates of [`Self::of_cluster`]. Those from files stay.
    pub fn renew(&self, certificates: &ClusterCertificates) -> Result<(), TlsError> {
        if self.files.is_none() {
            let is_internal = self.current.read().client.is_some();
            *self.current.write() = certificates.configure(is_internal)?;
        }
        Ok(())
    }

    /// Sets the handler for clients without a certificate, which are dropped until then. Later
    /// calls have no effect.
    pub fn admit_anonymous_clients(&self, handler: AnonymousClientHandler) {
        self.anonymous_handler.get_or_init(|| handler);
    }

    /// Returns `Some` once a client has introduced itself as a node of any cluster, with its
    /// address if that is known. This precedes authentication, so anyone can claim it.
    pub fn calling_node(&self) -> Option<Option<IpAddr>> {
        self.calling_node.get().copied()
    }

    /// Returns whether loopback clients may use plain HTTP.
    pub fn is_optional_on_loopback(&self) -> bool {
        self.files.is_none() && self.current.read().client.is_none()
    }

    /// Checks the files, and reads them again if they have changed. Returns whether new ones are in
    /// use now.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let Some(files) = &self.files else { return Ok(false) };
        // The lock is held to the end, so that a slow reload cannot undo a later one.
        let mut known = self.file_stats.lock();
        let found = file_stats(files);
        if std::mem::replace(&mut *known, found.clone()) == found {
            return Ok(false);
        }

        let loaded = load(files);
        *self.reload_failure.lock() =
            loaded.as_ref().err().map(|error| Failure::new(Status::Invalid, error.to_string()));
        *self.current.write() = loaded?;
        Ok(true)
    }

    /// Reads the files again even if they look unchanged, and logs the outcome. An operator may
    /// have corrected only their permissions.
    pub async fn force_reload(self: Arc<Self>) {
        self.file_stats.lock().clear();
        reload_and_log(self).await;
    }

    /// Starts a worker with this name, which checks the files until this `Tls` is dropped.
    pub fn watch(self: &Arc<Self>, workers: &Workers, name: &'static str) {
        if self.files.is_some() {
            workers.start(self, CertificateReload { name });
        }
    }

    /// Returns the certificates in use, for expiry checks. They differ from the files while those
    /// are unusable.
    pub fn certificates(&self) -> Vec<CertificateDer<'static>> {
        self.current.read().certificates.clone()
    }

    /// Performs the server side of the TLS handshake. Fails after `deadline`.
    pub async fn accept(
        &self,
        stream: Connection,
        deadline: Duration,
    ) -> io::Result<MaybeTlsStream> {
        if self.is_optional_on_loopback() && is_plain_on_loopback(&stream, deadline).await? {
            return Ok(MaybeTlsStream::Plain(stream));
        }
        let is_internal = self.current.read().client.is_some();
        let socket = socket_of(&stream).filter(|_| is_internal && self.calling_node().is_none());
        let peer = socket.and_then(|socket| Some(socket.peer_addr().ok()?.ip()));

        let handshake = async {
            let start =
                LazyConfigAcceptor::new(Acceptor::default(), BatchedReads::new(stream)).await?;
            if start.client_hello().alpn().is_some_and(|mut all| all.any(|it| it == NODE_ALPN)) {
                self.calling_node.get_or_init(|| peer);
            }
            let config = self.current.read().server.clone();
            start.into_stream(config).await
        };
        let stream = timeout(deadline, handshake).await.map_err(|_| late())??;

        if is_internal && stream.get_ref().1.peer_certificates().is_none() {
            if let Some(serve) = self.anonymous_handler.get() {
                serve(stream).await;
            }
            return Err(io::Error::other("the client has no certificate"));
        }
        Ok(MaybeTlsStream::Secure(Box::new(TlsStream::Server(stream))))
    }
}

impl ClientTls for Tls {
    fn config(&self) -> io::Result<Arc<ClientConfig>> {
        let config = self.current.read().client.clone();
        config.ok_or_else(|| io::Error::other("no CA is configured to verify peers"))
    }
}

impl std::fmt::Debug for Tls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tls({:?})", self.files)
    }
}

/// Reads certificates again when their files change.
struct CertificateReload {
    name: &'static str,
}

impl Worker for CertificateReload {
    type Owner = Tls;

    fn spec(&self, _: &Tls) -> Spec {
        Spec {
            essential: Some("connections fail once a certificate has expired"),
            rests_first: true,
            is_quiet: true,
            ..Spec::new(self.name, "checks", RELOAD_INTERVAL)
        }
    }

    async fn run_once(&mut self, tls: &Arc<Tls>) -> Result<Progress, Failure> {
        reload_and_log(tls.clone()).await;
        tls.reload_failure.lock().clone().map_or(Ok(Progress::done(1)), Err)
    }
}

async fn reload_and_log(tls: Arc<Tls>) {
    let Some(certificate) = tls.files.as_ref().map(|it| it.certificate.clone()) else { return };
    let certificate = certificate.display();
    match task::spawn_blocking(move || tls.reload()).await {
        Ok(Ok(false)) | Err(_) => {}
        Ok(Ok(true)) => tracing::info!(%certificate, "certificates were replaced"),
        Ok(Err(error)) => {
            let cause =
                std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
            tracing::error!(%error, cause, "the new certificates cannot be used; keeping the previous ones");
        }
    }
}

async fn is_plain_on_loopback(stream: &Connection, deadline: Duration) -> io::Result<bool> {
    /// The first byte of a TLS handshake (RFC 8446, 5.1).
    const HANDSHAKE: u8 = 22;

    let Some(socket) = socket_of(stream) else { return Ok(false) };
    let mut first = [HANDSHAKE];
    if socket.peer_addr()?.ip().to_canonical().is_loopback() {
        timeout(deadline, socket.peek(&mut first)).await.map_err(|_| late())??;
    }
    Ok(first != [HANDSHAKE])
}

fn late() -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, "the TLS handshake timed out")
}

#[expect(
    clippy::disallowed_methods,
    reason = "rustls reads the certificates from the real machine"
)]
fn file_stats(files: &TlsFiles) -> FileStats {
    let stat = |path: &PathBuf| {
        let metadata = std::fs::metadata(path).ok()?;
        Some((metadata.ino(), metadata.modified().ok()?, metadata.len()))
    };
    [&files.certificate, &files.key].map(stat).into()
}

fn load(files: &TlsFiles) -> Result<TlsConfigs, TlsError> {
    let certificates = certificates(&files.certificate)?;
    let key = PrivateKeyDer::from_pem_slice(read_pem(&files.key)?.as_bytes())
        .map_err(|source| TlsError::Unreadable { path: files.key.clone(), source })?;
    configure((&files.certificate, certificates), key, None)
}

/// Certificates, and where they are from.
type NamedCertificates<'a> = (&'a PathBuf, Vec<CertificateDer<'static>>);

fn configure(
    (path, certificates): NamedCertificates<'_>,
    key: PrivateKeyDer<'static>,
    authorities: Option<NamedCertificates<'_>>,
) -> Result<TlsConfigs, TlsError> {
    let unusable = |source| TlsError::Unusable { path: path.clone(), source };
    #[expect(deprecated, reason = "the successor, AWS-LC, is a large C library to build")]
    let provider = Arc::new(crypto::ring::default_provider());

    // Without a CA, clients need no certificate.
    let Some((authority, authorities)) = authorities else {
        let builder =
            ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.map_err(unusable)?.with_no_client_auth();
        let mut server = builder.with_single_cert(certificates.clone(), key).map_err(unusable)?;
        server.alpn_protocols = vec![ALPN.to_vec()];
        return Ok(TlsConfigs { server: Arc::new(server), client: None, certificates });
    };

    let no_authority = |reason: String| TlsError::NoAuthority { path: authority.clone(), reason };
    let mut roots = RootCertStore::empty();
    for certificate in &authorities {
        roots.add(certificate.clone()).map_err(|error| no_authority(error.to_string()))?;
    }
    let roots = Arc::new(roots);

    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone());
    let verifier = verifier.allow_unauthenticated().build();
    let verifier = verifier.map_err(|error| no_authority(error.to_string()))?;
    let builder = ServerConfig::builder_with_details(provider, Arc::new(WallClock))
        .with_protocol_versions(&[&TLS13]);
    let builder = builder.map_err(unusable)?.with_client_cert_verifier(verifier);
    let server =
        builder.with_single_cert(certificates.clone(), key.clone_key()).map_err(unusable)?;

    // The client's order decides. AES-128 has four rounds fewer than AES-256, which is the default.
    #[expect(deprecated, reason = "the successor, AWS-LC, is a large C library to build")]
    let mut provider = crypto::ring::default_provider();
    let is_preferred = |suite| suite == CipherSuite::TLS13_AES_128_GCM_SHA256;
    provider.cipher_suites.sort_by_key(|suite| !is_preferred(suite.suite()));
    let builder = ClientConfig::builder_with_details(provider.into(), Arc::new(WallClock))
        .with_protocol_versions(&[&TLS13]);
    let builder = builder.map_err(unusable)?.with_root_certificates(roots);
    let mut client = builder.with_client_auth_cert(certificates.clone(), key).map_err(unusable)?;
    client.alpn_protocols = vec![ALPN.to_vec(), NODE_ALPN.to_vec()];
    Ok(TlsConfigs { server: Arc::new(server), client: Some(Arc::new(client)), certificates })
}

fn read_pem(path: &Path) -> Result<String, TlsError> {
    let unreadable =
        |error| TlsError::Unreadable { path: path.to_owned(), source: pem::Error::Io(error) };
    platform::user_file::read(path).map_err(unreadable)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let unreadable = |source| TlsError::Unreadable { path: path.to_owned(), source };
    let text = read_pem(path)?;
    let found = CertificateDer::pem_slice_iter(text.as_bytes());
    let found: Vec<_> = found.collect::<Result<_, _>>().map_err(unreadable)?;
    if found.is_empty() {
        return Err(TlsError::Empty(path.to_owned()));
    }
    Ok(found)
}

/// A connection with or without TLS.
#[derive(Debug)]
pub enum MaybeTlsStream {
    /// Without TLS, as on loopback or within a single host.
    Plain(Connection),
    /// With TLS.
    Secure(Box<TlsStream<BatchedReads<Connection>>>),
}

/// The negotiated protocol version and cipher suite, named as in OpenSSL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TlsSession {
    /// Such as `TLSv1.2`.
    pub version: &'static str,
    /// Such as `ECDHE-RSA-AES128-GCM-SHA256`.
    pub cipher: &'static str,
}

impl MaybeTlsStream {
    /// Returns the negotiated parameters, or `None` without TLS.
    pub fn session(&self) -> Option<TlsSession> {
        let Self::Secure(stream) = self else { return None };
        let (_, connection) = stream.get_ref();
        let version = match connection.protocol_version()? {
            ProtocolVersion::TLSv1_3 => "TLSv1.3",
            _ => "TLSv1.2",
        };

        let cipher = match connection.negotiated_cipher_suite()?.suite() {
            CipherSuite::TLS13_AES_128_GCM_SHA256 => "TLS_AES_128_GCM_SHA256",
            CipherSuite::TLS13_AES_256_GCM_SHA384 => "TLS_AES_256_GCM_SHA384",
            CipherSuite::TLS13_CHACHA20_POLY1305_SHA256 => "TLS_CHACHA20_POLY1305_SHA256",
            CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256 => "ECDHE-ECDSA-AES128-GCM-SHA256",
            CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384 => "ECDHE-ECDSA-AES256-GCM-SHA384",
            CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256 => {
                "ECDHE-ECDSA-CHACHA20-POLY1305"
            }
            CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256 => "ECDHE-RSA-AES128-GCM-SHA256",
            CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384 => "ECDHE-RSA-AES256-GCM-SHA384",
            CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256 => {
                "ECDHE-RSA-CHACHA20-POLY1305"
            }
            other => other.as_str()?,
        };
        Some(TlsSession { version, cipher })
    }
}

impl AsyncRead for MaybeTlsStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Self::Secure(stream) => Pin::new(stream.as_mut()).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for MaybeTlsStream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(context, data),
            Self::Secure(stream) => Pin::new(stream.as_mut()).poll_write(context, data),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(context, slices),
            Self::Secure(stream) => Pin::new(stream.as_mut()).poll_write_vectored(context, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Secure(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(context),
            Self::Secure(stream) => Pin::new(stream.as_mut()).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Self::Secure(stream) => Pin::new(stream.as_mut()).poll_shutdown(context),
        }
    }
}
