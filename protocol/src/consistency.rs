//! The consistency levels of reads.

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Reader};

/// The consistency level of a read.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum Consistency {
    /// The read sees every write acknowledged before it was sent.
    #[default]
    Linearizable,
    /// The read sees the responding node's local state, which may be arbitrarily old. The response
    /// includes the revision of that state.
    Stale,
}

impl Consistency {
    pub(crate) fn encode_body(self, out: &mut BytesMut) {
        out.put_u8(match self {
            Consistency::Linearizable => 0,
            Consistency::Stale => 1,
        });
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Consistency, DecodeError> {
        match reader.u8("consistency")? {
            0 => Ok(Consistency::Linearizable),
            1 => Ok(Consistency::Stale),
            value => Err(DecodeError::BadField { field: "consistency", value: u64::from(value) }),
        }
    }
}
