//! The messages of SCRAM (RFC 5802), without channel binding. The service checks the proof.

use data_encoding::{BASE64, HEXLOWER};
use protocol::{Error, ErrorCode};
use service::authenticator::{Caller, ScramChallenge, ScramHash};
use service::{Service, Source};

use super::malformed;

/// The limit on the client's first message, which the node keeps until the proof arrives.
const FIRST_BYTES_MAX: usize = 2 << 10;

/// An exchange that awaits the client's final message.
pub(crate) struct Scram {
    challenge: ScramChallenge,
    /// The GS2 header in Base64, as the final message must repeat it.
    binding: String,
    client_nonce: String,
    /// The client's nonce, followed by the server's.
    nonce: String,
    /// The first two messages, as the proof covers them.
    transcript: String,
}

struct ClientFirst<'a> {
    header: &'a str,
    bare: &'a str,
    user: String,
    nonce: &'a str,
}

struct ClientFinal<'a> {
    without_proof: &'a str,
    binding: &'a str,
    nonce: &'a str,
    proof: Vec<u8>,
}

impl Scram {
    /// Takes the client's first message, and also returns the server's.
    pub(super) fn start(
        service: &Service,
        hash: ScramHash,
        message: &str,
    ) -> Result<(Scram, String), Error> {
        let first = ClientFirst::parse(message).ok_or_else(malformed)?;
        let mut random = [0; 16];
        getrandom::fill(&mut random)
            .map_err(|error| Error::not_done(ErrorCode::Internal, error.to_string()))?;
        let nonce = format!("{}{}", first.nonce, HEXLOWER.encode(&random));
        let challenge = service.scram_challenge(hash, first.user);
        let (salt, iterations) = (BASE64.encode(challenge.salt()), challenge.iterations());
        let reply = format!("r={nonce},s={salt},i={iterations}");
        let scram = Scram {
            challenge,
            binding: BASE64.encode(first.header.as_bytes()),
            client_nonce: first.nonce.to_owned(),
            nonce,
            transcript: format!("{},{reply}", first.bare),
        };
        Ok((scram, reply))
    }

    /// Takes the client's final message, and also returns the server's.
    pub(super) async fn finish(
        &self,
        (service, source): (&Service, Source),
        message: &str,
    ) -> Result<(Caller, String), Error> {
        let last = ClientFinal::parse(message).ok_or_else(malformed)?;
        // Older releases of librdkafka send their own nonce twice.
        let prefix = last.nonce.strip_suffix(&self.nonce);
        let has_nonce = prefix.is_some_and(|it| it.is_empty() || it == self.client_nonce);
        if !has_nonce || last.binding != self.binding {
            let message = "the final SCRAM message has the wrong nonce or channel binding";
            return Err(Error::not_done(ErrorCode::Unauthenticated, message));
        }
        let signed = format!("{},{}", self.transcript, last.without_proof);
        let (caller, signature) = service
            .authenticate_scram(source, &self.challenge, signed.as_bytes(), &last.proof)
            .await?;
        Ok((caller, format!("v={}", BASE64.encode(&signature))))
    }
}

impl ClientFirst<'_> {
    /// Ignores optional extensions. A mandatory one precedes the name, and is refused.
    fn parse(message: &str) -> Option<ClientFirst<'_>> {
        let (flag, rest) = message.split_once(',')?;
        let (acts_as, bare) = rest.split_once(',')?;
        let mut attributes = bare.split(',');
        let name = attributes.next()?.strip_prefix("n=")?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        let is_valid = message.len() <= FIRST_BYTES_MAX
            && matches!(flag, "n" | "y")
            && (acts_as.is_empty() || acts_as.strip_prefix("a=") == Some(name))
            && !nonce.is_empty()
            && nonce.bytes().all(|byte| byte.is_ascii_graphic());
        let (header, user) = (message.strip_suffix(bare)?, unescape(name)?);
        is_valid.then_some(ClientFirst { header, bare, user, nonce })
    }
}

impl ClientFinal<'_> {
    fn parse(message: &str) -> Option<ClientFinal<'_>> {
        let (without_proof, proof) = message.rsplit_once(",p=")?;
        let mut attributes = without_proof.split(',');
        let binding = attributes.next()?.strip_prefix("c=")?;
        let nonce = attributes.next()?.strip_prefix("r=")?;
        let proof = BASE64.decode(proof.as_bytes()).ok()?;
        Some(ClientFinal { without_proof, binding, nonce, proof })
    }
}

/// Decodes a name, in which `=2C` stands for a comma and `=3D` for an equals sign.
fn unescape(name: &str) -> Option<String> {
    let is_escape = |rest: &str| rest.starts_with("2C") || rest.starts_with("3D");
    let is_valid = !name.is_empty() && name.split('=').skip(1).all(is_escape);
    is_valid.then(|| name.replace("=2C", ",").replace("=3D", "="))
}
