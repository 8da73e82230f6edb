//! Checks values that must be monotonic: the numbers of sequential keys, and the tokens in fencing
//! registers. A fencing register is a key that rejects a token lower than the one that it holds.

use std::collections::{BTreeMap, BTreeSet};

/// One response about a number that must be monotonic: a sequential key's number or a fencing
/// token. Includes the request's call and return times.
#[derive(Clone, Copy, Debug)]
struct Observation {
    number: u64,
    call_ns: u64,
    return_ns: u64,
}

/// The observations of one fencing register: the tokens that were requested, accepted and rejected.
/// A fencing register is a key that rejects tokens lower than the one it holds.
#[derive(Debug, Default)]
struct Register {
    requested: Vec<(u64, u64)>,
    seen: Vec<Observation>,
    rejected: Vec<Observation>,
}

/// All client observations of sequential keys and fencing registers (keys that store the highest
/// fencing token seen).
#[derive(Debug, Default)]
pub struct MonotonicChecker {
    made: Vec<Observation>,
    registers: BTreeMap<String, Register>,
}

impl MonotonicChecker {
    /// Records the creation of a sequential key.
    pub fn record_key(&mut self, number: u64, (call_ns, return_ns): (u64, u64)) {
        self.made.push(Observation { number, call_ns, return_ns });
    }

    /// Records a request to advance the fencing register `register`, a key that stores the highest
    /// token seen, to `token`. The request may never get a response.
    pub fn record_request(&mut self, register: &str, token: u64, call_ns: u64) {
        self.registers.entry(register.to_owned()).or_default().requested.push((token, call_ns));
    }

    /// Records that a fencing register (a key that stores the highest token seen) accepted the
    /// token `number` (`is_seen`), or rejected it because the register held a higher token.
    pub fn record_result(
        &mut self,
        register: &str,
        number: u64,
        (call_ns, return_ns): (u64, u64),
        is_seen: bool,
    ) {
        let register = self.registers.entry(register.to_owned()).or_default();
        let observation = if is_seen { &mut register.seen } else { &mut register.rejected };
        observation.push(Observation { number, call_ns, return_ns });
    }

    /// Checks that all recorded responses are consistent.
    pub fn check(&self) -> Result<(), String> {
        let mut numbers = BTreeSet::new();
        if let Some(twice) =
            self.made.iter().find(|observation| !numbers.insert(observation.number))
        {
            return Err(format!("two sequential keys have the number {}", twice.number));
        }
        check_order(&self.made, &self.made).map_err(|why| format!("sequential keys: {why}"))?;
        for (name, register) in &self.registers {
            // A rejection proves that the register holds a higher token.
            let passed =
                register.rejected.iter().map(|it| Observation { number: it.number + 1, ..*it });
            let earlier: Vec<Observation> = register.seen.iter().copied().chain(passed).collect();
            check_order(&earlier, &register.seen)
                .map_err(|why| format!("register {name:?}: {why}"))?;
            let has_reason = |rejected: &&Observation| {
                let mut requested = register.requested.iter();
                requested.any(|(token, call_ns)| {
                    *token > rejected.number && *call_ns < rejected.return_ns
                })
            };
            if let Some(rejected) = register.rejected.iter().find(|rejected| !has_reason(rejected))
            {
                return Err(format!(
                    "register {name:?} rejected the highest token issued: {rejected:?}"
                ));
            }
        }
        Ok(())
    }
}

/// Checks that numbers never decrease in real time. If a request in `earlier` returned before a
/// request in `later` was called, the later request must not have a lower number.
fn check_order(earlier: &[Observation], later: &[Observation]) -> Result<(), String> {
    let (mut by_return, mut by_call) = (earlier.to_vec(), later.to_vec());
    by_call.sort_by_key(|observation| observation.call_ns);
    by_return.sort_by_key(|observation| observation.return_ns);
    let (mut earlier, mut highest) = (by_return.iter().peekable(), None::<&Observation>);
    for later in &by_call {
        while let Some(observation) =
            earlier.next_if(|observation| observation.return_ns < later.call_ns)
        {
            highest = highest
                .into_iter()
                .chain([observation])
                .max_by_key(|observation| observation.number);
        }
        if let Some(highest) = highest.filter(|highest| highest.number > later.number) {
            return Err(format!("{later:?} came after {highest:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decreasing_or_duplicate_numbers_are_detected() {
        let numbers = |observation: &[(u64, (u64, u64))]| {
            let mut numbers = MonotonicChecker::default();
            for (number, when) in observation {
                numbers.record_key(*number, *when);
            }
            numbers.check()
        };
        numbers(&[(2, (1, 4)), (1, (2, 3)), (3, (5, 6))]).unwrap();
        assert!(numbers(&[(2, (1, 2)), (1, (3, 4))]).unwrap_err().contains("came after"));
        assert!(numbers(&[(2, (1, 4)), (2, (2, 3))]).unwrap_err().contains("have the number 2"));
    }

    #[test]
    fn accepting_a_previously_rejected_token_is_detected() {
        let mut numbers = MonotonicChecker::default();
        // The request for token 6 never gets a response, but explains why token 5 is rejected.
        numbers.record_request("r", 6, 1);
        numbers.record_result("r", 5, (2, 3), false);
        numbers.check().unwrap();
        numbers.record_result("r", 5, (4, 5), true);
        assert!(numbers.check().unwrap_err().contains("came after"));
    }

    #[test]
    fn register_must_reject_exactly_the_lower_tokens() {
        let register = |first_is_seen, second_is_seen| {
            let mut numbers = MonotonicChecker::default();
            numbers.record_request("r", 5, 1);
            numbers.record_result("r", 5, (1, 2), first_is_seen);
            numbers.record_request("r", 4, 3);
            numbers.record_result("r", 4, (3, 4), second_is_seen);
            numbers.check()
        };
        register(true, false).unwrap();
        assert!(register(true, true).unwrap_err().contains("came after"));
        assert!(register(false, false).unwrap_err().contains("rejected the highest token"));
    }
}
