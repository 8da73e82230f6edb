//! Parses the query string of a URL.

use bytes::Bytes;
use percent_encoding::percent_decode_str;
use protocol::{Error, ErrorCode};

/// Decoded query parameters. Names and values are arbitrary bytes, because a parameter may contain
/// a database key.
#[derive(Debug)]
pub(super) struct Parameters(Vec<(Vec<u8>, Vec<u8>)>);

impl Parameters {
    /// Parses a query string such as `prefix=a%2Fb&after=a`.
    pub(super) fn parse(query: &str) -> Parameters {
        let pairs = query.split('&').filter(|pair| !pair.is_empty());
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        Parameters(pairs.map(|(name, value)| (decoded(name), decoded(value))).collect())
    }

    pub(super) fn bytes(&self, name: &str) -> Option<Bytes> {
        let found = self.0.iter().find(|(other, _)| other == name.as_bytes());
        found.map(|(_, value)| Bytes::copy_from_slice(value))
    }

    /// The parameter `name` as an integer, or 0 if it is absent.
    pub(super) fn number(&self, name: &str) -> Result<u64, Error> {
        let Some(value) = self.bytes(name) else { return Ok(0) };
        let number = std::str::from_utf8(&value).ok().and_then(|text| text.parse().ok());
        let message = || format!("query parameter `{name}` must be a non-negative integer");
        number.ok_or_else(|| Error::not_done(ErrorCode::BadRequest, message()))
    }
}

/// Decodes `%XX` escapes and `+`. An invalid escape is kept literally.
fn decoded(text: &str) -> Vec<u8> {
    percent_decode_str(&text.replace('+', " ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_decode_to_arbitrary_bytes() {
        let parameters = Parameters::parse("prefix=a%2Fb+c%ff%2B&after=17&after=18&%&x=%4");
        assert_eq!(parameters.bytes("prefix").as_deref(), Some(&b"a/b c\xff+"[..]));
        assert_eq!(parameters.number("after").unwrap(), 17);
        assert_eq!(
            (parameters.number("none").unwrap(), parameters.bytes("x").as_deref()),
            (0, Some(&b"%4"[..]))
        );
        assert!(parameters.number("prefix").is_err());
    }
}
