//! Checks the reads of backups.
//!
//! A backup of protocol version 10 reads logs as keys. From feature level 13 on, it would get their
//! heads without their messages, so it is refused.

use protocol::{Error, ErrorCode, KeyRange};
use state::{Permission, RELEASE_0_2_LEVEL, RESERVED_KEYS, Verb};

use super::Authorizer;
use crate::read::BatchQuery;

impl Authorizer {
    /// Records the protocol version of a native client.
    pub(crate) fn set_protocol_version(&mut self, version: u16) {
        self.expects_log_keys = version <= 10;
    }

    /// Checks that the client may read all keys, as it must for the keys of logs. Changes reach
    /// further back than any watch, so `watch` alone does not suffice for them.
    pub(super) fn check_batch_query(&self, query: &BatchQuery) -> Result<(), Error> {
        let check = |verb| self.check(&Permission::keys(verb, &[], Some(RESERVED_KEYS)));
        check(Verb::Read)?;
        if matches!(query, BatchQuery::Changes(_)) { check(Verb::Watch) } else { Ok(()) }
    }

    /// Fails if `range` is that of a backup which would omit the messages of logs.
    #[inline]
    pub(super) fn check_backup_range(&self, range: &KeyRange) -> Result<(), Error> {
        let is_outdated = self.expects_log_keys && self.level >= RELEASE_0_2_LEVEL;
        if is_outdated && range.start.is_empty() && range.end.as_deref() == Some(RESERVED_KEYS) {
            let message = "the backup commands of release 0.1.6 would omit the messages of logs at \
                this cluster's feature level; upgrade the `holdfast` command";
            return Err(Error::not_done(ErrorCode::BadRequest, message));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the backup agent of 0.1.6 archived the heads of logs without their messages.
    #[test]
    fn backup_of_protocol_10_is_refused_from_level_13_on() {
        let backup = KeyRange::between(Vec::new(), RESERVED_KEYS);
        for (version, level, is_allowed) in [(10, 12, true), (10, 13, false), (11, 13, true)] {
            let mut authorizer = Authorizer { level, ..Authorizer::default() };
            authorizer.set_protocol_version(version);
            assert_eq!(authorizer.check_watch(&backup).is_ok(), is_allowed);
            assert!(authorizer.check_watch(&KeyRange::all()).is_ok());
        }
    }
}
