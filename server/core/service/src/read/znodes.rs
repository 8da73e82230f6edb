//! Evaluates the reads of ZooKeeper clients.
//!
//! A batch of small reads is evaluated under the state lock. A large read only sets its watches
//! there, and is evaluated on a frozen copy of the keys after the lock has been released.

use bytes::Bytes;
use engine::Pin;
use engine::tree::Hint;
use protocol::{Error, ErrorCode};
use state::{ItemRef, State, prefix_end};
use znode::{Entry, Found, Read, ReadTree, Reader, Tree, Watches};

use super::fetch::{Fetch, Partial};
use super::page::Page;
use super::{STEP_COST_MAX, Step, View, check_quarantine};
use crate::api::op_result::OpResult;
use crate::api::znodes::ZnodeReply;

/// The size at which a batch takes no further read, which bounds how long the state is locked.
const BATCH_BYTES: usize = 256 << 10;

/// A batch of reads of one client.
pub(crate) struct ZnodeReads<'a> {
    pub(crate) reads: &'a [Read],
    /// The client's session and encoded identities.
    pub(crate) client: (u64, &'a [u8]),
    /// The watch table and the client's subscriber ID, if a read uses watches.
    pub(crate) watches: Option<(&'a mut Watches, u64)>,
    /// The size limit for the result of the first read.
    pub(crate) bytes_max: usize,
}

/// The result of [`ZnodeReads::evaluate`].
pub(crate) enum ZnodeStep {
    Evaluated(Step<OpResult>),
    /// The first read is large. The caller must release the state lock, and pass this to
    /// [`ZnodeReads::evaluate_large`].
    Large(Box<FrozenTree>),
}

/// The keys at the revision of a large read, and a pin that keeps their values in the log.
pub(crate) struct FrozenTree {
    state: State,
    pin: Pin,
}

/// The current tree, which records the data that is not in memory.
struct CurrentTree<'a> {
    view: View<'a>,
    page: Page,
    /// The probable index position of the current read's record.
    record: Hint,
    /// The probable index position of the current read's data.
    data: Hint,
}

impl ZnodeReads<'_> {
    /// Evaluates the first reads, as many as fit in one step.
    pub(crate) fn evaluate(self, view: View<'_>) -> Result<ZnodeStep, Error> {
        check_quarantine(view.state)?;
        let (tree, mut hints) = (CurrentTree::new(view), prefetch(view, self.reads).into_iter());
        let (session, identities) = self.client;
        let mut reader =
            Reader::new(tree, session, identities, self.watches).with_visited_max(STEP_COST_MAX);
        let mut results = Vec::with_capacity(self.reads.len());
        let bytes_max = self.bytes_max.min(BATCH_BYTES);
        results.extend(self.reads.iter().map_while(|read| {
            let mut hint = || data_path(read).and_then(|_| hints.next()).unwrap_or(Hint::NONE);
            let tree = reader.tree_mut();
            (tree.record, tree.data) = (hint(), hint());
            reader.read(read, bytes_max)
        }));
        if let (Some(first), []) = (self.reads.first(), &results[..]) {
            reader.watch_only(first);
            let (state, pin) = (view.state.freeze_keys(), view.reader.pin());
            return Ok(ZnodeStep::Large(Box::new(FrozenTree { state, pin })));
        }
        Ok(ZnodeStep::Evaluated(finish(reader, results, || view.reader.pin())))
    }

    /// Evaluates the first read without the state lock. Fails with `TooLarge` if its result exceeds
    /// the size limit.
    pub(crate) fn evaluate_large(
        self,
        FrozenTree { state, pin }: FrozenTree,
        values: &engine::Reader,
    ) -> Result<Step<OpResult>, Error> {
        let view = View { state: &state, reader: values, now_ms: 0 };
        let (tree, (session, identities)) = (CurrentTree::new(view), self.client);
        let mut reader = Reader::new(tree, session, identities, None);
        let Some(result) = reader.read(&self.reads[0], self.bytes_max) else {
            let message = format!("the result of a read exceeds {} bytes", self.bytes_max);
            return Err(Error::not_done(ErrorCode::TooLarge, message));
        };
        Ok(finish(reader, vec![result], || pin))
    }
}

/// Returns the path of a read that returns a znode's data.
fn data_path(read: &Read) -> Option<&[u8]> {
    if let Read::Data { path, .. } = read { Some(path) } else { None }
}

/// Prefetches the records and the data of `reads` into the CPU cache, and returns their positions;
/// see [`State::locate_znodes`].
fn prefetch(view: View<'_>, reads: &[Read]) -> Vec<Hint> {
    let paths = || reads.iter().filter_map(data_path);
    let hints = view.state.locate_znodes(reads.len(), paths());
    let key_bytes = paths().flat_map(|path| [znode::keys::ROOT.len() + path.len(); 2]);
    let values = hints.iter().zip(key_bytes).filter_map(|(hint, key_bytes)| {
        view.state.prefetch_value(*hint).map(|(at, bytes)| (at, key_bytes + bytes))
    });
    let values: Vec<_> = values.collect();
    if !values.is_empty() {
        view.reader.prefetch(&values);
    }
    hints
}

/// Builds the reply, or the fetch of the data that it lacks.
fn finish(
    reader: Reader<'_, CurrentTree<'_>>,
    results: Vec<Result<Found, znode::Error>>,
    pin: impl FnOnce() -> Pin,
) -> Step<OpResult> {
    let bytes = reader.bytes();
    let CurrentTree { view, mut page, .. } = reader.into_tree();
    let revision = view.state.revision();
    let reply = OpResult::Znode(ZnodeReply::Found { revision, results, bytes });
    page.reserve(bytes);
    match page.into_missing_with(pin) {
        None => Step::Done(reply),
        Some(missing) => Step::NeedsValues(Fetch::new(Partial::Result(reply), missing)),
    }
}

impl<'a> CurrentTree<'a> {
    fn new(view: View<'a>) -> CurrentTree<'a> {
        CurrentTree { view, page: Page::new(0), record: Hint::NONE, data: Hint::NONE }
    }
}

impl Tree for CurrentTree<'_> {
    fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        self.view.state.get_located(key, self.record).map(ItemRef::to_tree_entry)
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) {
        self.view.state.scan(start, Some(end)).all(|(key, _)| visit(&key.bytes()));
    }
}

impl ReadTree for CurrentTree<'_> {
    fn count(&self, start: &[u8], end: &[u8]) -> u64 {
        self.view.state.count(start, Some(end))
    }

    fn session_keys(&self, session: u64, prefix: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) {
        self.view.state.session_keys(session, (prefix, prefix_end(prefix).as_deref())).all(visit);
    }

    fn load(&mut self, key: &[u8]) -> Bytes {
        let Some(item) = self.view.state.get_located(key, self.data) else {
            self.page.record_item(None);
            return Bytes::new();
        };
        self.view.load(key, &item, false, &mut self.page)
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use state::{
        CommandRef, EntryBuilder, Origin, SUPPORTED_LEVEL, encode_command_ref, encode_raise,
    };
    use znode::{AclEntry, Command, Mode, Permissions, Scheme, Ticket, Write, Writer, encode_acl};

    use super::*;
    use crate::testing::{apply, empty_log};

    fn execute(state: &mut State, command: Command<'_, &[Write]>) {
        let (mut encoded, mut framed, mut entry) =
            (Vec::new(), BytesMut::new(), EntryBuilder::new());
        command.encode(&mut encoded);
        encode_command_ref(Origin::NONE, &CommandRef::Tree { command: &encoded }, &mut framed);
        entry.begin(1);
        entry.push(&framed);
        apply(state, &entry.finish());
    }

    fn write(state: &mut State, sequence: u64, writes: &[Write]) {
        let ticket = Ticket { session: 1, generation: 1, sequence };
        execute(
            state,
            Command::Write(Writer { ticket, identities: &[], is_anonymous: true }, writes),
        );
    }

    fn create(path: String, acl: &Bytes) -> Write {
        let (path, acl, mode) = (path.into(), acl.clone(), Mode::Ephemeral);
        Write::Create { path, data: None, acl, mode, is_sequential: false }
    }

    /// Returns a state whose session 1 has created these znodes.
    fn state_with(creates: &[Write]) -> State {
        let mut state = State::new();
        apply(&mut state, &encode_raise(0, SUPPORTED_LEVEL));
        execute(&mut state, Command::Open { password: 1, timeout_ms: 10_000, label: b"" });
        write(&mut state, 1, creates);
        state
    }

    fn batch<'a>(reads: &'a [Read], watches: Option<&'a mut Watches>) -> ZnodeReads<'a> {
        ZnodeReads { reads, client: (1, &[]), watches: watches.zip(Some(7)), bytes_max: usize::MAX }
    }

    fn results(step: Step<OpResult>) -> Vec<Result<Found, znode::Error>> {
        let Step::Done(OpResult::Znode(ZnodeReply::Found { results, .. })) = step else { panic!() };
        results
    }

    /// Regression: a list of any number of children was built under the state lock.
    #[test]
    fn large_read_sets_its_watch_under_the_lock_and_shows_that_revision() {
        let path = |number: u32| format!("/{number:0>300}");
        let creates: Vec<_> = (0..1_000).map(|it| create(path(it), &Bytes::new())).collect();
        let (mut state, reader) = (state_with(&creates), empty_log().reader());
        let (reads, mut watches) =
            ([Read::Children { path: "/".into(), watch: true }], Watches::default());
        watches.subscribe(7, znode::Identities::default());
        let view = View { state: &state, reader: &reader, now_ms: 0 };
        let Ok(ZnodeStep::Large(tree)) = batch(&reads, Some(&mut watches)).evaluate(view) else {
            panic!("the read exceeds one batch")
        };
        assert_eq!(watches.count(), 1);
        write(&mut state, 2, &[Write::Delete { path: path(0).into(), version: -1 }]);
        let found = results(batch(&reads, None).evaluate_large(*tree, &reader).unwrap());
        let [Ok(Found::Children(names, stat))] = &found[..] else { panic!("{found:?}") };
        assert_eq!((names.count(), stat.num_children), (1_001, 1_001));
    }

    #[test]
    fn prefetched_batch_has_the_results_of_single_reads() {
        let entry = AclEntry {
            permissions: Permissions::READ,
            scheme: Scheme::Sasl,
            id: "other".to_owned(),
        };
        let acls = [Bytes::new(), encode_acl(&[entry]).unwrap()];
        let create = |number: usize| Write::Create {
            path: format!("/{number}").into(),
            data: Some(number.to_string().repeat(number % 3).into()),
            acl: acls[usize::from(number.is_multiple_of(7))].clone(),
            mode: Mode::Ephemeral,
            is_sequential: false,
        };
        let state = state_with(&(0..200).map(create).collect::<Vec<_>>());
        let state = state.with_tuning(state::StateTuning::SMALL);
        let odd = [String::new(), "/".to_owned(), "/x".repeat(znode::path::BYTES_MAX)];
        let paths = odd.into_iter().chain((150..250).map(|number| format!("/{number}")));
        let read = |(number, path): (usize, String)| match number % 4 {
            3 => Read::Exists { path: path.into(), watch: false },
            _ => Read::Data { path: path.into(), watch: false },
        };
        let (reads, reader): (Vec<_>, _) =
            (paths.enumerate().map(read).collect(), empty_log().reader());
        let view = View { state: &state, reader: &reader, now_ms: 0 };
        assert_eq!(prefetch(view, &reads).len(), 2 * reads.iter().filter_map(data_path).count());
        let evaluate = |reads: &[Read]| match batch(reads, None).evaluate(view) {
            Ok(ZnodeStep::Evaluated(step)) => results(step),
            Ok(ZnodeStep::Large(_)) | Err(_) => panic!("the reads are small"),
        };
        let found = evaluate(&reads);
        assert_eq!(found, reads.chunks(1).flat_map(evaluate).collect::<Vec<_>>());
        assert!(matches!(&found[4], Ok(Found::Data(Some(data), _)) if data == "151"));
    }

    /// Regression: every read searched the ACL again, and that work did not end a batch.
    #[test]
    fn batch_checks_each_acl_once_and_ends_after_too_many_entries() {
        let acl = |name: u32| {
            let entry = |number| AclEntry {
                permissions: Permissions::READ,
                scheme: Scheme::Sasl,
                id: format!("{name}-{number}"),
            };
            encode_acl(&(0..3_000).map(entry).collect::<Vec<_>>()).unwrap()
        };
        let creates: Vec<_> = (0..4).map(|name| create(format!("/{name}"), &acl(name))).collect();
        let (state, reader) = (state_with(&creates), empty_log().reader());
        let answered = |names: [u32; 4]| {
            let reads =
                names.map(|name| Read::Data { path: format!("/{name}").into(), watch: false });
            let view = View { state: &state, reader: &reader, now_ms: 0 };
            let Ok(ZnodeStep::Evaluated(step)) = batch(&reads, None).evaluate(view) else {
                panic!()
            };
            results(step).iter().filter(|it| **it == Err(znode::Error::NoAuth)).count()
        };
        assert_eq!((answered([0, 1, 0, 1]), answered([0, 1, 2, 3])), (4, 3));
    }
}
