//! Tests of password checks and of their throttling.

use support::password::token_hash;
use tokio::task::JoinSet;

use super::throttle::{FAILURES_BEFORE_PACING, PAUSE_MS_MAX};
use super::*;
use crate::testing::{apply, entry_of};

/// Applies an entry that puts `record`.
fn put(state: &RwLock<State>, record: Record<'_>, value: &[u8]) {
    apply(&mut state.write(), &entry_of(0, [(record.to_key(), value)]));
}

fn with_user() -> Arc<RwLock<State>> {
    let state = Arc::new(RwLock::new(State::new()));
    put(&state, Record::User("u"), &PasswordHash::new("right", [1; 16]).to_bytes());
    state
}

fn password(text: &str) -> (Login, Source) {
    password_from(1, text)
}

fn password_from(host: u8, text: &str) -> (Login, Source) {
    let source = Source { api: Api::Native, address: Some(([10, 0, 0, host], 1).into()) };
    (Login::Password { user: "u".to_owned(), password: text.to_owned() }, source)
}

fn token(text: &str) -> (Login, Source) {
    (Login::Token(text.to_owned()), Source::default())
}

#[tokio::test(start_paused = true)]
async fn password_change_invalidates_password_logins_but_not_token_logins() {
    let (state, authenticator) = (with_user(), Authenticator::default());
    let record = Record::Token { hash: token_hash("t"), user: "u" };
    put(&state, record, b"");
    let mut by_password =
        authenticator.authenticate(password("right"), &state, true).await.unwrap();
    let mut by_token = authenticator.authenticate(token("t"), &state, true).await.unwrap();
    let user_id = state.read().access_control().user_id("u").unwrap();
    assert_eq!(by_password.user_id(&state.read()), user_id);
    assert_eq!(by_token.user_id(&state.read()), user_id);
    put(&state, Record::User("u"), &PasswordHash::new("other", [2; 16]).to_bytes());
    assert_eq!(by_password.user_id(&state.read()), 0);
    assert_eq!(by_token.user_id(&state.read()), user_id);
    assert_eq!(
        authenticator.authenticate(password("right"), &state, true).await.unwrap_err().message,
        WRONG_PASSWORD
    );
}

/// Regression test: all guesses that arrived before the first one failed were hashed, so
/// concurrent guesses bypassed the backoff.
#[tokio::test(start_paused = true)]
async fn concurrent_guesses_are_paced_and_delay_no_other_address() {
    let (state, authenticator) = (with_user(), Arc::new(Authenticator::default()));
    let (mut guesses, start) = (JoinSet::new(), Instant::now());
    let guess = |number: u32| password(&number.to_string());
    for number in 0..100 {
        let (state, authenticator) = (Arc::clone(&state), Arc::clone(&authenticator));
        guesses.spawn(async move { authenticator.authenticate(guess(number), &state, true).await });
    }
    for _ in 0..=FAILURES_BEFORE_PACING {
        guesses.join_next().await.unwrap().unwrap().unwrap_err();
    }
    let before = Instant::now();
    authenticator.authenticate(password_from(2, "right"), &state, true).await.unwrap();
    assert_eq!(Instant::now(), before);
    assert!(guesses.join_all().await.iter().all(Result::is_err));

    let stored = PasswordRecord::load(&state.read(), "u").unwrap().hash.to_bytes();
    let was_hashed = |number: &u32| {
        let attempt = Attempt::new(None, "u", Some(&stored), number.to_string().as_bytes());
        authenticator.passwords.known_result(&attempt).is_some()
    };
    let paced = start.elapsed().as_millis() / u128::from(PAUSE_MS_MAX) + 2;
    let hashed = (0..100).filter(was_hashed).count();
    assert!(
        hashed as u128 <= u128::from(FAILURES_BEFORE_PACING) + paced && hashed < 15,
        "{hashed}"
    );
}

/// Regression test: a paced client that sent one guess on two connections got two different errors.
#[tokio::test(start_paused = true)]
async fn paced_guess_gets_the_same_error_on_every_connection() {
    let (state, authenticator) = (with_user(), Authenticator::default());
    let guess = async |text: &str| {
        authenticator.authenticate(password(text), &state, true).await.unwrap_err().code
    };
    for text in (0..FAILURES_BEFORE_PACING).map(|number| number.to_string()) {
        let codes = tokio::join!(guess(&text), guess(&text));
        assert_eq!(codes, (ErrorCode::Unauthenticated, ErrorCode::Unauthenticated));
    }
    let codes = tokio::join!(guess("same"), guess("same"));
    assert_eq!(codes, (ErrorCode::TooManyRequests, ErrorCode::TooManyRequests));
}

/// Regression test: the backoff belonged to the user, and failing clients took every attempt that
/// became free.
#[tokio::test(start_paused = true)]
async fn right_password_succeeds_beside_guessers_on_the_same_address() {
    let (state, authenticator) = (with_user(), Arc::new(Authenticator::default()));
    let mut guessers = JoinSet::new();
    for guesser in 0..3 {
        let (state, authenticator) = (Arc::clone(&state), Arc::clone(&authenticator));
        guessers.spawn(async move {
            for number in 0..u32::MAX {
                let guess = password(&format!("{guesser} {number}"));
                authenticator.authenticate(guess, &state, true).await.unwrap_err();
            }
        });
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    authenticator.authenticate(password("right"), &state, true).await.unwrap();
}

/// Regression test: once any client had logged in, a throttled client could test guesses against
/// the cache of verified passwords without any delay.
#[tokio::test(start_paused = true)]
async fn login_from_another_address_does_not_exempt_a_guesser() {
    let (state, authenticator) = (with_user(), Authenticator::default());
    authenticator.authenticate(password_from(2, "right"), &state, true).await.unwrap();
    for number in 0..6 {
        authenticator.authenticate(password(&number.to_string()), &state, true).await.unwrap_err();
    }
    for expected_ms in [PAUSE_MS_MAX, 0] {
        let before = Instant::now();
        authenticator.authenticate(password("right"), &state, true).await.unwrap();
        assert_eq!(before.elapsed(), Duration::from_millis(expected_ms));
    }
}

/// Regression test: after a password change, one job that retried the old password locked out
/// clients with the new one, for a minute at a time.
#[tokio::test(start_paused = true)]
async fn repeated_wrong_password_counts_once() {
    let (state, authenticator) = (with_user(), Authenticator::default());
    let unknown_user = || {
        (Login::Password { user: "v".to_owned(), password: "old".to_owned() }, Source::default())
    };
    for _ in 0..2 * FAILURES_BEFORE_PACING {
        // An existing and an unknown user must get the same error, so that the error does not
        // reveal whether a user exists.
        for login in [password("old"), unknown_user()] {
            assert_eq!(
                authenticator.authenticate(login, &state, true).await.unwrap_err().message,
                WRONG_PASSWORD
            );
        }
    }
    assert_eq!(
        authenticator.authenticate(password("right"), &state, true).await.unwrap().name(),
        "u"
    );
}

/// Regression test: a follower rejected the login of a new user, because it had not yet applied
/// the entry that created the user.
#[tokio::test(start_paused = true)]
async fn user_added_during_the_rejection_delay_can_log_in() {
    let (state, authenticator) = (Arc::new(RwLock::new(State::new())), Authenticator::default());
    let login = authenticator.authenticate(password("right"), &state, true);
    let add = async {
        put(&state, Record::User("u"), &PasswordHash::new("right", [1; 16]).to_bytes());
    };
    let (caller, ()) = tokio::join!(login, add);
    assert_eq!(caller.unwrap().name(), "u");
}

/// Regression test: a user was in the log but not in the checkpoint, so a restarted node
/// reported the user's correct password as wrong until the log was replayed.
#[tokio::test(start_paused = true)]
async fn failed_login_is_retryable_during_log_replay() {
    let (state, authenticator) = (with_user(), Authenticator::default());
    for login in [password("new"), token("new")] {
        for _ in 0..2 * FAILURES_BEFORE_PACING {
            let error = authenticator.authenticate(login.clone(), &state, false).await.unwrap_err();
            assert_eq!(error.code, ErrorCode::Unavailable);
        }
    }
    assert_eq!(
        authenticator.authenticate(password("right"), &state, true).await.unwrap().name(),
        "u"
    );
}
