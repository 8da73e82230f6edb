//! `holdfast znode`: browses and watches the znode tree of the ZooKeeper API.

use std::collections::BTreeSet;

use bytes::Bytes;
use clap::Subcommand;
use serde_json::{Map, Value};
use support::json::insert_bytes;
use znode::{AclEntry, Mode, Node, Permissions};

use self::format::{node_json, path_arg};
use self::visibility::{Visibility, protected};
use crate::connect::{ConnectArgs, RevisionArgs, block_on, escaped};
use crate::date;
use crate::outcome::{Exit, Failure};
use crate::output::{Escaping, Format, Output, OutputArgs};
use crate::tree::{Tree, explain};

mod format;
mod visibility;
mod watch;

const LONG_ABOUT: &str = "\
Browse and watch the znode tree that ZooKeeper's clients use.

These commands connect to the native port, and never change the tree. With authentication, they \
require the `backup` permission, and show every znode. Without it, they show only the znodes that \
`world:anyone` may read.";

const AFTER_HELP: &str = "\
Examples:
  holdfast znode ls /brokers/ids              list the children of a znode
  holdfast znode ls --recursive /             list the whole tree
  holdfast znode get /controller              print the data of a znode
  holdfast znode stat /controller             show its metadata and its ACL
  holdfast znode watch --recursive /brokers   watch a subtree for changes

Exit codes: 1 if an ACL hides the znode or a part of the listing; 3 if the znode does not exist.";

/// Browse and watch the znode tree of the ZooKeeper API
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List the paths of a znode's children
    Ls(ListArgs),
    /// Print the data of a znode
    Get(ReadArgs),
    /// Show the metadata and the ACL of a znode
    Stat(ReadArgs),
    /// Print the changes of a znode or a subtree
    Watch(watch::Args),
}

#[derive(Debug, clap::Args)]
struct ListArgs {
    /// List all descendants
    #[arg(long, short = 'R')]
    recursive: bool,
    #[command(flatten)]
    read: ReadArgs,
}

#[derive(Debug, clap::Args)]
struct ReadArgs {
    /// The path of the znode
    #[arg(value_name = "PATH", default_value = "/", value_parser = path_arg)]
    path: Bytes,
    #[command(flatten)]
    revision: RevisionArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast znode`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    let done = match &args.action {
        Action::Ls(args) => block_on(list(args)),
        Action::Get(args) => block_on(get(args)),
        Action::Stat(args) => block_on(stat(args)),
        Action::Watch(args) => block_on(watch::run(args)),
    };
    done.map(|()| Exit::Done).map_err(explain)
}

async fn list(ListArgs { recursive, read }: &ListArgs) -> Result<(), Failure> {
    let (tree, _, mut visibility) = read.find().await?;
    let mut nodes =
        if *recursive { tree.descendants(&read.path) } else { tree.children(&read.path) };
    let mut output = Output::stdout();
    // The znodes whose children are hidden. A parent precedes its children.
    let mut hidden = BTreeSet::<Bytes>::new();
    while let Some((path, node)) = nodes.next().await? {
        let parent = &path[..path.iter().rposition(|byte| *byte == b'/').unwrap_or(0)];
        let is_listed = !hidden.contains(parent);
        let is_readable =
            is_listed && visibility.permits(tree.revision(), &node, Permissions::READ).await?;
        if *recursive && !is_readable && node.stat().num_children > 0 {
            hidden.insert(path.clone());
        }
        if !is_listed {
            continue;
        }
        let is_open = match read.output.format {
            // A valid path has no control characters.
            Format::Plain => output.line(&String::from_utf8_lossy(&path))?,
            Format::Json if is_readable => output.json(&node_json(&path, &node).into())?,
            Format::Json => {
                let mut object = Map::from_iter([("is_protected".to_owned(), true.into())]);
                insert_bytes(&mut object, "path", &path);
                output.json(&object.into())?
            }
        };
        if !is_open {
            return Ok(());
        }
    }
    hidden.first().map_or(Ok(()), |path| Err(protected(path)))
}

async fn get(args: &ReadArgs) -> Result<(), Failure> {
    let (tree, node, _) = args.find().await?;
    let (data, mut output) = (tree.data(&args.path, &node).await?, Output::stdout());
    match args.output.format {
        Format::Plain => {
            let data = data.unwrap_or_default();
            output.write(&[&Escaping::for_stdout().text(&data)[..], b"\n"].concat())?
        }
        Format::Json => {
            let mut object = node_json(&args.path, &node);
            match data {
                Some(data) => insert_bytes(&mut object, "data", &data),
                None => drop(object.insert("data".to_owned(), Value::Null)),
            }
            output.json(&object.into())?
        }
    };
    Ok(())
}

async fn stat(args: &ReadArgs) -> Result<(), Failure> {
    let (tree, node, mut visibility) = args.find().await?;
    let mut acl = znode::decode_acl(&tree.acl(node.record.acl).await?);
    if !visibility.permits(tree.revision(), &node, Permissions::ADMIN).await? {
        acl.iter_mut().for_each(AclEntry::mask);
    }
    let acl: Vec<String> = acl.iter().map(ToString::to_string).collect();
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain => output.write(stat_text(&node, &acl).as_bytes())?,
        Format::Json => {
            let mut object = node_json(&args.path, &node);
            object.insert("acl".to_owned(), acl.into());
            output.json(&object.into())?
        }
    };
    Ok(())
}

impl ReadArgs {
    /// Opens the tree, and reads the metadata of the named znode. Fails if its ACL hides it, either
    /// now or at the revision of the read.
    async fn find(&self) -> Result<(Tree, Node, Visibility), Failure> {
        let client = self.connect.cluster()?.client;
        let Some(tree) = Tree::open(&client, self.revision.revision()).await? else {
            return Err(Failure::new(Exit::NotFound, "the cluster has no znode tree")
                .hint("the first client of `serve --zookeeper-listen` creates the tree"));
        };
        let missing = || format!("znode `{}` does not exist", escaped(&self.path));
        let node = tree.node(&self.path).await?;
        let node = node.ok_or_else(|| Failure::new(Exit::NotFound, missing()))?;
        let mut visibility = Visibility::of(&client).await?;
        for revision in [0, tree.revision()] {
            visibility.check(revision, &self.path).await?;
        }
        Ok((tree, node, visibility))
    }
}

fn stat_text(node: &Node, acl: &[String]) -> String {
    let field = |(name, value): (&'static str, i64)| match name {
        "ctime" | "mtime" => (name, format!("{value} ({})", date::utc(value.cast_unsigned()))),
        _ => (name, value.to_string()),
    };
    let mut rows = vec![("mode", node.record.mode.name().to_owned())];
    if let Mode::Ttl { ttl_ms } = node.record.mode {
        rows.push(("ttl_ms", ttl_ms.to_string()));
    }
    rows.extend(node.stat().fields().map(field));
    rows.extend(acl.iter().map(|entry| ("acl", escaped(entry.as_bytes()))));
    let lines: Vec<_> = rows.iter().map(|(name, value)| format!("{name:17}{value}\n")).collect();
    lines.concat()
}
