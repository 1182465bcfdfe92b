//! Ports and connections of the current machine.
//!
//! Not here: HTTP and TLS (`rpc`, `http-client`).

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio_util::either::Either;

use crate::hardware::{ByteStream, Port};
use crate::machine::Machine;

/// TCP keepalive of accepted connections. It detects a vanished peer within two minutes, even while
/// a request waits and no other timeout applies, and keeps the entries of NATs and firewalls alive.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(60))
    .with_interval(Duration::from_secs(10))
    .with_retries(6);

/// A connection: a socket of the operating system, or a simulated one.
pub type Connection = Either<TcpStream, Box<dyn ByteStream>>;

/// Returns the socket of a connection, to set its options. A simulated connection has none.
pub fn socket_of(connection: &Connection) -> Option<&TcpStream> {
    match connection {
        Either::Left(socket) => Some(socket),
        Either::Right(_) => None,
    }
}

/// Connects from the caller's machine. Returns the connection and its local IP address.
///
/// # Errors
/// If the host is unknown or rejects the connection. There is no timeout.
pub async fn connect(host: &str, port: u16) -> io::Result<(Connection, IpAddr)> {
    let machine = Machine::current();
    let Some(hardware) = machine.hardware() else {
        let socket = TcpStream::connect((host, port)).await?;
        let local_ip = socket.local_addr()?.ip();
        return Ok((Either::Left(socket), local_ip));
    };
    Ok((Either::Right(hardware.connect(host, port, None).await?), hardware.ip()))
}

/// An open port.
#[derive(Debug)]
pub struct Listener {
    port: Either<TcpListener, Box<dyn Port>>,
    /// Whether it was opened by [`Self::bind_dual_stack`].
    is_dual_stack: bool,
}

impl Listener {
    /// Opens a port on the machine of the caller.
    ///
    /// # Errors
    /// If the address is in use or belongs to another machine.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let port = match Machine::current().hardware() {
            None => Either::Left(TcpListener::bind(address).await?),
            Some(hardware) => Either::Right(hardware.listen(address)?),
        };
        Ok(Self { port, is_dual_stack: false })
    }

    /// Like [`Self::bind`], but for the address `0.0.0.0` it also accepts IPv6 connections if
    /// possible.
    ///
    /// `local_addr` still returns `0.0.0.0` and not `::`. A caller that derived a loopback address
    /// from `::` would get `::1`, which can be disabled even if IPv6 sockets work.
    ///
    /// # Errors
    /// As [`Self::bind`].
    pub async fn bind_dual_stack(address: SocketAddr) -> io::Result<Self> {
        if address.ip() == Ipv4Addr::UNSPECIFIED
            && Machine::current().hardware().is_none()
            && let Ok(socket) = dual_stack_socket(address.port())
        {
            return Ok(Self { port: Either::Left(socket), is_dual_stack: true });
        }
        Self::bind(address).await
    }

    /// Returns the address of the port.
    ///
    /// # Errors
    /// If the system call fails.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.port {
            Either::Left(socket) if self.is_dual_stack => {
                Ok((Ipv4Addr::UNSPECIFIED, socket.local_addr()?.port()).into())
            }
            Either::Left(socket) => socket.local_addr(),
            Either::Right(port) => Ok(port.address()),
        }
    }

    /// Returns its socket, to set its options. A simulated port has none.
    pub fn socket(&self) -> Option<&TcpListener> {
        match &self.port {
            Either::Left(socket) => Some(socket),
            Either::Right(_) => None,
        }
    }

    /// Waits for a connection, and returns it with the address of the peer.
    ///
    /// # Errors
    /// If the process has no files or memory left.
    pub async fn accept(&self) -> io::Result<(Connection, SocketAddr)> {
        match &self.port {
            Either::Left(socket) => {
                let (stream, mut peer) = socket.accept().await?;
                // Small responses must not wait for a delayed acknowledgement. This fails only if the
                // connection has ended, which its first read shows.
                let _ = stream.set_nodelay(true);
                let _ = SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE);
                // An IPv6 socket reports an IPv4 peer as `::ffff:a.b.c.d`.
                peer.set_ip(peer.ip().to_canonical());
                Ok((Either::Left(stream), peer))
            }
            Either::Right(port) => {
                let (stream, peer) = port.accept().await;
                Ok((Either::Right(stream), peer))
            }
        }
    }
}

impl From<TcpListener> for Listener {
    fn from(socket: TcpListener) -> Self {
        Self { port: Either::Left(socket), is_dual_stack: false }
    }
}

fn dual_stack_socket(port: u16) -> io::Result<TcpListener> {
    /// As for tokio's own listeners.
    const BACKLOG: u32 = 128;

    let socket = TcpSocket::new_v6()?;
    SockRef::from(&socket).set_only_v6(false)?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    socket.listen(BACKLOG)
}
