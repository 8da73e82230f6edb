//! One node of the cluster, which runs as a child process.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::{process, thread};

use engine::Wal;
use holdfast_openraft::{LogReader, LogStore};
use openraft::raft::StreamAppendError;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{BasicNode, Config, LogState, SnapshotPolicy};
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};

use crate::machine::Machine;
use crate::network::{Connection, Network, Request};
use crate::{Raft, Types, open_wal};

/// A node takes a snapshot after this many entries, and keeps as many entries before it.
pub(crate) const SNAPSHOT_ENTRIES: u64 = 100;

#[derive(Serialize, Deserialize)]
pub(crate) struct Settings {
    /// The node's position in `addresses`.
    pub(crate) id: usize,
    pub(crate) addresses: Vec<String>,
    pub(crate) dir: PathBuf,
}

/// Runs the node until it is killed or its parent closes stdin. Any panic ends the process.
pub(crate) async fn run(settings: Settings) {
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        process::exit(1);
    }));
    thread::spawn(|| {
        io::copy(&mut io::stdin(), &mut io::sink()).unwrap();
        process::exit(0);
    });

    let config = Config {
        heartbeat_interval: 50,
        election_timeout_min: 200,
        election_timeout_max: 400,
        install_snapshot_timeout: 2000,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_ENTRIES),
        max_in_snapshot_log_to_keep: SNAPSHOT_ENTRIES,
        ..Config::default()
    };
    let config = Arc::new(config.validate().unwrap());
    let wal = open_wal(&settings.dir);
    assert!(!wal.recovery_report().has_damage(), "{:?}", wal.recovery_report());
    let store = Observed { store: LogStore::new(Arc::clone(&wal)).await.unwrap(), wal };
    let machine = Machine::new(&settings.dir);
    let id = settings.id as u64;
    let raft = Raft::new(id, config, Network, store, machine.clone()).await.unwrap();
    if id == 0 && !raft.is_initialized().await.unwrap() {
        let members = (0..).zip(settings.addresses.iter().map(BasicNode::new));
        raft.initialize(members.collect::<BTreeMap<u64, _>>()).await.unwrap();
    }

    let listener = TcpListener::bind(&settings.addresses[settings.id]).await.unwrap();
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        tokio::spawn(serve(stream, raft.clone(), machine.clone()));
    }
}

/// Serves one connection. A fatal error of Raft, such as a storage error, panics.
async fn serve(stream: TcpStream, raft: Raft, machine: Machine) -> io::Result<()> {
    let mut client = Connection::new(stream)?;
    loop {
        match client.receive().await? {
            Request::Append(append) => {
                let result = raft.append_entries(append).await.unwrap();
                client.send(&result.map_err(StreamAppendError::from)).await
            }
            Request::Vote(vote) => client.send(&raft.vote(vote).await.unwrap()).await,
            Request::Snapshot(vote, state) => {
                let response = raft.install_full_snapshot(vote, state.into_snapshot()).await;
                client.send(&response.unwrap()).await
            }
            Request::Write(write) => {
                let result = raft.client_write(write).await;
                let result =
                    result.map_err(|error| error.into_api_error().expect("Raft is running"));
                client.send(&result.is_ok()).await
            }
            Request::State => client.send(&machine.state()).await,
        }?;
    }
}

/// A log store that prints a line for each call that has removed entries from the `Wal`.
struct Observed {
    store: LogStore<Types>,
    wal: Arc<Wal>,
}

impl RaftLogStorage<Types> for Observed {
    type LogReader = LogReader<Types>;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        self.store.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> LogReader<Types> {
        self.store.get_log_reader().await
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.store.save_vote(vote).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>> + Send,
        I::IntoIter: Send,
    {
        self.store.append(entries, callback).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<Types>>) -> io::Result<()> {
        let last = self.wal.last_index();
        self.store.truncate_after(last_log_id).await.unwrap();
        if self.wal.last_index() < last {
            writeln!(io::stdout(), "event: truncation")?;
        }
        Ok(())
    }

    async fn purge(&mut self, log_id: LogIdOf<Types>) -> io::Result<()> {
        let (first, last) = (self.wal.first_index(), self.wal.last_index());
        self.store.purge(log_id).await.unwrap();
        if self.wal.last_index() > last {
            writeln!(io::stdout(), "event: reset")?;
        } else if self.wal.first_index() > first {
            writeln!(io::stdout(), "event: purge")?;
        }
        Ok(())
    }
}
