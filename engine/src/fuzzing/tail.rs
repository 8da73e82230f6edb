//! Reads the tail file of a simulated disk, for checkers that bypass the engine.

use super::TestKeyring;
use crate::disk::simulated::SimDisk;
use crate::format::{TAIL_PATH, TAIL_PLACES};
use crate::segment::frame::LogTag;
use crate::tail::TailRecord;
use crate::types::{Location, Meta};

/// Returns the place and the newest version of frame `seq`, if the tail file on `disk` has one. A
/// [`TestKeyring`] may encrypt the directory, which `meta` describes.
pub fn frame_in_tail(disk: &SimDisk, meta: &Meta, seq: u64) -> Option<(Location, Vec<u8>)> {
    let mut file = disk.read_file(TAIL_PATH)?;
    if meta.data_key.is_some() {
        TestKeyring::decrypt(TAIL_PATH, &mut file);
    }
    let decode = |place| TailRecord::decode(LogTag::of(meta.log_id), &file, place).ok();
    let newest = (0..TAIL_PLACES).filter_map(decode).max_by_key(|record| record.version)?;
    let frame = newest.frame.filter(|frame| frame.header.seq == seq)?;
    let extent = frame.header.extent();
    Some((Location::new(extent.slot, extent.offset()), frame.block.as_slice().to_vec()))
}
