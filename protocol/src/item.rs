//! A key's value and metadata, used in responses and watch events.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_bytes};
use crate::lifetime::Expiry;

/// A key's value and metadata.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Item {
    /// The key's value.
    pub value: Bytes,
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision that last modified the key.
    pub mod_revision: u64,
    /// The number of writes to the key since its creation, starting at 1.
    pub version: u64,
    /// The key's encoded expiry: 0 for none, a session ID if below 2^63, or else a time. See
    /// [`Item::end`].
    pub session: u64,
}

/// An [`Item`] whose value is borrowed.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct ItemRef<'a> {
    /// The key's value.
    pub value: &'a [u8],
    /// The revision that created the key.
    pub create_revision: u64,
    /// The revision that last modified the key.
    pub mod_revision: u64,
    /// The number of writes to the key since its creation, starting at 1.
    pub version: u64,
    /// The key's encoded expiry: 0 for none, a session ID if below 2^63, or else a time. See
    /// [`Item::end`].
    pub session: u64,
}

/// A key with its value and metadata.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct RangeItem {
    /// The key's bytes.
    pub key: Bytes,
    /// The key's value and metadata. The value is empty in a keys-only read.
    pub item: Item,
}

impl Item {
    /// Returns when the key expires: never, with a session, or at a time.
    pub fn end(&self) -> Expiry {
        Expiry::from_word(self.session)
    }

    /// Returns the value as a counter, in the decimal form that [`Operation::Add`] stores. Returns
    /// `None` if the value is not such a number.
    ///
    /// [`Operation::Add`]: crate::Operation::Add
    pub fn number(&self) -> Option<i64> {
        str::from_utf8(&self.value).ok()?.parse().ok()
    }

    /// Returns a borrowed view of the item.
    pub fn as_ref(&self) -> ItemRef<'_> {
        ItemRef {
            value: &self.value,
            create_revision: self.create_revision,
            mod_revision: self.mod_revision,
            version: self.version,
            session: self.session,
        }
    }

    /// Like [`Item::read`], for an item that fills `body`. Returns `None` if it does not.
    #[inline]
    pub(crate) fn copy_from(body: &[u8]) -> Option<Item> {
        let (mut fields, value) = body.split_at_checked(4 * size_of::<u64>() + size_of::<u32>())?;
        let (create_revision, mod_revision) = (fields.get_u64_le(), fields.get_u64_le());
        let (version, session) = (fields.get_u64_le(), fields.get_u64_le());
        (fields.get_u32_le() as usize == value.len()).then(|| {
            let value = Bytes::copy_from_slice(value);
            Item { value, create_revision, mod_revision, version, session }
        })
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Item, DecodeError> {
        Ok(Item {
            create_revision: reader.u64("create_revision")?,
            mod_revision: reader.u64("mod_revision")?,
            version: reader.u64("version")?,
            session: reader.u64("session")?,
            value: reader.bytes("value")?,
        })
    }
}

impl ItemRef<'_> {
    pub(crate) fn encode_body(self, out: &mut BytesMut) {
        out.put_u64_le(self.create_revision);
        out.put_u64_le(self.mod_revision);
        out.put_u64_le(self.version);
        out.put_u64_le(self.session);
        put_bytes(out, self.value);
    }
}
