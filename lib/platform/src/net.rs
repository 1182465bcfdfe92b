//! Ports and connections of the current machine.
//!
//! Not here: HTTP and TLS (`client`, `http-client`).

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpStream};
use tokio_util::either::Either;

use crate::hardware::{ByteStream, Port};
use crate::machine::Machine;

/// A connection: a socket of the operating system, or a simulated one.
pub type Connection = Either<TcpStream, Box<dyn ByteStream>>;

/// Returns the socket of a connection, to set its options. A simulated connection has none.
pub fn socket_of(connection: &Connection) -> Option<&TcpStream> {
    match connection {
        Either::Left(socket) => Some(socket),
        Either::Right(_) => None,
    }
}

/// An open port.
#[derive(Debug)]
pub struct Listener(Either<TcpListener, Box<dyn Port>>);

impl Listener {
    /// Opens a port on the machine of the caller.
    ///
    /// # Errors
    /// If the address is in use or belongs to another machine.
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        Ok(Self(match Machine::current().hardware() {
            None => Either::Left(TcpListener::bind(address).await?),
            Some(hardware) => Either::Right(hardware.listen(address)?),
        }))
    }

    /// Returns the address of the port.
    ///
    /// # Errors
    /// If the system cannot tell it.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        match &self.0 {
            Either::Left(socket) => socket.local_addr(),
            Either::Right(port) => Ok(port.address()),
        }
    }

    /// Returns its socket, to set its options. A simulated port has none.
    pub fn socket(&self) -> Option<&TcpListener> {
        match &self.0 {
            Either::Left(socket) => Some(socket),
            Either::Right(_) => None,
        }
    }

    /// Waits for a connection, and returns it with the address of the peer.
    ///
    /// # Errors
    /// If the process has no files or memory left.
    pub async fn accept(&self) -> io::Result<(Connection, SocketAddr)> {
        match &self.0 {
            Either::Left(socket) => {
                let (stream, peer) = socket.accept().await?;
                // Small responses must not wait for a delayed acknowledgement. This fails only if the
                // connection has ended, which its first read shows.
                let _ = stream.set_nodelay(true);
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
        Self(Either::Left(socket))
    }
}
