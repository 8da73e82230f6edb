//! Builds states and logs for unit tests, without a replica.

use std::path::Path;

use bytes::{Bytes, BytesMut};
use engine::disk::simulated::{SimDisk, SimFaults, SimHandle};
use engine::{Engine, Identity, Location, Options};
use state::{CommandRef, EntryBuilder, LoadedValues, Origin, State, encode_command_ref};

/// Returns an empty log on a simulated disk.
pub(crate) fn empty_log() -> Engine<SimHandle> {
    let disk = SimDisk::new(1, SimFaults::none());
    let options = Options { slot_bytes: 32 << 20, seed: [1, 1], ..Options::default() };
    let identity = Identity { node: 1, incarnation: 1, log_id: 1 };
    engine::open(disk.handle(), Path::new("simulated"), options, identity).unwrap().engine
}

/// Returns an entry that puts the given keys and values. `user` is the sender, or 0 for none.
pub(crate) fn entry_of(
    user: u64,
    puts: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
) -> Bytes {
    let mut entry = EntryBuilder::new();
    entry.begin(1);
    for (key, value) in puts {
        let (put, mut command) =
            (CommandRef::Put { key: key.as_ref(), value: value.as_ref() }, BytesMut::new());
        encode_command_ref(Origin::NONE, &put, &mut command);
        if user != 0 {
            state::set_principal(user, state::Credential::NONE, &mut command);
        }
        entry.push(&command);
    }
    entry.finish()
}

/// Applies the next entry, whose values are in no log.
pub(crate) fn apply(state: &mut State, entry: &Bytes) {
    let (index, location) = (state.applied_index() + 1, Location::new(0, 1 << 16));
    state.apply(index, entry, location, &LoadedValues::new(), &mut Vec::new()).unwrap();
}
