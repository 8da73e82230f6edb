//! A fake node that answers bulk requests, but only for clients that logged in with its token.

use bytes::BytesMut;
use protocol::{
    BulkResponse, Error, ErrorCode, Frame, HANDSHAKE_BODY_BYTES_MAX, Limits, Login,
    PROTOCOL_VERSION, Welcome, frame, kind,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::CLUSTER;

/// Starts the node, and returns its address. `token` holds the only token that is valid.
pub(crate) async fn start(token: watch::Receiver<&'static str>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, token.clone()));
        }
    });
    addr
}

async fn serve(mut stream: TcpStream, token: watch::Receiver<&'static str>) -> Option<()> {
    let (mut input, mut login) = (BytesMut::new(), None);
    loop {
        let frame = frame::decode(&mut input, HANDSHAKE_BODY_BYTES_MAX).unwrap();
        let Some(Frame { header, body }) = frame else {
            stream.read_buf(&mut input).await.ok().filter(|read| *read > 0)?;
            continue;
        };
        let (id, is_hello) = (header.request_id, header.kind == kind::HELLO);
        if is_hello {
            login = Login::of_hello(body).unwrap();
        }
        let mut out = BytesMut::new();
        if !matches!(&login, Some(Login::Token(given)) if given == *token.borrow()) {
            Error::not_done(ErrorCode::Unauthenticated, "invalid token").encode_into(id, &mut out);
        } else if is_hello {
            let (version, limits) = (PROTOCOL_VERSION, Limits::default());
            let welcome = Welcome { version, cluster_id: CLUSTER, node: 1, leader: None, limits };
            welcome.encode_into(id, &mut out);
        } else {
            BulkResponse::Leases { leases: Vec::new(), more: false }.encode_into(id, &mut out);
        }
        stream.write_all(&out).await.ok()?;
    }
}
