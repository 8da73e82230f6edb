//! `holdfast znode watch`: prints the changes of a znode or a subtree.

use bytes::Bytes;
use client::{Event, KeyRange};
use protocol::Watch;
use serde_json::Map;
use support::json::insert_bytes;
use znode::{EventKind, NodeChange, Permissions, keys};

use super::format::{node_json, path_arg};
use super::visibility::{Visibility, protected};
use crate::connect::{ConnectArgs, revision_arg};
use crate::events::RetryingWatch;
use crate::outcome::Failure;
use crate::output::{Format, Output, OutputArgs, reader_gone};
use crate::tree::{entry_of, range_of};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The path of the znode, which need not exist
    #[arg(value_name = "PATH", default_value = "/", value_parser = path_arg)]
    path: Bytes,
    /// Also watch all descendants
    #[arg(long, short = 'R')]
    recursive: bool,
    /// Start at revision R (inclusive) [default: the next revision]
    #[arg(long, value_name = "R", value_parser = revision_arg)]
    revision: Option<u64>,
    /// Exit after N changes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

pub(super) async fn run(args: &Args) -> Result<(), Failure> {
    let client = args.connect.cluster()?.client;
    let mut visibility = Visibility::of(&client).await?;
    visibility.check(0, &args.path).await?;
    let after = args.revision.map(|revision| (revision - 1).into());
    let watch = Watch { after, previous: true, ..Watch::new(args.range()) };
    let mut watcher = RetryingWatch::watch(&client, watch).await?;
    tokio::select! {
        done = args.write_all(&mut watcher, &mut visibility) => done,
        () = reader_gone() => Ok(()),
    }
}

impl Args {
    /// Returns the keys to watch. For a subtree, they include other znodes, because the key of a
    /// znode is not adjacent to those of its descendants.
    fn range(&self) -> KeyRange {
        let key = keys::node(&self.path);
        if self.recursive {
            range_of((key, keys::descendants(&self.path).1))
        } else {
            KeyRange::key(key.into_vec())
        }
    }

    async fn write_all(
        &self,
        watcher: &mut RetryingWatch,
        visibility: &mut Visibility,
    ) -> Result<(), Failure> {
        let (own, below) = (keys::node(&self.path), range_of(keys::descendants(&self.path)));
        let is_watched = |event: &&Event| *event.key == *own || below.contains(&event.key);
        let (mut output, mut left) = (Output::stdout(), self.limit.unwrap_or(u64::MAX));
        loop {
            for event in watcher.next().await?.iter().filter(is_watched) {
                let Some((verb, change)) = self.interpret(event) else { continue };
                let after = change.after.map(|node| (event.revision, node));
                let known = after.or(change.before.map(|node| (event.revision - 1, node)));
                if let Some((revision, node)) = known
                    && !visibility.permits(revision, &node, Permissions::READ).await?
                {
                    // A recursive watch in ZooKeeper skips such a descendant too.
                    if *event.key == *own {
                        return Err(protected(&self.path));
                    }
                    continue;
                }
                left -= 1;
                if !self.write(&mut output, event.revision, verb, &change)? || left == 0 {
                    return Ok(());
                }
            }
        }
    }

    /// Names the change that an event stands for. Returns `None` if it is not to be reported.
    fn interpret(&self, event: &Event) -> Option<(&'static str, NodeChange)> {
        let (before, after) = (event.previous.as_ref(), event.item.as_ref());
        let change = NodeChange::new(&event.key, before.map(entry_of), after.map(entry_of))?;
        let verb = match change.event() {
            Some(EventKind::Created) => "created",
            Some(EventKind::Deleted) => "deleted",
            Some(EventKind::DataChanged) => "set",
            // A recursive watch reports the child itself.
            Some(EventKind::ChildrenChanged) if self.recursive => return None,
            Some(EventKind::ChildrenChanged) => "children",
            None if change.before?.record.aversion != change.after?.record.aversion => "acl",
            None => return None,
        };
        Some((verb, change))
    }

    fn write(
        &self,
        output: &mut Output,
        revision: u64,
        verb: &str,
        NodeChange { path, after, .. }: &NodeChange,
    ) -> Result<bool, Failure> {
        if self.output.format == Format::Plain {
            return output.line(&format!("{revision}\t{verb}\t{}", String::from_utf8_lossy(path)));
        }
        let mut object = after.map_or_else(Map::new, |node| node_json(path, &node));
        insert_bytes(&mut object, "path", path);
        object.insert("change".to_owned(), verb.into());
        object.insert("revision".to_owned(), revision.into());
        output.json(&object.into())
    }
}
