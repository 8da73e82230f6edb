//! The requests before a client is admitted: its SASL exchange, and `ApiVersions`.
//!
//! A client that sends any other request first is identified by its certificate, or is anonymous.

use std::io;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest, SaslHandshakeResponse,
};
use kafka_protocol::protocol::StrBytes;
use protocol::{Error, ErrorCode, Login};
use service::authenticator::Caller;
use service::{Credentials, Service, Source};

use crate::wire::{APIS, Call};

const MECHANISMS: [(&str, Mechanism); 2] =
    [("PLAIN", Mechanism::Plain), ("OAUTHBEARER", Mechanism::Bearer)];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mechanism {
    /// A user and a password (RFC 4616).
    Plain,
    /// A token or a JWT (RFC 7628).
    Bearer,
}

/// The progress of a client that is not admitted yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Exchange {
    #[default]
    NotStarted,
    /// The next request must be `SaslAuthenticate`.
    AwaitsRequest(Mechanism),
    /// After version 0 of the handshake, the next frame is the bare credential.
    AwaitsToken(Mechanism),
}

impl Exchange {
    /// Returns whether a request for this API belongs to the exchange.
    pub(crate) fn takes(self, api: i16) -> bool {
        let apis = [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::SaslAuthenticate];
        self != Exchange::NotStarted || apis.map(|it| it as i16).contains(&api)
    }

    /// Answers one frame. Returns the caller once it has logged in. After an error, the connection
    /// must send `out` and close.
    pub(crate) async fn step(
        &mut self,
        (service, source): (&Service, Source),
        frame: Bytes,
        out: &mut BytesMut,
    ) -> io::Result<Option<Caller>> {
        if let Exchange::AwaitsToken(mechanism) = *self {
            let caller =
                mechanism.authenticate(service, source, &frame).await.map_err(io::Error::other)?;
            out.put_u32(0);
            return Ok(Some(caller));
        }
        let (call, body) = Call::open(frame)?;
        match (call.api, *self) {
            (ApiKey::ApiVersions, Exchange::NotStarted) => api_versions(&call, out)?,
            (ApiKey::SaslHandshake, Exchange::NotStarted) => {
                *self = handshake(&call, &call.decode(body)?, out)?;
            }
            (ApiKey::SaslAuthenticate, Exchange::AwaitsRequest(mechanism)) => {
                let request: SaslAuthenticateRequest = call.decode(body)?;
                let caller = mechanism.authenticate(service, source, &request.auth_bytes).await;
                let response = SaslAuthenticateResponse::default().with_error_message(None);
                match &caller {
                    Ok(_) => call.respond(&response, out)?,
                    // Clients give up after this error, but reconnect after the end of a connection.
                    Err(error) if error.code == ErrorCode::Unauthenticated => {
                        let response = response
                            .with_error_code(ResponseError::SaslAuthenticationFailed.code());
                        call.respond(
                            &response.with_error_message(Some(error.message.clone().into())),
                            out,
                        )?;
                    }
                    Err(_) => {}
                }
                return caller.map(Some).map_err(io::Error::other);
            }
            _ => {
                refuse_sasl(&call, out)?;
                return Err(io::Error::other(format!("{call} is out of place in a SASL exchange")));
            }
        }
        Ok(None)
    }
}

impl Mechanism {
    async fn authenticate(
        self,
        service: &Service,
        source: Source,
        token: &[u8],
    ) -> Result<Caller, Error> {
        let login = str::from_utf8(token).ok().and_then(|token| self.parse(token));
        let malformed = || {
            Error::not_done(
                ErrorCode::Unauthenticated,
                "the SASL message is malformed, or asks to act as another user",
            )
        };
        let login = Some(login.ok_or_else(malformed)?);
        service.authenticate(Credentials { login, source, ..Credentials::default() }).await
    }

    fn parse(self, token: &str) -> Option<Login> {
        match self {
            Mechanism::Plain => {
                let (acts_as, rest) = token.split_once('\0')?;
                let (user, password) = rest.split_once('\0')?;
                let login =
                    Login::Password { user: user.to_owned(), password: password.to_owned() };
                (acts_as.is_empty() || acts_as == user).then_some(login)
            }
            Mechanism::Bearer => {
                let authorization =
                    token.split('\x01').find_map(|pair| pair.strip_prefix("auth="))?;
                let (scheme, token) = authorization.split_once(' ')?;
                scheme.eq_ignore_ascii_case("Bearer").then(|| Login::Token(token.trim().to_owned()))
            }
        }
    }
}

/// Lists the APIs. A client with a later version gets the list with an error in version 0, and asks
/// again.
pub(crate) fn api_versions(call: &Call, out: &mut BytesMut) -> io::Result<()> {
    let apis = APIS.iter().map(|(api, versions)| {
        let api = ApiVersion::default().with_api_key(*api as i16);
        api.with_min_version(*versions.start()).with_max_version(*versions.end())
    });
    let (mut call, mut response) =
        (call.clone(), ApiVersionsResponse::default().with_api_keys(apis.collect()));
    if !call.is_offered() {
        (call.version, response.error_code) = (0, ResponseError::UnsupportedVersion.code());
    }
    call.respond(&response, out)
}

/// Answers a SASL request that is out of place. Writes nothing for any other request.
pub(crate) fn refuse_sasl(call: &Call, out: &mut BytesMut) -> io::Result<()> {
    let code = ResponseError::IllegalSaslState.code();
    if call.api == ApiKey::SaslHandshake {
        call.respond(&SaslHandshakeResponse::default().with_error_code(code), out)
    } else if call.api == ApiKey::SaslAuthenticate {
        call.respond(&SaslAuthenticateResponse::default().with_error_code(code), out)
    } else {
        Ok(())
    }
}

fn handshake(
    call: &Call,
    request: &SaslHandshakeRequest,
    out: &mut BytesMut,
) -> io::Result<Exchange> {
    let names = MECHANISMS.map(|(name, _)| StrBytes::from_static_str(name));
    let response = SaslHandshakeResponse::default().with_mechanisms(names.into());
    let Some(&(_, mechanism)) = MECHANISMS.iter().find(|(name, _)| request.mechanism == **name)
    else {
        call.respond(
            &response.with_error_code(ResponseError::UnsupportedSaslMechanism.code()),
            out,
        )?;
        return Err(io::Error::other(
            "the SASL mechanism is not supported; use PLAIN or OAUTHBEARER",
        ));
    };
    call.respond(&response, out)?;
    Ok(if call.version == 0 {
        Exchange::AwaitsToken(mechanism)
    } else {
        Exchange::AwaitsRequest(mechanism)
    })
}
