//! The static and the dynamic table, which share one index space (RFC 7541, sections 2.3 and 4).

use std::collections::VecDeque;

/// The initial size of the dynamic table. Neither the encoder nor the decoder uses a larger one.
pub const TABLE_BYTES_MAX: usize = 4096;

/// The size of a field in a table or a header list.
pub fn field_bytes(name: &[u8], value: &[u8]) -> usize {
    name.len() + value.len() + FIELD_OVERHEAD_BYTES
}

const FIELD_OVERHEAD_BYTES: usize = 32;

/// RFC 7541, appendix A. The first entry has index 1.
static STATIC: [(&[u8], &[u8]); 61] = [
    (b":authority", b""),
    (b":method", b"GET"),
    (b":method", b"POST"),
    (b":path", b"/"),
    (b":path", b"/index.html"),
    (b":scheme", b"http"),
    (b":scheme", b"https"),
    (b":status", b"200"),
    (b":status", b"204"),
    (b":status", b"206"),
    (b":status", b"304"),
    (b":status", b"400"),
    (b":status", b"404"),
    (b":status", b"500"),
    (b"accept-charset", b""),
    (b"accept-encoding", b"gzip, deflate"),
    (b"accept-language", b""),
    (b"accept-ranges", b""),
    (b"accept", b""),
    (b"access-control-allow-origin", b""),
    (b"age", b""),
    (b"allow", b""),
    (b"authorization", b""),
    (b"cache-control", b""),
    (b"content-disposition", b""),
    (b"content-encoding", b""),
    (b"content-language", b""),
    (b"content-length", b""),
    (b"content-location", b""),
    (b"content-range", b""),
    (b"content-type", b""),
    (b"cookie", b""),
    (b"date", b""),
    (b"etag", b""),
    (b"expect", b""),
    (b"expires", b""),
    (b"from", b""),
    (b"host", b""),
    (b"if-match", b""),
    (b"if-modified-since", b""),
    (b"if-none-match", b""),
    (b"if-range", b""),
    (b"if-unmodified-since", b""),
    (b"last-modified", b""),
    (b"link", b""),
    (b"location", b""),
    (b"max-forwards", b""),
    (b"proxy-authenticate", b""),
    (b"proxy-authorization", b""),
    (b"range", b""),
    (b"referer", b""),
    (b"refresh", b""),
    (b"retry-after", b""),
    (b"server", b""),
    (b"set-cookie", b""),
    (b"strict-transport-security", b""),
    (b"transfer-encoding", b""),
    (b"user-agent", b""),
    (b"vary", b""),
    (b"via", b""),
    (b"www-authenticate", b""),
];

#[derive(Debug)]
pub(super) struct Table {
    /// The names and values of the dynamic entries, oldest first, after those of evicted entries.
    text: Vec<u8>,
    /// The dynamic entries, newest first.
    entries: VecDeque<Entry>,
    /// The sum of [`field_bytes`] over `entries`.
    bytes: usize,
    bytes_max: usize,
}

/// The position of a field in [`Table::text`].
#[derive(Clone, Copy, Debug)]
struct Entry {
    start: usize,
    name_bytes: usize,
    value_bytes: usize,
}

impl Default for Table {
    fn default() -> Table {
        Table { text: Vec::new(), entries: VecDeque::new(), bytes: 0, bytes_max: TABLE_BYTES_MAX }
    }
}

impl Table {
    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.text.capacity() + self.entries.capacity() * size_of::<Entry>()
    }

    /// The name and the value at `index`.
    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<(&[u8], &[u8])> {
        match index.checked_sub(STATIC.len() + 1) {
            Some(position) => self.entries.get(position).map(|entry| self.field(*entry)),
            None => index.checked_sub(1).map(|position| STATIC[position]),
        }
    }

    /// The index of an entry with this name and value.
    pub(super) fn find(&self, name: &[u8], value: &[u8]) -> Option<usize> {
        // The dynamic table comes first, because it is short and holds the fields in use.
        let is_match = |field: (&[u8], &[u8])| field == (name, value);
        self.find_dynamic(is_match).or_else(|| find_static(is_match))
    }

    /// The index of an entry with this name.
    pub(super) fn find_name(&self, name: &[u8]) -> Option<usize> {
        let is_match = |field: (&[u8], &[u8])| field.0 == name;
        find_static(is_match).or_else(|| self.find_dynamic(is_match))
    }

    /// Adds an entry, and evicts the oldest ones to make room. An entry that is larger than the
    /// table empties it.
    pub(super) fn insert(&mut self, name: &[u8], value: &[u8]) {
        let bytes = field_bytes(name, value);
        self.evict_to(self.bytes_max.saturating_sub(bytes));
        if bytes > self.bytes_max {
            return;
        }
        let evicted_bytes = self.entries.back().map_or(self.text.len(), |oldest| oldest.start);
        if evicted_bytes > self.text.len() / 2 {
            self.text.drain(..evicted_bytes);
            self.entries.iter_mut().for_each(|entry| entry.start -= evicted_bytes);
        }
        let start = self.text.len();
        self.entries.push_front(Entry { start, name_bytes: name.len(), value_bytes: value.len() });
        self.text.extend_from_slice(name);
        self.text.extend_from_slice(value);
        self.bytes += bytes;
    }

    pub(super) fn resize(&mut self, bytes_max: usize) {
        assert!(bytes_max <= TABLE_BYTES_MAX);
        self.bytes_max = bytes_max;
        self.evict_to(bytes_max);
    }

    fn evict_to(&mut self, bytes: usize) {
        while self.bytes > bytes {
            let oldest = self.entries.pop_back().expect("a table with a size has entries");
            self.bytes -= oldest.name_bytes + oldest.value_bytes + FIELD_OVERHEAD_BYTES;
        }
    }

    #[inline]
    fn field(&self, entry: Entry) -> (&[u8], &[u8]) {
        self.text[entry.start..][..entry.name_bytes + entry.value_bytes].split_at(entry.name_bytes)
    }

    fn find_dynamic(&self, is_match: impl Fn((&[u8], &[u8])) -> bool) -> Option<usize> {
        let position = self.entries.iter().position(|entry| is_match(self.field(*entry)))?;
        Some(STATIC.len() + 1 + position)
    }
}

fn find_static(is_match: impl Fn((&[u8], &[u8])) -> bool) -> Option<usize> {
    STATIC.iter().position(|field| is_match(*field)).map(|position| position + 1)
}
