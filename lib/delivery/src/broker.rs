//! Publishes events to NATS, Redis and Kafka.
//!
//! An event counts as delivered only when the broker has acknowledged it. The exception is the
//! format `MinioPlainNats`, which uses NATS without JetStream and so gets no acknowledgements.
//! After any error the connection is reopened, so the libraries' own retries are not needed.

#![expect(clippy::disallowed_methods, reason = "the libraries of brokers need real sockets")]

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use http::uri::Authority;
use http_client::ClientTls;
use krafka::auth::AuthConfig;
use platform::task::AbortOnDropHandle;
use redis::aio::MultiplexedConnection;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OnceCell, watch};
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;
use wire::om::{EventFormat, Target, TargetKind};

use crate::kafka::{self, Topic};
use crate::message::Message;
use crate::retry::{AttemptError, Blame};
use crate::tls::url_and_tls;

/// Maximum number of bytes that are read from one connection to NATS or Redis, or in one message of
/// Kafka. An unbounded response would otherwise fill the memory.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// How long the events on a new connection to plain NATS wait for an error. NATS acknowledges
/// nothing, but it says so if the user may not publish to the subject.
const NATS_ERROR_TIME: Duration = Duration::from_secs(1);

/// A broker, and the connection to it.
pub(crate) struct Broker {
    kind: TargetKind,
    format: Option<EventFormat>,
    /// The host of the first broker.
    host: String,
    /// `HOST:PORT`. Kafka can have several, with commas between them.
    address: String,
    /// The subject, stream or topic.
    channel: String,
    user: Option<String>,
    secret: Option<String>,
    tls: Option<Arc<dyn ClientTls>>,
    kafka_security: AuthConfig,
    /// It is replaced by an empty cell after an error.
    connection: parking_lot::Mutex<Arc<OnceCell<Connection>>>,
}

enum Connection {
    Nats { client: NatsClient, closed: CancellationToken, _relay: AbortOnDropHandle<()> },
    Redis { client: MultiplexedConnection, _driver: AbortOnDropHandle<()> },
    Kafka(Topic),
}

struct NatsClient {
    inner: async_nats::Client,
    /// The last error that the server has sent.
    error: watch::Receiver<Option<String>>,
    connected_at: Instant,
}

/// Drops a connection unless the operation is marked as successful. This also covers timeouts.
struct ConnectionGuard<'a>(&'a Broker, Option<Arc<OnceCell<Connection>>>);

impl Drop for ConnectionGuard<'_> {
    fn drop(&mut self) {
        let mut current = self.0.connection.lock();
        if self.1.as_ref().is_some_and(|failed| Arc::ptr_eq(failed, &current)) {
            *current = Arc::default();
        }
    }
}

impl Broker {
    pub(crate) fn new(Target { settings, secret, .. }: Target) -> anyhow::Result<Self> {
        let (url, tls) = url_and_tls(&settings)?;
        let brokers = url.authority.split(',').map(str::parse);
        let brokers: Vec<Authority> = brokers.collect::<Result<_, _>>()?;
        let default_port = match settings.kind {
            TargetKind::Nats => 4222,
            TargetKind::Redis => 6379,
            _ => 9092,
        };
        let address_of =
            |it: &Authority| format!("{}:{}", it.host(), it.port_u16().unwrap_or(default_port));
        Ok(Self {
            kafka_security: kafka::security(&settings, secret.as_ref().map(|it| it.0.as_str())),
            kind: settings.kind,
            format: settings.format,
            host: brokers[0].host().to_owned(),
            address: Vec::from_iter(brokers.iter().map(address_of)).join(","),
            channel: url.channel().to_owned(),
            user: settings.user.clone(),
            secret: secret.map(|secret| secret.0),
            tls,
            connection: parking_lot::Mutex::default(),
        })
    }

    pub(crate) async fn send(&self, message: Message) -> Result<(), AttemptError> {
        let cell = self.connection.lock().clone();
        let mut guard = ConnectionGuard(self, Some(cell.clone()));
        let connection = cell.get_or_try_init(|| self.connect()).await;
        let connection = connection.with_context(|| format!("connect to {}", self.address));
        match connection.map_err(|error| AttemptError::of(Blame::Unreachable, error))? {
            Connection::Nats { client, closed, .. } => {
                let sent = closed.run_until_cancelled(self.publish_to_nats(client, message)).await;
                sent.context("the connection was closed")??;
            }
            Connection::Redis { client, .. } => {
                let command = self.redis_command(&message);
                command.exec_async(&mut client.clone()).await.map_err(anyhow::Error::from)?;
            }
            Connection::Kafka(topic) => topic.publish(message).await?,
        }
        guard.1 = None;
        Ok(())
    }

    fn redis_command(&self, Message { id, key, body, is_removal }: &Message) -> redis::Cmd {
        let (mut command, name, body) = (redis::Cmd::new(), &self.channel, &body[..]);
        match self.format {
            Some(EventFormat::MinioRedisHash) if *is_removal => command.arg(("HDEL", name, key)),
            Some(EventFormat::MinioRedisHash) => command.arg(("HSET", name, key)).arg(body),
            Some(_) => command.arg(("RPUSH", name)).arg(body),
            None => command.arg(("XADD", name, "*", "id", id, "event")).arg(body),
        };
        command
    }

    fn tls_name(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }

    async fn open_stream(&self) -> std::io::Result<TcpStream> {
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    async fn connect(&self) -> anyhow::Result<Connection> {
        match self.kind {
            TargetKind::Nats => self.connect_to_nats().await,
            TargetKind::Redis => {
                let stream = self.open_stream().await?;
                let Some(tls) = &self.tls else { return self.connect_to_redis(stream).await };
                let stream = http_client::handshake(&**tls, self.tls_name(), stream).await?;
                self.connect_to_redis(stream).await
            }
            _ => {
                let security = self.kafka_security.clone();
                let topic =
                    Topic::connect(&self.address, &self.channel, security, RESPONSE_BYTES_MAX);
                topic.await.map(Connection::Kafka)
            }
        }
    }

    /// The library buffers responses of any length and does not accept a custom stream. So it
    /// connects through a relay on the loopback address, which limits what it gets.
    async fn connect_to_nats(&self) -> anyhow::Result<Connection> {
        let broker = self.open_stream().await?;
        let listener = Arc::new(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?);
        let (address, closed) = (listener.local_addr()?, CancellationToken::new());
        let relay = relay_once(listener.clone(), broker, closed.clone());
        let _relay = AbortOnDropHandle::new(platform::task::spawn(relay));

        // The library reconnects at least once. Its callback holds the port until it has stopped,
        // so that no other program can take the port and get the credentials.
        let mut options = async_nats::ConnectOptions::new()
            .name("ferrozone")
            .ignore_discovered_servers()
            .max_reconnects(1)
            .reconnect_delay_callback(move |_| {
                let _held = &listener;
                Duration::ZERO
            });
        let (errors, error) = watch::channel(None);
        options = options.event_callback(move |event| {
            if let async_nats::Event::ServerError(error) = event {
                errors.send_replace(Some(error.to_string()));
            }
            std::future::ready(())
        });
        options = match (self.user.clone(), self.secret.clone()) {
            (Some(user), Some(password)) => options.user_and_password(user, password),
            (None, Some(token)) => options.token(token),
            _ => options,
        };
        if let Some(tls) = &self.tls {
            let config = (*tls.config()?).clone();
            options = options.tls_server_name(self.tls_name()).tls_client_config(config);
        }
        let inner = options.connect(address.to_string()).await?;
        let client = NatsClient { inner, error, connected_at: Instant::now() };
        Ok(Connection::Nats { client, closed, _relay })
    }

    /// Plain NATS drops messages that have no subscriber. So unless the format asks for that, this
    /// is a request, which JetStream acknowledges when it has stored the message. The id lets it
    /// discard duplicates.
    async fn publish_to_nats(
        &self,
        NatsClient { inner: client, error, connected_at }: &NatsClient,
        message: Message,
    ) -> anyhow::Result<()> {
        if self.format == Some(EventFormat::MinioPlainNats) {
            client.publish(self.channel.clone(), message.body).await?;
            client.flush().await?;

            // On success, the wait times out without an error.
            let mut error = error.clone();
            let _ = timeout_at(*connected_at + NATS_ERROR_TIME, error.changed()).await;
            let error = error.borrow().clone();
            return error.map_or(Ok(()), |error| bail!("NATS rejected the event: {error}"));
        }

        let mut headers = async_nats::HeaderMap::new();
        headers.insert("Nats-Msg-Id", message.id.as_str());
        let reply =
            match client.request_with_headers(self.channel.clone(), headers, message.body).await {
                Err(error) if error.kind() == async_nats::RequestErrorKind::NoResponders => {
                    bail!("no JetStream stream stores the subject {}", self.channel)
                }
                reply => reply?,
            };
        let ack: serde_json::Value = serde_json::from_slice(&reply.payload).unwrap_or_default();
        ensure!(
            ack["error"].is_null() && ack["seq"].is_u64(),
            "JetStream has not stored the event: {}",
            ack["error"]["description"]
                .as_str()
                .unwrap_or("its response is not an acknowledgement")
        );
        Ok(())
    }

    async fn connect_to_redis(
        &self,
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
    ) -> anyhow::Result<Connection> {
        let mut info = redis::RedisConnectionInfo::default().set_skip_set_lib_name();
        if let Some(user) = &self.user {
            info = info.set_username(user);
        }
        if let Some(password) = &self.secret {
            info = info.set_password(password);
        }
        let (reader, writer) = tokio::io::split(stream);
        let stream = tokio::io::join(reader.take(RESPONSE_BYTES_MAX as u64), writer);
        let config = redis::AsyncConnectionConfig::new().set_response_timeout(None);
        let (client, driver) =
            MultiplexedConnection::new_with_config(&info, stream, config).await?;
        let _driver = AbortOnDropHandle::new(platform::task::spawn(driver));
        Ok(Connection::Redis { client, _driver })
    }
}

/// Joins the first connection of `listener` to `broker`, until either closes or the broker has sent
/// [`RESPONSE_BYTES_MAX`]. The client then fails, so the errors here would add nothing.
async fn relay_once(listener: Arc<TcpListener>, mut broker: TcpStream, closed: CancellationToken) {
    let _closed = closed.drop_guard();
    let Ok((mut client, _)) = listener.accept().await else { return };
    let _ = client.set_nodelay(true);
    let (mut from_client, mut to_client) = client.split();
    let (from_broker, mut to_broker) = broker.split();
    let mut from_broker = from_broker.take(RESPONSE_BYTES_MAX as u64);
    tokio::select! {
        biased;
        _ = tokio::io::copy(&mut from_client, &mut to_broker) => {}
        _ = tokio::io::copy(&mut from_broker, &mut to_client) => {}
    }
}
