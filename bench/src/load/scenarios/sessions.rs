//! The `sessions` command: measures the leader's CPU cost of keep-alives, and put latency while
//! many sessions expire together.

use std::fmt;
use std::fs;
use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, value_parser};
use client::{Client, Connection};
use protocol::{Hello, NodeStatus, Request, Response, Role};
use serde::Serialize;
use tokio::time::interval;

use crate::clock::Clock;
use crate::error::Error;
use crate::load::options::ClusterOptions;
use crate::load::run::runtime;

/// Interval between the keep-alives of one session, in seconds.
const KEEP_ALIVE_EVERY_S: u32 = 30;
/// Number of keep-alive batches sent per second.
const BATCHES_PER_S: u32 = 100;
/// Limit on the session requests in flight on the benchmark's connection. Above this limit, a slow
/// leader would reject some requests.
const INFLIGHT_MAX: usize = 500;
/// A conservative estimate of the sessions opened per millisecond, used to choose TTLs.
const OPENED_PER_MS: u64 = 10;
/// How many seconds the benchmark waits, beyond their TTL, for its short-lived sessions to expire.
/// The run fails if any of them remains after this grace period.
const EXPIRY_GRACE_S: u64 = 60;

/// The examples in the command's help.
pub const HELP: &str = "\
Examples:
  holdfast-bench sessions --sessions 1000000 --leader-pid PID
      measure the cost of a million sessions; `holdfast dev` shows each node's PID
  holdfast-bench sessions --sessions 1000 --ending 100000
      measure put latency while 100,000 sessions expire together";

/// Options of `sessions`.
#[derive(Debug, Clone, Args)]
pub struct SessionsOptions {
    #[command(flatten)]
    cluster: ClusterOptions,

    /// Long-lived sessions, each with a keep-alive every 30 seconds
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = value_parser!(u32).range(1..=100_000_000))]
    sessions: u32,

    /// Additional sessions that expire together
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = value_parser!(u32).range(1..=1_000_000))]
    ending: u32,

    /// PID of the leader on this machine, to measure the CPU time of keep-alives
    #[arg(long, value_name = "PID")]
    leader_pid: Option<u32>,

    /// Seconds to measure the leader's CPU time, once with keep-alives and once without
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = value_parser!(u32).range(1..=3_600))]
    seconds: u32,

    /// Print one JSON line instead of a table
    #[arg(long)]
    pub json: bool,
}

/// The results of `sessions`. Serialized as the JSON output.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct SessionsReport {
    /// Number of long-lived sessions.
    pub sessions: u32,
    /// Sessions opened per second.
    pub opened_per_s: f64,
    /// The leader's CPU cost of keep-alives, in cores. Each session sends one keep-alive every 30
    /// seconds. `None` if the leader's PID was not given.
    pub keep_alive_cores: Option<f64>,
    /// The results of letting many sessions expire at the same time.
    pub ending: EndingReport,
}

/// The results of letting many sessions expire together.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct EndingReport {
    /// Number of sessions that expired.
    pub sessions: u32,
    /// Time from the first expiry to the last, in milliseconds.
    pub took_ms: f64,
    /// Maximum latency of sequential puts before the first session expired, in milliseconds.
    pub put_ms_max: f64,
    /// Maximum latency of sequential puts while the sessions were expiring, in milliseconds.
    pub put_beside_ms_max: f64,
}

impl fmt::Display for SessionsReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SessionsReport { sessions, opened_per_s, keep_alive_cores, ending } = self;
        writeln!(f, "sessions    {sessions}, opened at {opened_per_s:.0}/s")?;
        if let Some(cores) = keep_alive_cores {
            writeln!(f, "keep-alives {:.1}% of one core on the leader", cores * 100.0)?;
        }
        let EndingReport { sessions, took_ms, put_ms_max, put_beside_ms_max } = ending;
        writeln!(f, "expiry      {sessions} sessions together, in {took_ms:.0} ms")?;
        write!(f, "longest put {put_ms_max:.1} ms before, {put_beside_ms_max:.1} ms during expiry")
    }
}

/// Runs the session measurements on a new runtime.
pub fn run(options: &SessionsOptions) -> Result<SessionsReport, Error> {
    runtime(1)?.block_on(measure(options))
}

async fn measure(options: &SessionsOptions) -> Result<SessionsReport, Error> {
    let client = options.cluster.connect(None)?;
    let leader = find_leader(&client, &options.cluster.endpoints()?).await?;
    let mut connection = Connection::connect(&leader, &Hello::new("holdfast-bench")).await?;

    let clock = Clock::start();
    // Choose the TTLs. The sessions that expire together need a TTL longer than the time it takes
    // to open them all. The long-lived sessions need a TTL that covers the whole run. Their TTL
    // exceeds the run's duration only slightly, so that the sessions of a failed run soon expire.
    let ending_ttl_ms = 10_000 + u64::from(options.ending) / OPENED_PER_MS;
    let measured_ms = 2_000 * u64::from(options.seconds) + 1_000 * EXPIRY_GRACE_S;
    let long_ttl_ms =
        measured_ms + 2 * ending_ttl_ms + 2 * u64::from(options.sessions) / OPENED_PER_MS;
    let long_lived = open(&mut connection, options.sessions, long_ttl_ms).await?;
    let opened_per_s = f64::from(options.sessions) / (ms_since(clock, 0) / 1_000.0);
    let keep_alive_cores = match options.leader_pid {
        Some(pid) => {
            Some(measure_keep_alives(&mut connection, &long_lived, pid, options.seconds).await?)
        }
        None => None,
    };
    let others = client.status(&leader).await?.sessions;
    let ending = open(&mut connection, options.ending, ending_ttl_ms).await?;
    // Sending one keep-alive per expiring session gives all of these sessions nearly the same
    // deadline.
    send_all(&mut connection, ending.into_iter().map(keep_alive_request)).await?;
    let all = others + u64::from(options.ending);
    let deadline_ns = clock.now_ns() + ending_ttl_ms * 1_000_000 + EXPIRY_GRACE_S * 1_000_000_000;
    let ending = put_until_expired(&client, &leader, all, others, clock, deadline_ns).await?;
    let close = |session| Request::SessionClose { session };
    send_all(&mut connection, long_lived.into_iter().map(close)).await?;
    Ok(SessionsReport { sessions: options.sessions, opened_per_s, keep_alive_cores, ending })
}

/// Returns the leader's address, as reported by the first endpoint that knows it.
pub(crate) async fn find_leader(client: &Client, endpoints: &[String]) -> Result<String, Error> {
    let mut problem = String::new();
    for endpoint in endpoints {
        match client.status(endpoint).await {
            Ok(status) if status.role == Role::Leader => return Ok(endpoint.clone()),
            Ok(NodeStatus { leader: Some(leader), .. }) => return Ok(leader.addr),
            Ok(_) => problem = format!("{endpoint} knows no leader"),
            Err(error) => problem = error.to_string(),
        }
    }
    Err(Error::Unreachable { endpoints: endpoints.join(","), problem })
}

/// Opens `sessions` sessions and returns their IDs.
async fn open(connection: &mut Connection, sessions: u32, ttl_ms: u64) -> Result<Vec<u64>, Error> {
    let label = Bytes::from_static(b"holdfast-bench");
    let open =
        (0..sessions).map(|_| Request::SessionOpen { nonce: 0, ttl_ms, label: label.clone() });
    let responses = send_all(connection, open).await?;
    let numbers = responses.iter().map(|response| {
        let Response::SessionOpened { session, .. } = response else {
            unreachable!("unexpected response to a session open: {response:?}")
        };
        *session
    });
    Ok(numbers.collect())
}

fn keep_alive_request(session: u64) -> Request {
    Request::SessionKeepAlive { session }
}

/// Returns the CPU cost of keep-alives in process `pid`, in cores. Measures for `seconds` without
/// keep-alives, then for `seconds` with them, and takes the difference.
async fn measure_keep_alives(
    connection: &mut Connection,
    sessions: &[u64],
    pid: u32,
    seconds: u32,
) -> Result<f64, Error> {
    let mut taken = [0.0, 0.0];
    for (taken, sessions) in taken.iter_mut().zip([&[], sessions]) {
        let before_s = cpu_seconds(pid)?;
        let mut interval = interval(Duration::from_secs(1) / BATCHES_PER_S);
        let due_until =
            |batch| batch * sessions.len() / (KEEP_ALIVE_EVERY_S * BATCHES_PER_S) as usize;
        let mut next = sessions.iter().copied().cycle();
        for batch in 0..(seconds * BATCHES_PER_S) as usize {
            interval.tick().await;
            let due = next.by_ref().take(due_until(batch + 1) - due_until(batch));
            send_all(connection, due.map(keep_alive_request)).await?;
        }
        *taken = cpu_seconds(pid)? - before_s;
    }
    let [idle, busy] = taken;
    Ok((busy - idle) / f64::from(seconds))
}

/// Returns the user and system CPU time of a process, in seconds.
fn cpu_seconds(pid: u32) -> Result<f64, Error> {
    let unreadable = |source| Error::Process { pid, source };
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).map_err(unreadable)?;
    // The process name can contain any character and ends at the last parenthesis. `utime` and
    // `stime` are the 12th and 13th fields after the name.
    let mut fields = text.rsplit(')').next().into_iter().flat_map(str::split_whitespace).skip(11);
    let mut ticks = || fields.next()?.parse::<u32>().ok();
    let (Some(own), Some(kernel)) = (ticks(), ticks()) else {
        return Err(unreadable(io::Error::new(
            ErrorKind::InvalidData,
            "cannot parse the CPU times",
        )));
    };
    // `/proc` reports times in hundredths of a second, regardless of the kernel's tick rate.
    Ok((f64::from(own) + f64::from(kernel)) / 100.0)
}

/// Measures the latency of sequential puts while sessions expire. Stops when the leader's session
/// count has dropped from `all` to `others`.
async fn put_until_expired(
    client: &Client,
    leader: &str,
    all: u64,
    others: u64,
    clock: Clock,
    deadline_ns: u64,
) -> Result<EndingReport, Error> {
    let (mut put_ms_max, mut put_beside_ms_max, mut first_ended_ns) = (0.0_f64, 0.0_f64, None);
    while clock.now_ns() < deadline_ns {
        let begun_ns = clock.now_ns();
        client.put("holdfast-bench", "").await?;
        let took_ms = ms_since(clock, begun_ns);
        let left = client.status(leader).await?.sessions;
        if left >= all {
            put_ms_max = put_ms_max.max(took_ms);
            continue;
        }
        put_beside_ms_max = put_beside_ms_max.max(took_ms);
        let first_ended_ns = *first_ended_ns.get_or_insert(begun_ns);
        if left <= others {
            let took_ms = ms_since(clock, first_ended_ns);
            let sessions = u32::try_from(all - others).expect("the session count fits in u32");
            return Ok(EndingReport { sessions, took_ms, put_ms_max, put_beside_ms_max });
        }
    }
    let problem = "are other clients also opening sessions?".to_owned();
    Err(Error::Stuck { what: "session expiry", seconds: EXPIRY_GRACE_S, problem })
}

fn ms_since(clock: Clock, ns: u64) -> f64 {
    Duration::from_nanos(clock.now_ns() - ns).as_secs_f64() * 1_000.0
}

/// Sends all requests, pipelined up to the in-flight limit. Returns the responses, or the first
/// error.
async fn send_all(
    connection: &mut Connection,
    requests: impl Iterator<Item = Request>,
) -> Result<Vec<Response>, Error> {
    let window = connection.welcome().limits.inflight_requests_max as usize;
    let inflight_max = window.min(INFLIGHT_MAX);
    let (mut requests, mut inflight) = (requests.fuse(), 0);
    let (mut replies, mut responses) = (Vec::new(), Vec::new());
    loop {
        for request in requests.by_ref().take(inflight_max - inflight) {
            connection.submit(&request);
            inflight += 1;
        }
        if inflight == 0 {
            return Ok(responses);
        }
        connection.exchange(&mut replies).await?;
        inflight -= replies.len();
        for reply in replies.drain(..) {
            if let Response::Error(error) = reply.response {
                return Err(client::Error::from(error).into());
            }
            responses.push(reply.response);
        }
    }
}
