//! A double barrier: no member starts until all have entered, and none exits until all have
//! finished.
//!
//! `cargo run -p holdfast-client --example barrier -- 127.0.0.1:7400`

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use holdfast_client::{
    Certainty, Client, ClientOptions, Error, Event, KeyRange, Result, Session, Watcher,
};

/// One member's handle to a barrier. It can be reused for several rounds; after an error, create a
/// new one with a new session.
pub struct Barrier {
    session: Session,
    members: KeyRange,
    me: Bytes,
    size: usize,
}

impl Barrier {
    /// Creates a handle to a barrier for `size` members. Each member needs its own session.
    pub fn new(session: &Session, name: &str, size: usize) -> Barrier {
        let members = KeyRange::prefix(format!("{name}/"));
        let me = format!("{name}/{}", session.id()).into();
        Barrier { session: session.clone(), members, me, size }
    }

    /// Waits until all members have entered. A member whose session has ended does not count.
    pub async fn enter(&self) -> Result<()> {
        // Start watching before entering, so that this member sees the barrier fill even if another
        // member leaves immediately.
        let view = self.look().await?;
        self.session.put_ephemeral(self.me.clone(), "").await?;
        self.watch(view, |present| present.len() >= self.size && present.contains(&self.me)).await
    }

    /// Waits until all members have left or lost their sessions.
    pub async fn leave(&self) -> Result<()> {
        let view = self.look().await?;
        self.session.delete(self.me.clone()).await?;
        self.watch(view, BTreeSet::is_empty).await
    }

    /// Starts watching the barrier's keys, and returns the members that are currently at the
    /// barrier.
    async fn look(&self) -> Result<View> {
        let mut changes = self.session.client().mirror(self.members.clone());
        let present = changes.next().await?.into_iter().map(|event| event.key).collect();
        Ok(View { changes, events: VecDeque::new(), present })
    }

    async fn watch(
        &self,
        mut view: View,
        is_over: impl Fn(&BTreeSet<Bytes>) -> bool,
    ) -> Result<()> {
        let moment = async {
            while !is_over(&view.present) {
                view.see_next_change().await?;
            }
            Ok(())
        };
        let certainty = Certainty::NotDone;
        tokio::select! {
            biased;
            // The session is lost, so the other members no longer wait for this member.
            reason = self.session.lost() => Err(Error::SessionLost { certainty, reason }),
            seen = moment => seen,
        }
    }
}

/// The members currently at the barrier.
struct View {
    changes: Watcher,
    /// Watch events that have not been applied to `present` yet.
    events: VecDeque<Event>,
    present: BTreeSet<Bytes>,
}

impl View {
    /// Applies the next membership change to `present`. Changes are applied one at a time, so that
    /// all members see the same sequence of states.
    async fn see_next_change(&mut self) -> Result<()> {
        while self.events.is_empty() {
            self.events.extend(self.changes.next().await?);
        }
        if let Some(event) = self.events.pop_front() {
            match event.item {
                Some(_) => self.present.insert(event.key),
                None => self.present.remove(&event.key),
            };
        }
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let mut endpoints: Vec<String> = std::env::args().skip(1).collect();
    if endpoints.is_empty() {
        endpoints.push("127.0.0.1:7400".to_owned());
    }
    let client = Client::connect(&endpoints, ClientOptions::default())?;
    // In a real deployment, each member is a separate process.
    let member = async |name: &str, seconds| {
        let session = client.session(Duration::from_secs(10), name.to_owned()).await?;
        let barrier = Barrier::new(&session, "example/barrier", 3);
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        barrier.enter().await?;
        eprintln!("{name} starts");
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        eprintln!("{name} is done");
        barrier.leave().await?;
        eprintln!("{name} exits");
        session.close().await
    };
    tokio::try_join!(member("alice", 0), member("bob", 1), member("carol", 2))?;
    Ok(())
}
