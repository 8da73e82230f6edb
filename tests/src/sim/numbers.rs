//! Checks values that must be monotonic: the numbers of sequential keys, and the tokens in fencing
//! registers.

use std::collections::{BTreeMap, BTreeSet};

/// A number that was returned to a client or rejected, with the request's call and return times.
#[derive(Clone, Copy, Debug)]
struct Told {
    number: u64,
    call_ns: u64,
    return_ns: u64,
}

/// The requested, accepted and rejected tokens of one fencing register.
#[derive(Debug, Default)]
struct Register {
    asked: Vec<(u64, u64)>,
    seen: Vec<Told>,
    refused: Vec<Told>,
}

/// All client observations of sequential keys and fencing registers.
#[derive(Debug, Default)]
pub struct Numbers {
    made: Vec<Told>,
    registers: BTreeMap<String, Register>,
}

impl Numbers {
    /// Records the creation of a sequential key.
    pub fn made(&mut self, number: u64, (call_ns, return_ns): (u64, u64)) {
        self.made.push(Told { number, call_ns, return_ns });
    }

    /// Records a request to advance a register to `token`. The request may never get a response.
    pub fn ask(&mut self, register: &str, token: u64, call_ns: u64) {
        self.registers.entry(register.to_owned()).or_default().asked.push((token, call_ns));
    }

    /// Records that a register accepted a token (`is_seen`), or rejected it because it held a
    /// higher one.
    pub fn told(
        &mut self,
        register: &str,
        number: u64,
        (call_ns, return_ns): (u64, u64),
        is_seen: bool,
    ) {
        let register = self.registers.entry(register.to_owned()).or_default();
        let told = if is_seen { &mut register.seen } else { &mut register.refused };
        told.push(Told { number, call_ns, return_ns });
    }

    /// Checks that all recorded responses are consistent.
    pub fn check(&self) -> Result<(), String> {
        let mut numbers = BTreeSet::new();
        if let Some(twice) = self.made.iter().find(|told| !numbers.insert(told.number)) {
            return Err(format!("two sequential keys have the number {}", twice.number));
        }
        check_order(&self.made, &self.made).map_err(|why| format!("sequential keys: {why}"))?;
        for (name, register) in &self.registers {
            // A rejection proves that the register holds a higher token.
            let passed = register.refused.iter().map(|it| Told { number: it.number + 1, ..*it });
            let earlier: Vec<Told> = register.seen.iter().copied().chain(passed).collect();
            check_order(&earlier, &register.seen)
                .map_err(|why| format!("register {name:?}: {why}"))?;
            let has_reason = |refused: &&Told| {
                let mut asked = register.asked.iter();
                asked
                    .any(|(token, call_ns)| *token > refused.number && *call_ns < refused.return_ns)
            };
            if let Some(refused) = register.refused.iter().find(|refused| !has_reason(refused)) {
                return Err(format!(
                    "register {name:?} refused the highest token that anybody had: {refused:?}"
                ));
            }
        }
        Ok(())
    }
}

/// Checks that no request in `later` got a lower number than a request in `earlier` that returned
/// before its call.
fn check_order(earlier: &[Told], later: &[Told]) -> Result<(), String> {
    let (mut by_return, mut by_call) = (earlier.to_vec(), later.to_vec());
    by_call.sort_by_key(|told| told.call_ns);
    by_return.sort_by_key(|told| told.return_ns);
    let (mut earlier, mut highest) = (by_return.iter().peekable(), None::<&Told>);
    for later in &by_call {
        while let Some(told) = earlier.next_if(|told| told.return_ns < later.call_ns) {
            highest = highest.into_iter().chain([told]).max_by_key(|told| told.number);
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
    fn numbers_that_fall_or_repeat_are_found() {
        let numbers = |told: &[(u64, (u64, u64))]| {
            let mut numbers = Numbers::default();
            for (number, when) in told {
                numbers.made(*number, *when);
            }
            numbers.check()
        };
        numbers(&[(2, (1, 4)), (1, (2, 3)), (3, (5, 6))]).unwrap();
        assert!(numbers(&[(2, (1, 2)), (1, (3, 4))]).unwrap_err().contains("came after"));
        assert!(numbers(&[(2, (1, 4)), (2, (2, 3))]).unwrap_err().contains("have the number 2"));
    }

    #[test]
    fn a_register_that_has_refused_a_token_does_not_take_it_later() {
        let mut numbers = Numbers::default();
        // This request never gets a response.
        numbers.ask("r", 6, 1);
        numbers.told("r", 5, (2, 3), false);
        numbers.check().unwrap();
        numbers.told("r", 5, (4, 5), true);
        assert!(numbers.check().unwrap_err().contains("came after"));
    }

    #[test]
    fn registers_see_no_lower_token_and_refuse_only_those() {
        let register = |first_is_seen, second_is_seen| {
            let mut numbers = Numbers::default();
            numbers.ask("r", 5, 1);
            numbers.told("r", 5, (1, 2), first_is_seen);
            numbers.ask("r", 4, 3);
            numbers.told("r", 4, (3, 4), second_is_seen);
            numbers.check()
        };
        register(true, false).unwrap();
        assert!(register(true, true).unwrap_err().contains("came after"));
        assert!(register(false, false).unwrap_err().contains("refused the highest token"));
    }
}
