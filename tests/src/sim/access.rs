//! Users in the simulator: an administrator rotates credentials while tenants write with them.
//!
//! The administrator runs numbered steps, each as one transaction. Step `n` grants the prefix
//! `tenant/n/`. An even step also replaces the password and the token of the previous generation
//! with those of generation `n`. Tenants keep using old generations, often through one follower.
//!
//! Checked:
//! - a tenant's write is applied only while its token or password is valid;
//! - a request is never denied a permission whose grant was acknowledged before it was sent;
//! - a token that is not revoked does not expire before its TTL.

use client::core::{Call, Micros};
use protocol::{
    Condition, ErrorCode, KeyRange, Lifetime, Login, Operation, Origin, Request, Response,
};
use state::{ADMIN_ROLE, Grant, REVISION_TIME_STEP_MS, Record, ResourceKind, Verb, Verbs};
use support::password::token_hash;

use super::client::Client;
use super::context::Context;
use super::enforcement::USER;
use super::profile::Plan;
use super::random::Random;

/// Number of clients in the credential rotation workload: one administrator, and tenants that write
/// with the rotated credentials.
pub const CLIENTS: usize = 3;

const DEADLINE_US: u64 = 2_000_000;
const STEP_PAUSE_US_MAX: u64 = 1_500_000;
const WRITE_PAUSE_US_MAX: u64 = 120_000;
/// Token TTL, short enough that some tokens expire before they are revoked.
const TOKEN_TTL_MS: u64 = 2_000;

/// Whether a client is waiting for a response or idle until its next request.
#[derive(Clone, Copy, Debug)]
enum Activity {
    Waiting,
    IdleUntil(u64),
}

#[derive(Debug)]
struct Tenant {
    activity: Activity,
    /// The name of the credential that this tenant (a client that writes with rotated credentials)
    /// is logged in with, such as `token-4`.
    credential: Option<String>,
}

/// The credential rotation workload.
#[derive(Debug)]
pub struct Access {
    random: Random,
    /// Number of the administrator's acknowledged transactions. Each transaction grants access to a
    /// new key prefix, and every second one also replaces the tenants' password and token.
    steps: u64,
    administrator: Activity,
    tenants: [Tenant; CLIENTS - 1],
}

impl Access {
    /// Returns the workload and its clients. The clients' host indexes begin at `first`.
    pub fn new(first: usize, plan: &Plan, mut random: Random) -> (Access, Vec<Client>) {
        let mut clients = vec![Client::without_workers(first, plan, random.split())];
        let tenant_plan = Plan { workers: 0, watchers: 0, pinned_ppm: 700_000, ..plan.clone() };
        let tenant = |at| Client::new(at, &tenant_plan, random.split(), 0);
        clients.extend((first + 1..first + CLIENTS).map(tenant));
        let idle = Activity::IdleUntil(0);
        let tenants = std::array::from_fn(|_| Tenant { activity: idle, credential: None });
        let administrator = Activity::IdleUntil(plan.users_from_us);
        (Access { random, steps: 0, administrator, tenants }, clients)
    }

    /// Processes responses and sends the requests that are due.
    pub fn tick(&mut self, clients: &mut [Client], ctx: &mut Context) {
        let (administrator, tenants) = clients.split_first_mut().expect("see `Access::new`");
        self.administer(administrator, ctx);
        if let Some(step) = self.steps.checked_sub(1) {
            for (tenant, client) in self.tenants.iter_mut().zip(tenants) {
                tenant.tick(client, step, &mut self.random, ctx);
            }
        }
    }

    fn administer(&mut self, client: &mut Client, ctx: &mut Context) {
        if let Some(result) = client.take_result() {
            // A failed condition means that an earlier attempt of this transaction has already
            // taken effect.
            if result.map_or_else(|error| error.code() == ErrorCode::ConditionFailed, |_| true) {
                self.steps += 1;
                ctx.counters.count_op("access-step", "done");
            }
            self.administrator = pause(STEP_PAUSE_US_MAX, &mut self.random, ctx);
        }
        if is_due(self.administrator, ctx) {
            let operations = step(self.steps);
            let request = Request::Transaction { origin: Origin::NONE, operations };
            self.administrator = send(request, client, ctx);
        }
    }
}

impl Tenant {
    /// Processes the tenant's last response, and sends its next write when due. `step` is the
    /// number of the administrator's last acknowledged transaction. It determines which key prefix
    /// the tenant writes to and which credentials are newest.
    fn tick(&mut self, client: &mut Client, step: u64, random: &mut Random, ctx: &mut Context) {
        if let Some(result) = client.take_result() {
            note_result(&result, ctx);
            if result.is_err() && random.chance(500_000) {
                self.credential = None;
            }
            self.activity = pause(WRITE_PAUSE_US_MAX, random, ctx);
        }
        if !is_due(self.activity, ctx) {
            return;
        }
        let credential = self.credential.get_or_insert_with(|| {
            let generation = step - step % 2;
            let (name, login) = if random.chance(500_000) {
                (token(generation), Login::Token(token(generation)))
            } else {
                let user = USER.to_owned();
                (password(generation), Login::Password { user, password: password(generation) })
            };
            client.log_in(login, ctx);
            name
        });
        let key = format!("{}{credential}", prefix(step));
        let request = if random.chance(500_000) {
            Request::Put { origin: Origin::NONE, key: key.into(), value: "v".into() }
        } else {
            let operations = vec![Operation::get(key.clone()), Operation::put(key, "v")];
            Request::Transaction { origin: Origin::NONE, operations }
        };
        self.activity = send(request, client, ctx);
    }
}

fn note_result(result: &Result<Response, client::Error>, ctx: &mut Context) {
    let outcome = match result {
        Ok(_) => "done",
        Err(error) if error.code() == ErrorCode::Unauthenticated => "revoked",
        Err(error) if error.code() == ErrorCode::PermissionDenied => {
            return ctx.oracle.fail(|| format!("an acknowledged grant is ignored: {error}"));
        }
        Err(_) => "failed",
    };
    ctx.counters.count_op("tenant-write", outcome);
}

fn is_due(activity: Activity, ctx: &Context) -> bool {
    !ctx.faults_stopped && matches!(activity, Activity::IdleUntil(us) if us <= ctx.now_us())
}

fn pause(us_max: u64, random: &mut Random, ctx: &Context) -> Activity {
    Activity::IdleUntil(ctx.now_us() + random.below(us_max))
}

fn send(request: Request, client: &mut Client, ctx: &mut Context) -> Activity {
    client.send_request(Call::to_leader(request, Micros(ctx.now_us() + DEADLINE_US)), ctx);
    Activity::Waiting
}

fn prefix(step: u64) -> String {
    format!("tenant/{step}/")
}

fn token(generation: u64) -> String {
    format!("token-{generation}")
}

fn password(generation: u64) -> String {
    format!("password-{generation}")
}

fn token_key(token: &str) -> Vec<u8> {
    Record::Token { hash: token_hash(token), user: USER }.to_key()
}

fn step_key(step: u64) -> String {
    format!("access/{step}")
}

/// The administrator's transaction number `number`: grants a new key prefix and, if `number` is
/// even, rotates the password and the token. The transaction takes effect once, however often it is
/// sent.
fn step(number: u64) -> Vec<Operation> {
    let put = |record: Record<'_>| Operation::put(record.to_key(), "");
    let KeyRange { start, end } = KeyRange::prefix(prefix(number));
    let verbs = Verbs::of([Verb::Read, Verb::Write]);
    let grant = Grant { verbs, over: ResourceKind::Keys, start: &start, end: end.as_deref() };
    let mut operations = vec![
        Operation::Require(Condition::absent(step_key(number))),
        Operation::put(step_key(number), ""),
        put(Record::Grant { role: USER, grant }),
    ];
    if number == 0 {
        operations.extend([
            put(Record::User("root")),
            put(Record::Member { user: "root", role: ADMIN_ROLE }),
            put(Record::Member { user: USER, role: USER }),
        ]);
    }
    if number.is_multiple_of(2) {
        let life = Lifetime::Millis(TOKEN_TTL_MS);
        operations.push(Operation::put(Record::User(USER).to_key(), password(number)));
        operations.push(Operation::put_for(life, token_key(&token(number)), ""));
        let previous = number.checked_sub(2);
        operations.extend(previous.map(|previous| Operation::delete(token_key(&token(previous)))));
    }
    operations
}

/// Checks that no write used a revoked credential and that no token expired early. The check covers
/// all applied changes, including writes whose responses were lost. Each change is given as its
/// revision, the revision's timestamp in milliseconds, and its key.
pub fn check<'a>(changes: impl Iterator<Item = (u64, u64, &'a [u8])>) -> Result<(), String> {
    // Track the current credentials: their number, the revision that created them, and the token's
    // expiry time (`None` once the token has expired).
    let (mut generation, mut began, mut token_deadline_ms) = (0, 0, None);
    for (revision, time_ms, key) in changes {
        let text = String::from_utf8_lossy(key);
        if let Some(step) = text.strip_prefix("access/").and_then(|it| it.parse::<u64>().ok()) {
            if step.is_multiple_of(2) {
                (generation, began) = (step, revision);
                token_deadline_ms = Some(time_ms + TOKEN_TTL_MS);
            }
        } else if revision > began && key == token_key(&token(generation)) {
            // A revision may share the timestamp of a slightly earlier one.
            let latest_ms = time_ms + REVISION_TIME_STEP_MS - 1;
            if token_deadline_ms.take().is_some_and(|deadline_ms| latest_ms < deadline_ms) {
                return Err(format!("{} expired early, at revision {revision}", token(generation)));
            }
        } else if let Some((_, used)) =
            text.strip_prefix("tenant/").and_then(|it| it.split_once('/'))
        {
            let is_token = used == token(generation) && token_deadline_ms.is_some();
            if !is_token && used != password(generation) {
                return Err(format!("revision {revision} was written with the revoked {used}"));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: an expiry shared the timestamp of the preceding revision, and was reported as
    /// early.
    #[test]
    fn expiry_is_early_only_beyond_the_resolution_of_timestamps() {
        let (step, token) = (step_key(0), token_key(&token(0)));
        let is_accepted = |early_ms: u64| {
            let changes = [(2, 0, step.as_bytes()), (3, TOKEN_TTL_MS - early_ms, &token[..])];
            check(changes.into_iter()).is_ok()
        };
        assert!(is_accepted(REVISION_TIME_STEP_MS - 1));
        assert!(!is_accepted(REVISION_TIME_STEP_MS));
    }
}
