//! The first pass over a backup, which validates it and records what its restore will write.

use bytes::Bytes;
use ctl::connect::escaped;
use ctl::outcome::Failure;
use protocol::Tally;
use state::RESERVED_KEYS;

use crate::format::{KeyRecord, Reader, Record, Totals};
use crate::import::{marker_key, znode_problem};
use crate::logs::{self, LogDecoder, LogSummary};
use crate::preflight::Preflight;
use crate::progress::Progress;
use crate::reserved;
use crate::source::{Input, Source};
use crate::tree::TreeRestorer;

/// What the first pass has found.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) totals: Totals,
    /// The number of keys that store users, roles and quotas.
    pub(super) reserved_keys: u64,
    /// The name of one of the logs.
    pub(super) log: Option<Bytes>,
    /// Whether the restored users make the cluster require authentication.
    pub(super) enables_authentication: bool,
}

impl Survey {
    /// Reads the rest of the backup. `with_users` says whether its users are restored.
    pub(super) fn take(
        source: &Source,
        reader: &mut Reader<Input>,
        with_users: bool,
        preflight: &mut Preflight,
    ) -> Result<Survey, Failure> {
        let (progress, mut survey) = (Progress::new("checked", None), Survey::default());
        let (mut decoder, mut log) = (LogDecoder::default(), None::<(Bytes, LogSummary)>);
        let (mut tree, mut access) = (TreeRestorer::default(), Vec::new());
        while let Some(block) = reader.next().map_err(|error| source.failure(&error))? {
            for record in block {
                match record {
                    Record::Lease(_) => survey.totals.leases += 1,
                    Record::Key(record) if survey.totals.is_log_key(&record.key) => {
                        survey.totals.add_key(&record);
                        if let Some((name, part)) = decoder.decode(&record.key, &record.value)? {
                            survey.end_log(log.take_if(|log| log.0 != name), preflight)?;
                            log.get_or_insert_with(|| (name, LogSummary::default())).1.add(part);
                        }
                    }
                    Record::Key(record) if *record.key < *RESERVED_KEYS => {
                        survey.totals.add_key(&record);
                        preflight.add_key(&record.key, Some(&record), None);
                    }
                    Record::Key(record) if record.key == marker_key() => {
                        preflight.args().check_marker()?;
                    }
                    Record::Key(record) => {
                        if with_users || state::decode_quota(&record.key, &record.value).is_some() {
                            survey.totals.add_key(&record);
                            access.push(record);
                        }
                    }
                    Record::Acl(acl) => tree.add_acl(&acl),
                    Record::Znode(znode) => {
                        survey.totals.znodes += 1;
                        let (path, data) =
                            (znode.path.clone(), znode.data.as_ref().map(Bytes::len));
                        let limit = preflight.value_bytes_max();
                        if let Some(problem) = znode_problem(&tree.operation(znode), limit) {
                            let path = escaped(&path);
                            preflight
                                .reject_size(format!("znode `{path}` does not fit: {problem}"));
                        }
                        preflight.add_znode(&path, data.unwrap_or(0));
                    }
                }
            }
            progress.show(survey.totals);
        }
        decoder.finish()?;
        survey.end_log(log, preflight)?;
        survey.add_access(&access, preflight);
        Ok(survey)
    }

    fn end_log(
        &mut self,
        log: Option<(Bytes, LogSummary)>,
        preflight: &mut Preflight,
    ) -> Result<(), Failure> {
        let Some((name, summary)) = log else { return Ok(()) };
        if summary.head.is_restoring {
            return logs::check_unfinished(&name, preflight.args());
        }
        preflight.add_log(&name, &summary.needs(&name), None);
        self.log = Some(name);
        Ok(())
    }

    fn add_access(&mut self, records: &[KeyRecord], preflight: &mut Preflight) {
        self.reserved_keys = records.len() as u64;
        self.enables_authentication = reserved::enables_authentication(records);
        let is_verifier = |it: &KeyRecord| {
            matches!(state::Record::of(&it.key), Some(state::Record::Scram { .. }))
        };
        if records.iter().any(is_verifier) {
            preflight.add_scram_verifiers();
        }
        let prefix = state::Record::users();
        let users = records.iter().filter(|record| record.key.starts_with(&prefix));
        let puts: Vec<_> = users.map(|record| reserved::put(record, 0)).collect();
        preflight.add_size(Tally::of(&puts).bytes, || "the transaction of all users".to_owned());
    }
}
