//! A pool of kept-alive connections with a maximum size.
//!
//! Each exchange holds a permit for one connection from before it takes the connection until its
//! response is read or dropped. So N workers that share a client with N connections have one each.
//! The connection returned last is taken first, because the server is least likely to have closed
//! it.
//!
//! The server may close an idle connection at any time. If this happens before the request is
//! written, hyper returns the request, and it is sent on another connection. If it was written, the
//! caller decides about a retry.
//!
//! Invariants:
//! * A connection returns to the pool only after its response was read to the end. Dropping a
//!   response closes it.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::header::HOST;
use http::response::Parts;
use http::{HeaderMap, Method, Request, StatusCode};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::body::{Payload, RequestBody};
use crate::endpoint::Endpoint;
use crate::error::Error;
use crate::secure::{Duplex, Secure};

type Connection = SendRequest<RequestBody>;

/// Connections to one HTTP server.
pub struct Pool {
    endpoint: Endpoint,
    secure: Option<Arc<dyn Secure>>,
    connect_timeout: Duration,
    response_timeout: Duration,
    permits: Arc<Semaphore>,
    idle: Mutex<Vec<Connection>>,
}

impl Pool {
    /// Prepares a pool of at most `connections`. Nothing is opened yet.
    pub fn new(
        endpoint: Endpoint,
        secure: Option<Arc<dyn Secure>>,
        connections: usize,
        connect_timeout: Duration,
        response_timeout: Duration,
    ) -> Arc<Self> {
        let permits = Arc::new(Semaphore::new(connections.clamp(1, Semaphore::MAX_PERMITS)));
        let idle = Mutex::new(Vec::new());
        Arc::new(Self { endpoint, secure, connect_timeout, response_timeout, permits, idle })
    }

    /// Returns where its connections lead.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Sends `request` and waits for the head of the response.
    pub(crate) async fn exchange(
        self: &Arc<Self>,
        mut request: Request<RequestBody>,
    ) -> Result<Response, Error> {
        let permit =
            Arc::clone(&self.permits).acquire_owned().await.expect("the semaphore is never closed");
        loop {
            let (mut connection, fresh) = match self.take_idle().await {
                Some(connection) => (connection, false),
                None => (self.connect().await?, true),
            };
            let sent = timeout(self.response_timeout, connection.try_send_request(request)).await;
            match sent.map_err(|_| Error::Timeout(self.response_timeout))? {
                Ok(response) => {
                    let (head, body) = response.into_parts();
                    let lease = Some((connection, permit));
                    let mut response = Response { head, body, lease, pool: Arc::clone(self) };
                    if response.body.is_end_stream() {
                        response.release();
                    }
                    return Ok(response);
                }
                Err(mut error) => match error.take_message() {
                    Some(unsent) if !fresh => request = unsent,
                    _ => return Err(Error::Transport(error.into_error())),
                },
            }
        }
    }

    /// Sends a document to `path` and returns status and body of the answer, which has at most
    /// `limit` bytes.
    ///
    /// # Errors
    ///
    /// If the server is out of reach, too slow, or says more than `limit` bytes.
    pub async fn post(
        self: &Arc<Self>,
        path: &str,
        headers: HeaderMap,
        document: Bytes,
        limit: usize,
    ) -> Result<(StatusCode, Bytes), Error> {
        let mut request = Request::new(Payload::from(document).into_body());
        *request.method_mut() = Method::POST;
        *request.uri_mut() =
            path.parse().map_err(|_| Error::Request(format!("{path:?} is no path")))?;
        *request.headers_mut() = headers;
        request.headers_mut().insert(HOST, self.endpoint.authority().clone());
        let response = self.exchange(request).await?;
        let status = response.head.status;
        Ok((status, response.collect(limit).await?))
    }

    /// Opens connections in advance until `count` are idle, so that the first requests of a
    /// benchmark are not slowed down. Idle connections hold no permits, so they are counted against
    /// those that are free.
    pub(crate) async fn open(&self, count: usize) -> Result<(), Error> {
        while self.idle.lock().len() < count.min(self.permits.available_permits()) {
            let connection = self.connect().await?;
            self.idle.lock().push(connection);
        }
        Ok(())
    }

    async fn take_idle(&self) -> Option<Connection> {
        loop {
            let mut connection = self.idle.lock().pop()?;
            if !connection.is_closed() && connection.ready().await.is_ok() {
                return Some(connection);
            }
        }
    }

    async fn connect(&self) -> Result<Connection, Error> {
        let failed = |source| Error::Connect { address: self.endpoint.to_string(), source };
        let stream = timeout(
            self.connect_timeout,
            TcpStream::connect((self.endpoint.host(), self.endpoint.port())),
        )
        .await
        .map_err(|_| Error::Timeout(self.connect_timeout))?
        .map_err(failed)?;
        // The head of a request and the last piece of its body must be sent without waiting for an
        // acknowledgement.
        stream.set_nodelay(true).map_err(failed)?;
        if !self.endpoint.is_https() {
            return speak(stream).await;
        }
        let Some(secure) = &self.secure else {
            let reason = "needs TLS, and nobody is named whose certificates are trusted";
            return Err(Error::Endpoint { endpoint: self.endpoint.to_string(), reason });
        };
        let shaken =
            timeout(self.connect_timeout, secure.secure(self.endpoint.host(), stream)).await;
        speak(shaken.map_err(|_| Error::Timeout(self.connect_timeout))?.map_err(failed)?).await
    }
}

/// Starts HTTP on a connection.
async fn speak(stream: impl Duplex + 'static) -> Result<Connection, Error> {
    let (connection, driver) =
        http1::Builder::new().handshake(TokioIo::new(stream)).await.map_err(Error::Transport)?;
    tokio::spawn(async move {
        // The exchange that uses this connection receives the error.
        let _ = driver.await;
    });
    Ok(connection)
}

/// A response whose body has not been read yet.
pub(crate) struct Response {
    pub(crate) head: Parts,
    body: Incoming,
    lease: Option<(Connection, OwnedSemaphorePermit)>,
    pool: Arc<Pool>,
}

impl Response {
    /// Returns the next piece of the body, or `None` at its proper end.
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            let next = poll_fn(|context| Pin::new(&mut self.body).poll_frame(context));
            let limit = self.pool.response_timeout;
            match timeout(limit, next).await.map_err(|_| Error::Timeout(limit))? {
                Some(Ok(frame)) => {
                    if let Ok(bytes) = frame.into_data() {
                        return Ok(Some(bytes));
                    }
                }
                Some(Err(error)) => {
                    self.lease = None;
                    return Err(Error::Transport(error));
                }
                None => {
                    self.release();
                    return Ok(None);
                }
            }
        }
    }

    /// Returns the whole body, or an error if it is longer than `limit` bytes.
    pub(crate) async fn collect(mut self, limit: usize) -> Result<Bytes, Error> {
        let Some(first) = self.chunk().await? else { return Ok(Bytes::new()) };
        let mut whole: Option<BytesMut> = None;
        let mut length = first.len();
        while length <= limit {
            let Some(next) = self.chunk().await? else {
                return Ok(whole.map_or(first, BytesMut::freeze));
            };
            length += next.len();
            whole.get_or_insert_with(|| BytesMut::from(first.as_ref())).extend_from_slice(&next);
        }
        Err(Error::TooLarge { limit })
    }

    /// Reads the body to its end. If it is longer than `limit` bytes, the connection is closed
    /// instead.
    pub(crate) async fn discard(self, limit: usize) -> Result<(), Error> {
        match self.collect(limit).await {
            Ok(_) | Err(Error::TooLarge { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Closes the connection instead of returning it to the pool.
    pub(crate) fn forget_connection(&mut self) {
        if let Some((connection, permit)) = self.lease.take() {
            drop((connection, permit));
        }
    }

    fn release(&mut self) {
        if let Some((connection, permit)) = self.lease.take() {
            self.pool.idle.lock().push(connection);
            drop(permit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_opened_in_advance_are_never_more_than_the_maximum() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap()).parse().unwrap();
        let second = Duration::from_secs(1);
        let pool = Pool::new(endpoint, None, 3, second, second);
        for (count, idle) in [(2, 2), (2, 2), (9, 3), (9, 3)] {
            pool.open(count).await.unwrap();
            assert_eq!(pool.idle.lock().len(), idle);
        }
    }
}
