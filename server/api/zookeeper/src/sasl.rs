//! The server side of SASL DIGEST-MD5 (RFC 2831), with authentication as the only protection.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use base64ct::{Base64, Encoding};
use data_encoding::HEXLOWER;
use md5::{Digest, Md5};

/// The realm and the service that ZooKeeper's clients expect.
const REALM: &str = "zk-sasl-md5";
const DIGEST_URI: &[u8] = b"zookeeper/zk-sasl-md5";
const FIRST_NONCE_COUNT: &[u8] = b"00000001";
/// The maximum size of a client's response, from the RFC.
const RESPONSE_BYTES_MAX: usize = 4_096;

/// The directives that the RFC defines for a response. Servers ignore all others.
const DIRECTIVES: [&str; 12] = [
    "username",
    "realm",
    "nonce",
    "cnonce",
    "nc",
    "qop",
    "digest-uri",
    "response",
    "maxbuf",
    "charset",
    "cipher",
    "authzid",
];

/// The names and passwords of the users that SASL authenticates.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct SaslUsers(BTreeMap<String, String>);

/// The exchange of one connection. It can succeed only once, so its nonce is never reused.
#[derive(Debug)]
pub(crate) struct Exchange {
    nonce: String,
    stage: Stage,
}

/// The result of one step of an exchange.
#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Step {
    Challenge(String),
    /// The client claims to be `user`. If its response is valid, there is a token, which proves that
    /// the server knows the password, too.
    Checked {
        user: String,
        token: Option<String>,
    },
    /// The token is malformed or unexpected.
    Failed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    New,
    Challenged,
    Finished,
}

/// The `name=value` pairs of a response.
struct Directives(BTreeMap<Vec<u8>, Vec<u8>>);

impl SaslUsers {
    /// Returns whether there are no users.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, user: &str) -> bool {
        self.0.contains_key(user)
    }
}

/// Parses one `name:password` per line. Ignores blank lines and those that start with `#`.
impl FromStr for SaslUsers {
    type Err = String;

    fn from_str(text: &str) -> Result<SaslUsers, String> {
        let mut users = BTreeMap::new();
        for (number, line) in (1_u32..).zip(text.lines().map(str::trim_start)) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let user = line.split_once(':').filter(|it| !it.0.is_empty() && !it.1.is_empty());
            let (name, password) =
                user.ok_or_else(|| format!("line {number} is not of the form NAME:PASSWORD"))?;
            let earlier = users.insert(name.trim_end().to_owned(), password.to_owned());
            if earlier.is_some_and(|earlier| earlier != password) {
                return Err(format!(
                    "line {number} gives an earlier name another password; remove one of the lines"
                ));
            }
        }
        Ok(SaslUsers(users))
    }
}

/// Shows only the names.
impl fmt::Debug for SaslUsers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Exchange {
    /// Creates an exchange whose nonce consists of these `random` bytes.
    pub(crate) fn new(random: &[u8]) -> Exchange {
        Exchange { nonce: Base64::encode_string(random), stage: Stage::New }
    }

    /// Handles the client's next token. The first one is ignored, because it can only be an attempt
    /// to resume an earlier exchange.
    pub(crate) fn step(&mut self, token: &[u8], users: &SaslUsers) -> Step {
        match std::mem::replace(&mut self.stage, Stage::Finished) {
            Stage::New if !users.is_empty() => {
                self.stage = Stage::Challenged;
                let nonce = &self.nonce;
                Step::Challenge(format!(
                    r#"realm="{REALM}",nonce="{nonce}",qop="auth",charset=utf-8,algorithm=md5-sess"#
                ))
            }
            Stage::Challenged => self.check(token, users).unwrap_or(Step::Failed),
            Stage::New | Stage::Finished => Step::Failed,
        }
    }

    fn check(&self, token: &[u8], users: &SaslUsers) -> Option<Step> {
        let response = Directives::parse(token).filter(|_| token.len() <= RESPONSE_BYTES_MAX)?;
        let user = std::str::from_utf8(response.get("username")?).ok()?;
        Some(Step::Checked { user: user.to_owned(), token: self.verify(&response, user, users) })
    }

    /// Returns the server's proof if the response is valid for `user`.
    fn verify(&self, response: &Directives, user: &str, users: &SaslUsers) -> Option<String> {
        let is_size = |text: &[u8]| {
            let size = std::str::from_utf8(text).ok().and_then(|text| text.parse::<u32>().ok());
            size.is_some() && text.iter().all(u8::is_ascii_digit)
        };
        let is_expected = response.get("nonce")? == self.nonce.as_bytes()
            && response.get("realm")? == REALM.as_bytes()
            && response.get("charset").is_none_or(|name| name.eq_ignore_ascii_case(b"utf-8"))
            && response.get("maxbuf").is_none_or(is_size)
            && response.get("nc")? == FIRST_NONCE_COUNT
            && response.get("digest-uri")?.eq_ignore_ascii_case(DIGEST_URI)
            && response.get("qop").is_none_or(|protection| protection == b"auth")
            && response.get("authzid").is_none_or(|id| id == user.as_bytes());
        let password = users.0.get(user).filter(|_| is_expected)?;
        // Spaces around a password in the file are usually layout, but may belong to it.
        let spellings =
            [password.as_str(), password.trim()].into_iter().filter(|it| !it.is_empty());
        // The RFC hashes texts as ISO 8859-1 if they fit, but some clients always use UTF-8.
        let encodings = [latin1_or_utf8, |text: &str| text.as_bytes().to_vec()];
        let mut attempts = spellings.flat_map(|it| encodings.map(|encode| (it, encode)));
        attempts.find_map(|(password, encode)| {
            let proof = |method| response.proof(&encode(user), &encode(password), method);
            let expected = proof("AUTHENTICATE")?;
            verify_slices_are_equal(expected.as_bytes(), response.get("response")?).ok()?;
            Some(format!("rspauth={}", proof("")?))
        })
    }
}

impl Directives {
    /// Returns `None` if the syntax is invalid or a known directive occurs twice.
    fn parse(mut text: &[u8]) -> Option<Directives> {
        let mut directives = BTreeMap::new();
        while let Some(start) = text.iter().position(|byte| !b", \t\r\n".contains(byte)) {
            let equals = text.iter().position(|byte| *byte == b'=')?;
            let name = text.get(start..equals)?.trim_ascii().to_ascii_lowercase();
            text = text[equals + 1..].trim_ascii_start();
            let value = take_value(&mut text)?;
            let is_separated = text.trim_ascii_start().first().is_none_or(|byte| *byte == b',');
            let is_known = DIRECTIVES.iter().any(|known| known.as_bytes() == name);
            if !is_separated || is_known && directives.insert(name, value).is_some() {
                return None;
            }
        }
        Some(Directives(directives))
    }

    fn get(&self, name: &str) -> Option<&[u8]> {
        self.0.get(name.as_bytes()).map(Vec::as_slice)
    }

    /// Computes the RFC's `response-value` in hexadecimal. `method` is empty for the server's proof.
    fn proof(&self, user: &[u8], password: &[u8], method: &str) -> Option<String> {
        let (nonce, client_nonce) = (self.get("nonce")?, self.get("cnonce")?);
        let secret = hash(&[user, self.get("realm").unwrap_or_default(), password]);
        let mut session_key = vec![&secret[..], nonce, client_nonce];
        session_key.extend(self.get("authzid"));
        let session_key = HEXLOWER.encode(&hash(&session_key));
        let request = HEXLOWER.encode(&hash(&[method.as_bytes(), self.get("digest-uri")?]));
        let (session_key, request) = (session_key.as_bytes(), request.as_bytes());
        Some(HEXLOWER.encode(&hash(&[
            session_key,
            nonce,
            self.get("nc")?,
            client_nonce,
            b"auth",
            request,
        ])))
    }
}

/// Takes a token, or a quoted string with backslash escapes.
fn take_value(text: &mut &[u8]) -> Option<Vec<u8>> {
    let Some(quoted) = text.strip_prefix(b"\"") else {
        let end = text.iter().position(|byte| *byte == b',').unwrap_or(text.len());
        return Some(text.split_off(..end)?.trim_ascii().to_vec());
    };
    *text = quoted;
    let mut value = Vec::new();
    loop {
        match *text.split_off_first()? {
            b'"' => return Some(value),
            b'\\' => value.push(*text.split_off_first()?),
            byte => value.push(byte),
        }
    }
}

fn latin1_or_utf8(text: &str) -> Vec<u8> {
    let latin1: Result<_, _> = text.chars().map(u8::try_from).collect();
    latin1.unwrap_or_else(|_| text.as_bytes().to_vec())
}

/// Hashes the parts, separated by colons.
fn hash(parts: &[&[u8]]) -> [u8; 16] {
    Md5::digest(parts.join(&b':')).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs an exchange for a client that uses `password` and sends the `extra` directives.
    fn log_in(password: &str, extra: &str) -> (Exchange, String, Step) {
        log_in_with("ann:s3:cret", password, extra)
    }

    fn log_in_with(file: &str, password: &str, extra: &str) -> (Exchange, String, Step) {
        let (mut exchange, users) = (Exchange::new(b"random"), file.parse().unwrap());
        assert!(matches!(exchange.step(b"", &users), Step::Challenge(_)));
        let start = format!(
            r#"charset=utf-8,username="ann",realm="{REALM}",nonce="{}",nc=00000001,cnonce="a\"b",digest-uri="zookeeper/zk-sasl-md5"{extra}"#,
            exchange.nonce
        );
        let directives = Directives::parse(start.as_bytes()).unwrap();
        let proof = directives.proof(b"ann", password.as_bytes(), "AUTHENTICATE").unwrap();
        let response = format!("{start}, response={proof}");
        let step = exchange.step(response.as_bytes(), &users);
        (exchange, response, step)
    }

    #[test]
    fn proofs_match_the_example_in_the_rfc() {
        let response = br#"realm="elwood.innosoft.com",nonce="OA6MG9tEQGm2hh",nc=00000001,cnonce="OA6MHXh6VqTrRk",digest-uri="imap/elwood.innosoft.com""#;
        let proof = |method| Directives::parse(response)?.proof(b"chris", b"secret", method);
        assert_eq!(proof("AUTHENTICATE").unwrap(), "d388dad90d4bbd760a152321f2143af7");
        assert_eq!(proof("").unwrap(), "ea40f60335c427b5527b84dbabcdfffd");
    }

    #[test]
    fn right_password_authenticates_once() {
        let (mut exchange, response, step) = log_in("s3:cret", r#",authzid="ann""#);
        assert!(matches!(step, Step::Checked { user, token: Some(_) } if user == "ann"));
        assert_eq!(
            exchange.step(response.as_bytes(), &"ann:s3:cret".parse().unwrap()),
            Step::Failed
        );
    }

    #[test]
    fn wrong_password_other_user_and_other_protection_fail() {
        let rejected = Step::Checked { user: "ann".to_owned(), token: None };
        assert_eq!(log_in("wrong", "").2, rejected);
        assert_eq!(log_in("s3:cret", r#",authzid="super""#).2, rejected);
        assert_eq!(log_in("s3:cret", ",qop=auth-conf").2, rejected);
    }

    /// Regression: such a file was accepted, but no login succeeded.
    #[test]
    fn spaces_around_a_name_or_password_need_not_be_sent() {
        let succeeds = |file, password| {
            matches!(log_in_with(file, password, "").2, Step::Checked { token: Some(_), .. })
        };
        for file in ["  ann:secret", "ann: secret", "ann:secret \t", "\t# a user\nann : secret"] {
            assert!(succeeds(file, "secret"), "{file:?}");
        }
        assert!(succeeds("ann: secret ", " secret "), "the exact password stays valid");
        assert!(!succeeds("ann:secret", " secret") && !succeeds("ann: ", ""));
    }

    /// Regression: the last password silently replaced the first.
    #[test]
    fn name_with_two_passwords_is_rejected() {
        assert!("ann:a\nann:a".parse::<SaslUsers>().is_ok());
        let error = "ann:a\nbob:b\nann:c".parse::<SaslUsers>().unwrap_err();
        assert_eq!(error, "line 3 gives an earlier name another password; remove one of the lines");
    }

    #[test]
    fn malformed_line_of_the_user_file_is_named() {
        let error = "# users\n\nann:a\nbob\n".parse::<SaslUsers>().unwrap_err();
        assert_eq!(error, "line 4 is not of the form NAME:PASSWORD");
    }
}
