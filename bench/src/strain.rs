//! Clients that behave badly, beside a load: how much slower does it get, and how much memory does the node take?
//!
//! Rounds alternate: in one the load is alone, in the next the others are there.

use std::fmt;
use std::io;
use std::time::Duration;

use bytes::BytesMut;
use client::{Client, ClientOptions, KeyRange};
use protocol::{Hello, Origin, Request, Scan, encode_put_request};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::figures::median;
use crate::options::StrainPlan;
use crate::run;
use crate::sessions::find_leader;

/// An upload that is not finished.
const UPLOAD_BYTES: usize = 1 << 20;
/// Pages that somebody asks for who reads none.
const UNREAD_PAGES: u64 = 64;
/// How soon a client comes back that was closed upon.
const BACK_AFTER: Duration = Duration::from_millis(200);
/// How long a client does not read before it connects anew.
const DEAF_FOR: Duration = Duration::from_mins(1);
/// How long all of them may take to come.
const PATIENCE: Duration = Duration::from_mins(1);

/// What came of it.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct StrainReport {
    /// How many were connected that behave badly, in the last round.
    pub clients: u32,
    /// 99 in 100 operations took at most this while the load was alone, in microseconds, round by round.
    pub alone_p99_us: Vec<f64>,
    /// The same beside the others.
    pub beside_p99_us: Vec<f64>,
    /// The second by the first: the median of the rounds.
    pub ratio: f64,
    /// Operations that failed beside them, or may have.
    pub errors: u64,
    /// The leader's memory before they came for the first time, in bytes.
    pub memory_before: u64,
    /// The most that it had when they were there.
    pub memory_beside: u64,
}

impl fmt::Display for StrainReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let listed = |all: &[f64]| {
            let all: Vec<String> = all.iter().map(|us| format!("{:.1}", us / 1000.0)).collect();
            all.join(" ")
        };
        writeln!(f, "clients     {} that behave badly", self.clients)?;
        writeln!(f, "alone       p99 {} ms", listed(&self.alone_p99_us))?;
        writeln!(f, "beside them p99 {} ms, {} errors", listed(&self.beside_p99_us), self.errors)?;
        writeln!(f, "ratio       {:.2}, the median of the rounds", self.ratio)?;
        let [before, beside] = [self.memory_before, self.memory_beside].map(|bytes| bytes >> 20);
        write!(f, "memory      {before} MiB before, {beside} MiB beside them")
    }
}

/// How a client behaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Manner {
    /// It says hello, and nothing more.
    Idle,
    /// It says nothing.
    Silent,
    /// It sends a byte a second.
    Slow,
    /// It does not finish a large request.
    Unfinished,
    /// It asks for much and reads nothing.
    Deaf,
}

/// Makes all rounds that `plan` describes.
pub fn run(plan: &StrainPlan) -> Result<StrainReport, Error> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(Error::Runtime)?;
    let mut report = StrainReport {
        clients: 0,
        alone_p99_us: Vec::new(),
        beside_p99_us: Vec::new(),
        ratio: 0.0,
        errors: 0,
        memory_before: 0,
        memory_beside: 0,
    };
    for round in 0..plan.rounds {
        let alone = run::run(plan.load.clone())?;
        let leader =
            runtime.block_on(async { find_leader(&client(plan)?, &plan.load.endpoints).await })?;
        if round == 0 {
            report.memory_before = memory(&runtime, plan, &leader)?;
        }
        let (clients, crowd) = runtime.block_on(gather(plan, &leader));
        report.clients = clients;
        let beside = run::run(plan.load.clone())?;
        report.memory_beside = report.memory_beside.max(memory(&runtime, plan, &leader)?);
        drop(crowd);
        report.alone_p99_us.push(alone.p99_us);
        report.beside_p99_us.push(beside.p99_us);
        report.errors += beside.errors;
    }
    let rounds = report.beside_p99_us.iter().zip(&report.alone_p99_us);
    report.ratio = median(rounds.map(|(beside, alone)| beside / alone)).expect("there is a round");
    Ok(report)
}

impl StrainPlan {
    fn manners(&self) -> impl Iterator<Item = (Manner, u32)> {
        let StrainPlan { idle, silent, slow, unfinished, deaf, .. } = *self;
        let manners =
            [Manner::Idle, Manner::Silent, Manner::Slow, Manner::Unfinished, Manner::Deaf];
        manners.into_iter().zip([idle, silent, slow, unfinished, deaf])
    }
}

fn client(plan: &StrainPlan) -> Result<Client, Error> {
    Ok(Client::connect(&plan.load.endpoints, ClientOptions::default())?)
}

fn memory(runtime: &Runtime, plan: &StrainPlan, leader: &str) -> Result<u64, Error> {
    let figures =
        runtime.block_on(async { Ok::<_, Error>(client(plan)?.figures(leader).await?) })?;
    Ok(figures.get("memory_bytes").copied().unwrap_or(0))
}

/// Returns when all of them have done their worst, or found no place, and how many have. They go on until they are dropped.
async fn gather(plan: &StrainPlan, leader: &str) -> (u32, JoinSet<()>) {
    let (told, mut tells) = unbounded_channel();
    let mut crowd = JoinSet::new();
    for (manner, count) in plan.manners() {
        for _ in 0..count {
            crowd.spawn(misbehave(manner, leader.to_owned(), told.clone()));
        }
    }
    drop(told);
    let mut clients = 0;
    while let Ok(Some(())) = timeout(PATIENCE, tells.recv()).await {
        clients += 1;
    }
    (clients, crowd)
}

async fn misbehave(manner: Manner, leader: String, told: UnboundedSender<()>) {
    let mut told = Some(told);
    loop {
        // That it is closed upon is what it is here for.
        connect(manner, &leader, &mut told).await.ok();
        told = None;
        sleep(BACK_AFTER).await;
    }
}

/// One connection until it ends; `told` hears when everything is sent.
async fn connect(
    manner: Manner,
    leader: &str,
    told: &mut Option<UnboundedSender<()>>,
) -> io::Result<()> {
    let mut stream = TcpStream::connect(leader).await?;
    let mut output = BytesMut::new();
    if manner != Manner::Silent {
        Hello::new("holdfast-bench").encode_into(1, &mut output);
        stream.write_all(&output.split()).await?;
    }
    match manner {
        Manner::Idle | Manner::Silent => {}
        Manner::Slow | Manner::Unfinished => {
            encode_put_request(
                2,
                Origin::NONE,
                b"unfinished",
                &[7].repeat(UPLOAD_BYTES),
                &mut output,
            );
            output.truncate(output.len() - 1);
        }
        Manner::Deaf => {
            let page = Request::Scan(Scan::new(KeyRange::all()));
            (0..UNREAD_PAGES).for_each(|number| page.encode_into(2 + number, &mut output));
        }
    }
    if manner != Manner::Slow {
        stream.write_all(&output.split()).await?;
    }
    if let Some(told) = told.take() {
        told.send(()).ok();
    }
    for byte in output {
        stream.write_all(&[byte]).await?;
        sleep(Duration::from_secs(1)).await;
    }
    if manner == Manner::Deaf {
        // Who does not read does not see either that it is over.
        sleep(DEAF_FOR).await;
        return Ok(());
    }
    while stream.read(&mut [0; 512]).await? > 0 {}
    Ok(())
}
