//! A session or lease that owns keys, in any API.

use std::io;

use bytes::Bytes;
use etcd_api::client::method;
use etcd_api::{LeaseGrantRequest, LeaseRevokeRequest, PutRequest};
use protocol::{Lifetime, Operation, Origin, Request, Response, kind};
use znode::client::{self as zookeeper, flags};

use super::scene::Scene;
use super::wire::{Api, Op, Wire};

const TTL_S: u16 = 600;

/// A connection whose session or lease owns keys.
pub(super) struct Owner {
    pub(super) wire: Wire,
    /// The request that ends the session and deletes its keys.
    close: Op,
}

impl Owner {
    /// Opens a session that owns `keys`. Requires: the keys' parent exists.
    pub(super) async fn open(
        scene: &Scene,
        keys: impl Iterator<Item = Bytes>,
    ) -> io::Result<Owner> {
        let (mut wire, origin) = (scene.open().await?, Origin::NONE);
        let (create, close): (Box<dyn Fn(Bytes) -> Op>, Op) = match scene.api {
            Api::Native => {
                let ttl_ms = u64::from(TTL_S) * 1000;
                let open = Request::SessionOpen { nonce: 1, ttl_ms, label: "strain".into() };
                let body = wire.call(Op::Native(open)).await?;
                let Ok(Response::SessionOpened { session, .. }) =
                    Response::decode(kind::SESSION_OPENED, body)
                else {
                    return Err(io::Error::other("malformed response to a new session"));
                };
                let create = move |key| {
                    let operations = vec![Operation::put_for(Lifetime::Session(session), key, "")];
                    Op::Native(Request::Transaction { origin, operations })
                };
                (Box::new(create), Op::Native(Request::SessionClose { session }))
            }
            Api::Etcd | Api::Gateway => {
                let (id, ttl) = (1, TTL_S.into());
                wire.call(Op::etcd(method::LEASE_GRANT, LeaseGrantRequest { ttl, id })).await?;
                let create = move |key| {
                    Op::etcd(method::PUT, PutRequest { lease: id, ..PutRequest::new(key, "") })
                };
                (Box::new(create), Op::etcd(method::LEASE_REVOKE, LeaseRevokeRequest { id }))
            }
            Api::Zookeeper => {
                let create =
                    |key| Op::Zookeeper(zookeeper::Request::create(&key, b"", flags::EPHEMERAL));
                (Box::new(create), Op::Zookeeper(zookeeper::Request::close()))
            }
        };
        scene.prepare(&mut wire, 0, keys.map(create)).await?;
        Ok(Owner { wire, close })
    }

    /// Ends the session, and records the result.
    pub(super) async fn close(mut self, scene: &Scene) -> io::Result<()> {
        scene.pipeline(&mut self.wire, 1, [self.close]).await
    }
}
