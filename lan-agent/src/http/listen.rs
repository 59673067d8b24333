//! The listeners of the HTTP interface: TCP addresses with or without TLS, and socket files.
//!
//! Access to a socket file is controlled by its mode and owner, which are set before clients can
//! connect. A stale file of a dead process is replaced. Files of other types, and sockets with a
//! running listener, are not changed. The file is removed when the interface stops.

use std::{
    fs::{self, Permissions},
    io,
    net::SocketAddr,
    os::unix::{
        fs::{FileTypeExt, MetadataExt, PermissionsExt, chown},
        net::UnixStream as Knock,
    },
    path::{Path, PathBuf},
    sync::Arc,
};

use certs::https::HttpsAcceptor;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixSocket, UnixStream};
use tracing::{info, warn};

use super::rules::PeerAddress;
use crate::sockets::{self, BACKLOG};

#[derive(Debug, Clone)]
pub enum ListenConfig {
    /// Port 0 selects a free port.
    Http(SocketAddr),
    Https(SocketAddr, HttpsAcceptor),
    /// Without TLS. The file system controls the access.
    Unix(SocketFileConfig),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SocketFileConfig {
    pub path: PathBuf,
    /// `None` for the default mode of the process.
    pub mode: Option<u32>,
    /// User ID of the owner.
    pub user: Option<u32>,
    /// Group ID of the owner.
    pub group: Option<u32>,
}

/// The actual address of a listener.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum BoundAddress {
    #[display("http://{_0}")]
    Http(SocketAddr),
    #[display("https://{_0}")]
    Https(SocketAddr),
    #[display("unix://{}", _0.display())]
    Unix(PathBuf),
}

#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address}")]
pub struct HttpBindError {
    pub address: BoundAddress,
    pub source: io::Error,
}

pub enum HttpListener {
    /// With or without TLS.
    Tcp(TcpListener, Option<HttpsAcceptor>),
    Unix(UnixListener, SocketFile),
}

pub enum IncomingConnection {
    Tcp(TcpStream, Option<HttpsAcceptor>),
    Unix(UnixStream),
}

impl ListenConfig {
    fn address(&self) -> BoundAddress {
        match self {
            ListenConfig::Http(addr) => BoundAddress::Http(*addr),
            ListenConfig::Https(addr, _) => BoundAddress::Https(*addr),
            ListenConfig::Unix(socket) => BoundAddress::Unix(socket.path.clone()),
        }
    }
}

impl HttpListener {
    /// Starts to listen. Also returns the actual address.
    pub fn bind(listen: &ListenConfig) -> Result<(Self, BoundAddress), HttpBindError> {
        let failed = |source| HttpBindError { address: listen.address(), source };
        match listen {
            ListenConfig::Http(addr) => {
                let (listener, addr) = bind_tcp(*addr).map_err(failed)?;
                Ok((Self::Tcp(listener, None), BoundAddress::Http(addr)))
            }
            ListenConfig::Https(addr, acceptor) => {
                let (listener, addr) = bind_tcp(*addr).map_err(failed)?;
                Ok((Self::Tcp(listener, Some(acceptor.clone())), BoundAddress::Https(addr)))
            }
            ListenConfig::Unix(socket) => {
                let (listener, file) = bind_unix(socket).map_err(failed)?;
                Ok((Self::Unix(listener, file), listen.address()))
            }
        }
    }

    pub async fn accept(&self) -> io::Result<(IncomingConnection, PeerAddress)> {
        match self {
            Self::Tcp(listener, acceptor) => {
                let (stream, peer) = listener.accept().await?;
                Ok((IncomingConnection::Tcp(stream, acceptor.clone()), PeerAddress::Addr(peer)))
            }
            Self::Unix(listener, file) => {
                let (stream, _nameless) = listener.accept().await?;
                Ok((IncomingConnection::Unix(stream), PeerAddress::Socket(file.path.clone())))
            }
        }
    }
}

fn bind_tcp(addr: SocketAddr) -> io::Result<(TcpListener, SocketAddr)> {
    let listener = sockets::listen(addr)?;
    let addr = listener.local_addr()?;
    Ok((listener, addr))
}

/// Creates the socket file. Clients can connect only after `listen`, when mode and owner are set.
fn bind_unix(socket: &SocketFileConfig) -> io::Result<(UnixListener, SocketFile)> {
    remove_stale_socket(&socket.path)?;
    let unix = UnixSocket::new_stream()?;
    unix.bind(&socket.path)?;
    let file = SocketFile { path: socket.path.as_path().into(), id: identity(&socket.path)? };
    if let Some(mode) = socket.mode {
        fs::set_permissions(&socket.path, Permissions::from_mode(mode))?;
    }
    if socket.user.is_some() || socket.group.is_some() {
        chown(&socket.path, socket.user, socket.group).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot change its owner: {error}"))
        })?;
    }
    Ok((unix.listen(BACKLOG)?, file))
}

/// Removes a stale socket file of a dead process.
fn remove_stale_socket(path: &Path) -> io::Result<()> {
    let file = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        found => found?,
    };
    let taken = |text: &str| Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
    if !file.file_type().is_socket() {
        return taken("the file exists and is not a socket: move it away");
    }
    match Knock::connect(path) {
        Ok(_) => taken("another process is listening on it"),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            info!(path = %path.display(), "replacing the stale socket file of a dead process");
            fs::remove_file(path)
        }
        Err(error) => Err(error),
    }
}

/// A socket file, removed on drop.
pub struct SocketFile {
    path: Arc<Path>,
    /// Device and inode, to detect that another process has replaced the file.
    id: (u64, u64),
}

fn identity(path: &Path) -> io::Result<(u64, u64)> {
    let file = fs::symlink_metadata(path)?;
    Ok((file.dev(), file.ino()))
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if identity(&self.path).is_ok_and(|id| id == self.id)
            && let Err(error) = fs::remove_file(&self.path)
        {
            warn!(path = %self.path.display(), %error, "could not remove the socket file");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn socket(path: &Path) -> SocketFileConfig {
        SocketFileConfig { path: path.to_owned(), mode: None, user: None, group: None }
    }

    fn listen(path: &Path) -> Result<HttpListener, HttpBindError> {
        HttpListener::bind(&ListenConfig::Unix(socket(path))).map(|(listener, _)| listener)
    }

    fn refusal(path: &Path) -> String {
        let error = listen(path).err().unwrap();
        format!("{error}: {}", error.source)
    }

    #[tokio::test]
    async fn socket_file_has_its_mode_and_is_removed_with_the_listener() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("a.sock");
        let listen = ListenConfig::Unix(SocketFileConfig { mode: Some(0o620), ..socket(&path) });
        let (listener, place) = HttpListener::bind(&listen).unwrap();
        assert_eq!(place.to_string(), format!("unix://{}", path.display()));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o620);
        Knock::connect(&path).unwrap();
        drop(listener);
        assert!(!path.exists());
    }

    #[tokio::test]
    async fn only_stale_socket_files_are_replaced() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("a.sock");
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        assert!(path.exists(), "std does not remove the file");
        let _listener = listen(&path).unwrap();
        let refusal = refusal(&path);
        assert!(refusal.contains("another process is listening on it"), "{refusal}");
        assert!(refusal.contains("a.sock"), "{refusal}");
        Knock::connect(&path).unwrap();
    }

    #[tokio::test]
    async fn regular_file_is_not_replaced() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("notes.txt");
        fs::write(&path, "mine").unwrap();
        let refusal = refusal(&path);
        assert!(refusal.contains("not a socket"), "{refusal}");
        assert_eq!(fs::read_to_string(&path).unwrap(), "mine");
    }

    #[tokio::test]
    async fn missing_directory_error_names_the_path() {
        let home = tempfile::tempdir().unwrap();
        let refusal = refusal(&home.path().join("nowhere/a.sock"));
        assert!(
            refusal.contains("nowhere/a.sock") && refusal.contains("No such file"),
            "{refusal}"
        );
    }

    #[tokio::test]
    async fn replaced_socket_file_is_not_removed() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("a.sock");
        let listener = listen(&path).unwrap();
        fs::rename(&path, home.path().join("moved.sock")).unwrap();
        fs::write(&path, "another's").unwrap();
        drop(listener);
        assert!(path.exists());
    }
}
