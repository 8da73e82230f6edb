//! Names that earlier releases exported, kept so that dependent crates still compile. Code in this
//! workspace must not use them.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use raft::NodeId;
use replica::membership::LocalMembership;
use tls::{FileError, Role, Stream};
use tokio::net::{TcpListener, TcpStream};

use crate::config::{ConfigErrors, Loaded, Origin, Setting, TlsConfig};
use crate::peer::Links;
use crate::ports::{Dialler, Ports, load_revocations, revocation_files};
use crate::shutdown::Stop;

#[doc(hidden)]
impl Loaded {
    pub fn from_places(
        file: Option<&Path>,
        env: impl Fn(&str) -> Option<OsString>,
        flags: &[(&str, String)],
    ) -> Result<Loaded, ConfigErrors> {
        Self::from_sources(file, env, flags)
    }
}

#[doc(hidden)]
impl Origin {
    pub fn named(&self, setting: &Setting) -> String {
        self.describe(setting)
    }

    pub fn place(&self, setting: &Setting) -> String {
        self.location(setting)
    }
}

#[doc(hidden)]
impl TlsConfig {
    pub fn shown(&self) -> Vec<PathBuf> {
        self.presented_files()
    }
}

#[doc(hidden)]
impl Links {
    pub async fn run(self: Arc<Links>, listener: TcpListener) {
        self.serve(vec![listener]).await;
    }

    pub fn chartered(&self, record: &LocalMembership) {
        self.become_member(record);
    }

    pub fn follows(&self, leader: Option<NodeId>) {
        self.set_leader(leader);
    }
}

#[doc(hidden)]
impl Ports {
    /// Unlike [`Ports::load`], does not check the certificates against the node's addresses.
    pub fn open(config: Option<&TlsConfig>) -> Result<Ports, FileError> {
        let Some(tls) = config else { return Ok(Ports::default()) };
        let (server, peer) =
            (Role::Server { host: None }, Role::Peer { host: None, has_peers: true });
        Ports::with_roles(tls, server, peer, load_revocations(revocation_files(config, []))?)
    }
}

#[doc(hidden)]
impl Dialler {
    pub async fn speak(&self, address: &str, stream: TcpStream) -> io::Result<Option<Stream>> {
        self.handshake(address, stream).await
    }
}

#[doc(hidden)]
impl Stop {
    pub async fn asked(self) -> io::Result<()> {
        self.requested().await
    }
}
