//! Clients that use up connections or logins.

use std::cell::Cell;
use std::io;
use std::rc::Rc;

use etcd_api::AuthenticateRequest;
use etcd_api::client::method;
use tokio::io::AsyncReadExt;

use super::super::quiet::Phase;
use super::super::scene::{Scene, key};
use super::super::users::TENANT;
use super::super::wire::{Api, Op};

const PARENT: &str = "/connections";
/// More connections than the nodes accept.
const LEAKED: usize = 510;

pub(super) async fn leak(scene: Scene) -> io::Result<()> {
    scene.fill(PARENT, 1, 0).await?;
    scene.repeat(scene.count(LEAKED), async |scene| {
        let mut wire = scene.open().await?;
        scene.pipeline(&mut wire, 1, [Op::Get(key(PARENT, 0))]).await?;
        scene.idle(&mut wire).await
    });
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn leak_without_login(scene: Scene) -> io::Result<()> {
    scene.repeat(scene.count(LEAKED), async |scene| {
        if scene.api == Api::Native {
            // The native handshake is the login, so this client sends nothing.
            return scene.dial().await?.read_u8().await.map(drop);
        }
        scene.idle(&mut scene.open().await?).await
    });
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn reconnect_storm(scene: Scene) -> io::Result<()> {
    scene.fill(PARENT, 1, 0).await?;
    scene.repeat(scene.count(64), async |scene| {
        scene.pipeline(&mut scene.open().await?, 1, [Op::Get(key(PARENT, 0))]).await
    });
    scene.measure(Phase::Strain).await;
    Ok(())
}

pub(super) async fn wrong_passwords(scene: Scene) -> io::Result<()> {
    let attempts = Rc::new(Cell::new(0_u64));
    scene.repeat(scene.count(64), async move |scene| {
        let password = attempts.replace(attempts.get() + 1).to_string();
        let mut wire = scene.open_as(Some((TENANT, &password))).await?;
        let op = if scene.api == Api::Etcd {
            Op::etcd(method::AUTHENTICATE, AuthenticateRequest { name: TENANT.into(), password })
        } else {
            Op::Get(key(PARENT, 0))
        };
        scene.pipeline(&mut wire, 1, [op]).await
    });
    scene.measure(Phase::Strain).await;
    Ok(())
}
