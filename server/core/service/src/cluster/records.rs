//! The values of cluster metadata records. `docs/internals/state-format.md` specifies them.

use engine::bytes_reader::Reader;
use replica::membership::{ADDRESS_BYTES_MAX, Member};
use state::{Metadata, MetadataKind};
use support::address::check_address;

/// The name and the URLs of a member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Attributes {
    /// A name for people and tools; empty if the member has announced none.
    pub name: String,
    /// The URLs at which peers reach the member.
    pub peer_urls: Vec<String>,
    /// The URLs at which etcd clients reach the member.
    pub client_urls: Vec<String>,
}

/// A metadata value: one number and a list of texts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Record {
    /// The meaning depends on the kind of record. For a member, the tag is the incarnation, so that
    /// a replacement node with the same ID does not inherit the record. For a reservation, the tag
    /// is 1 if the node is to stay a learner.
    pub(super) tag: u128,
    pub(super) texts: Vec<String>,
}

impl Record {
    /// The record that announces a member's attributes: its name, its peer URL and its client URLs.
    pub(super) fn announcement(member: Member, attributes: &Attributes) -> Record {
        let Attributes { name, peer_urls, client_urls } = attributes.clone();
        let peer_url = peer_urls.into_iter().next().unwrap_or_default();
        let texts = [name, peer_url].into_iter().chain(client_urls).collect();
        Record { tag: member.incarnation, texts }
    }

    /// Reads the record of a member. Ignores a record of an earlier node with the same ID.
    pub(super) fn of_member(
        metadata: &Metadata,
        kind: MetadataKind,
        member: Member,
    ) -> Option<Record> {
        let record = Record::decode(metadata.get(kind, member.id.0)?)?;
        (record.tag == member.incarnation).then_some(record)
    }

    /// Encodes the record. If a text is longer than 64 KiB, the result is not decodable, but it
    /// also exceeds the limit on metadata values and is never stored.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = self.tag.to_le_bytes().to_vec();
        for text in &self.texts {
            out.extend(u16::try_from(text.len()).unwrap_or(u16::MAX).to_le_bytes());
            out.extend(text.as_bytes());
        }
        out
    }

    fn decode(bytes: &[u8]) -> Option<Record> {
        const WHAT: &str = "metadata record";
        let mut reader = Reader::new(bytes);
        let mut record = Record { tag: reader.u128(WHAT).ok()?, texts: Vec::new() };
        while reader.remaining() > 0 {
            record.texts.push(reader.string(WHAT).ok()?.to_owned());
        }
        Some(record)
    }
}

/// The attributes that a member has announced.
pub(super) fn attributes(metadata: &Metadata, member: Member) -> Option<Attributes> {
    let record = Record::of_member(metadata, MetadataKind::Attributes, member)?;
    let mut texts = record.texts.into_iter();
    let (name, peer_url) = (texts.next()?, texts.next()?);
    let peer_urls = Some(peer_url).filter(|url| !url.is_empty()).into_iter().collect();
    Some(Attributes { name, peer_urls, client_urls: texts.collect() })
}

/// Iterates over the reservations as (node ID, whether the node is to stay a learner, peer URLs).
pub(super) fn reservations(metadata: &Metadata) -> impl Iterator<Item = (u64, bool, Vec<String>)> {
    metadata.of_kind(MetadataKind::Reservation).filter_map(|(id, value)| {
        let Record { tag, texts } = Record::decode(value)?;
        Some((id, tag == 1, texts))
    })
}

/// Returns the `host:port` of a peer URL, or `None` unless the URL is `http://host:port` or
/// `https://host:port`.
pub fn peer_address(url: &str) -> Option<&str> {
    let address = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"))?;
    let is_plain = address.len() <= ADDRESS_BYTES_MAX
        && !address.contains(|c: char| "/?#@".contains(c) || c.is_whitespace() || c.is_control());
    (is_plain && check_address(address).is_ok()).then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_has_fixed_bytes_and_rejects_a_truncated_text() {
        let record = Record { tag: 0x0102, texts: vec!["ab".to_owned(), String::new()] };
        let bytes = record.encode();
        assert_eq!(bytes, [&[2, 1][..], &[0; 14], &[2, 0, b'a', b'b', 0, 0]].concat());
        assert_eq!(Record::decode(&bytes), Some(record));
        for length in [0, 15, 17, 19, 21] {
            assert_eq!(Record::decode(&bytes[..length]), None, "{length}");
        }
    }

    #[test]
    fn peer_url_needs_a_scheme_a_host_and_a_port_and_no_path() {
        assert_eq!(peer_address("https://a.example:2380"), Some("a.example:2380"));
        assert_eq!(peer_address("http://[::1]:2380"), Some("[::1]:2380"));
        for url in
            ["", "a:1", "ftp://a:1", "http://a", "http://a:1/", "http://a/b:1", "http://a b:1"]
        {
            assert_eq!(peer_address(url), None, "{url}");
        }
    }
}
