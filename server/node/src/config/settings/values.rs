//! Parsers for the values of settings. On failure, each returns a description of the valid values.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use support::address::{Endpoint, parse_endpoint};
use support::units::{parse_bytes, parse_duration};

use crate::config::NODES_MAX;

/// Parses a boolean setting.
pub(super) fn switch(text: &str) -> Result<bool, String> {
    text.parse().map_err(|_| "true or false".to_owned())
}

pub(super) fn number<T: FromStr + PartialOrd + Display>(
    text: &str,
    allowed: RangeInclusive<T>,
) -> Result<T, String> {
    let parsed = text.parse().ok().filter(|number| allowed.contains(number));
    parsed.ok_or_else(|| format!("an integer from {} to {}", allowed.start(), allowed.end()))
}

pub(super) fn size(text: &str, allowed: RangeInclusive<u64>) -> Result<u64, String> {
    let bytes = parse_bytes(text)?;
    if allowed.contains(&bytes) {
        return Ok(bytes);
    }
    Err(format!("a size from {} to {} bytes", allowed.start(), allowed.end()))
}

/// Parses a memory size.
pub(super) fn memory(text: &str) -> Result<usize, String> {
    usize::try_from(size(text, 0..=1 << 40)?).map_err(|error| error.to_string())
}

/// Parses the bound on the staleness of reads.
pub(super) fn staleness(text: &str) -> Result<Duration, String> {
    let time = parse_duration(text)?;
    let is_valid = (Duration::from_millis(100)..=Duration::from_hours(24)).contains(&time);
    if is_valid { Ok(time) } else { Err("a time from 100ms to 24h".to_owned()) }
}

/// Parses a path. Rejects control characters, surrounding quotes and a leading `~` or `$`, which a
/// shell should have removed or expanded. With such a path, the node would start with an empty
/// store in the wrong directory.
pub(super) fn path(text: &str) -> Result<PathBuf, String> {
    let is_quoted = text.starts_with(['"', '\'']) && text.ends_with(['"', '\'']);
    let expected = if text.is_empty() {
        "a path"
    } else if text.contains(char::is_control) {
        "a valid path: it contains control characters, such as a Windows line ending"
    } else if is_quoted {
        "a valid path: remove the quotes, which would become part of the file name"
    } else if text.starts_with(['~', '$']) {
        "a valid path: only a shell expands ~ and $; write the full path"
    } else {
        return Ok(PathBuf::from(text));
    };
    Err(expected.to_owned())
}

/// Parses a list of nodes. Also returns, for each address that is a URL, whether it asks for TLS.
pub(super) fn peers(text: &str) -> Result<(BTreeMap<u64, String>, Vec<bool>), String> {
    let (mut peers, mut schemes) = (BTreeMap::new(), Vec::new());
    for pair in text.split(',') {
        let (id, addr) = pair
            .split_once('=')
            .ok_or_else(|| format!("a list `ID=ADDR,ID=ADDR,…`; `{pair}` has no `=`"))?;
        let id = number(id.trim(), 1..=u64::MAX)
            .map_err(|allowed| format!("a list `ID=ADDR,…`; the ID `{id}` is not {allowed}"))?;
        let Endpoint { address, wants_tls } = parse_endpoint(addr)
            .map_err(|allowed| format!("a list `ID=ADDR,…`; `{addr}` is not {allowed}"))?;
        schemes.extend(wants_tls);
        if peers.insert(id, address).is_some() {
            return Err(format!("a list of distinct nodes; ID {id} appears twice"));
        }
    }
    if peers.len() > NODES_MAX {
        return Err(format!("a list of at most {NODES_MAX} nodes; it has {}", peers.len()));
    }
    Ok((peers, schemes))
}
