//! A bandwidth-limited TCP proxy on the loopback interface.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Starts a proxy to `target` that carries `bytes_per_second` in each direction, and returns its
/// address.
pub(crate) async fn slow(target: &str, bytes_per_second: u32) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let target = target.to_owned();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(&target).await.unwrap();
            let (near_read, near_write) = near.into_split();
            let (far_read, far_write) = far.into_split();
            tokio::spawn(pump(near_read, far_write, bytes_per_second));
            tokio::spawn(pump(far_read, near_write, bytes_per_second));
        }
    });
    addr
}

async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    bytes_per_second: u32,
) {
    let mut piece = vec![0; 16 << 10];
    while let Ok(read @ 1..) = from.read(&mut piece).await {
        let bytes = u32::try_from(read).unwrap();
        tokio::time::sleep(Duration::from_secs(1) * bytes / bytes_per_second).await;
        if to.write_all(&piece[..read]).await.is_err() {
            return;
        }
    }
}
