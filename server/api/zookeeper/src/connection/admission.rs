//! Decides whether a client may use the tree, and answers its `auth` and `sasl` requests.
//!
//! The service checks, throttles and audits the logins. This module only holds a request back until
//! the service has a result for it.

use protocol::{Error, ErrorCode, Login};
use service::Credentials;
use service::authenticator::{Caller, Disclosure};
use service::jwt::is_jwt;
use service::znodes::ZnodeClient;
use znode::Scheme;
use znode::codes::{Code, op};
use znode::jute::Decoder;

use super::login::Verdict;
use super::{Admission, Connection};
use crate::reply::Header;
use crate::sasl::Step;

/// A request that waits for the result of its login.
pub(super) enum Awaited {
    /// An `auth` request. `login` is `None` once the transport has taken it.
    Login { header: Header, login: Option<Login>, is_required: bool, may_be_outdated: bool },
    /// The last request of a SASL exchange. `token` is `None` if the proof is wrong.
    Proof { header: Header, user: String, token: Option<String>, arrived_ms: u64, due_ms: u64 },
}

impl Awaited {
    pub(super) fn due_ms(&self) -> Option<u64> {
        if let Awaited::Proof { due_ms, .. } = self { Some(*due_ms) } else { None }
    }
}

impl Connection {
    /// Takes credentials that the transport must check with
    /// [`Service::authenticate`](service::Service::authenticate). It passes the result to
    /// [`Connection::logged_in`].
    pub fn take_login(&mut self) -> Option<Credentials> {
        let Some(Awaited::Login { login, .. }) = &mut self.awaited_login else { return None };
        let (login, source) = (Some(login.take()?), self.znodes.source());
        Some(Credentials { login, source, ..Credentials::default() })
    }

    /// Completes the `auth` request whose credentials [`Connection::take_login`] has returned.
    pub fn logged_in(&mut self, result: Result<Caller, Error>) {
        let Some(Awaited::Login { header, is_required, may_be_outdated, .. }) =
            self.awaited_login.take()
        else {
            return;
        };
        let code = match result {
            Ok(caller) => {
                self.znodes.set_caller(caller);
                Code::Ok
            }
            // A client that reconnects repeats every token that it has ever sent, and gives up for
            // good after an authentication error. Its newest token may follow.
            Err(_) if may_be_outdated => {
                self.has_unchecked_login = true;
                Code::Ok
            }
            // Every digest is a valid identity for ACLs, whatever became of the login.
            Err(error) if !is_required => {
                self.has_unchecked_login |= error.code != ErrorCode::Unauthenticated;
                Code::Ok
            }
            Err(error) if error.code == ErrorCode::Unauthenticated => Code::AuthFailed,
            Err(error) => return self.close(&error.message),
        };
        self.answer_auth(header, code);
    }

    /// Returns whether the client has authenticated by SASL.
    pub(crate) fn has_sasl_login(&self) -> bool {
        self.authentication.has(Scheme::Sasl)
    }

    /// Returns whether the client has authenticated as the node and the cluster require.
    pub(super) fn qualifies(&mut self) -> bool {
        !self.lacks_sasl() && self.znodes.is_admitted()
    }

    /// Admits a client that [qualifies](Connection::qualifies). Otherwise audits the operation.
    pub(super) fn admit(&mut self, opcode: i32) -> bool {
        if self.qualifies() {
            self.admission = Admission::Granted;
        } else if self.lacks_sasl() && !matches!(opcode, op::PING | op::CLOSE_SESSION) {
            self.znodes.audit_rejection("authentication by SASL is required");
        } else if !matches!(opcode, op::PING | op::CLOSE_SESSION) {
            self.znodes.audit_missing_login();
        }
        self.is_admitted()
    }

    pub(super) fn authenticate(&mut self, header: Header, body: &mut Decoder, now_ms: u64) {
        if header.opcode == op::SASL {
            return self.handle_sasl(header, body, now_ms);
        }
        let needs_user = !self.znodes.is_admitted();
        match self.authentication.authenticate(body, needs_user, &self.options) {
            Ok(Verdict::Accepted) => self.answer_auth(header, Code::Ok),
            Ok(Verdict::Failed) => {
                self.znodes.audit_rejection("authentication failed");
                self.answer_auth(header, Code::AuthFailed);
            }
            Ok(Verdict::Check { login, is_required }) => {
                let may_be_outdated = self.is_reconnect
                    && matches!(&login, Login::Token(token) if is_jwt(token.as_bytes()));
                let login = Some(login);
                self.awaited_login =
                    Some(Awaited::Login { header, login, is_required, may_be_outdated });
            }
            Err(_) => self.close("an auth request is malformed"),
        }
    }

    /// Answers the awaited SASL proof, if there is one and the service allows it.
    pub(super) fn continue_sasl(&mut self, now_ms: u64) {
        let is_due = |it: &mut Awaited| it.due_ms().is_some_and(|due_ms| due_ms <= now_ms);
        let Some(Awaited::Proof { header, user, token, arrived_ms, .. }) =
            self.awaited_login.take_if(is_due)
        else {
            return;
        };
        let (service, source) = (self.znodes.service(), self.znodes.source());
        let claim = (user.as_str(), self.options.sasl_users.contains(&user));
        match service.disclose(source, claim, token.is_some(), (arrived_ms, now_ms)) {
            Disclosure::Now => {
                let token = token.filter(|_| self.authentication.add_sasl(&user, &self.options));
                self.answer_sasl(header, token.as_deref());
            }
            Disclosure::At(due_ms) => {
                let proof = Awaited::Proof { header, user, token, arrived_ms, due_ms };
                self.awaited_login = Some(proof);
            }
            Disclosure::Never => self.close("too many SASL logins from its address have failed"),
        }
    }

    pub(super) fn publish_identities(&mut self) {
        let identities = self.authentication.identities.clone();
        let may_be_anonymous = self.options.admits_anonymous;
        self.znodes.set_client(ZnodeClient { identities, may_be_anonymous });
    }

    fn lacks_sasl(&self) -> bool {
        self.options.requires_sasl && !self.has_sasl_login()
    }

    fn handle_sasl(&mut self, header: Header, body: &mut Decoder, now_ms: u64) {
        let step = |token: &[u8]| self.authentication.sasl.step(token, &self.options.sasl_users);
        match body.string().as_deref().map_or(Step::Failed, step) {
            Step::Challenge(token) => self.answer_sasl(header, Some(&token)),
            Step::Checked { user, token } => {
                let (arrived_ms, due_ms) = (now_ms, now_ms);
                let proof = Awaited::Proof { header, user, token, arrived_ms, due_ms };
                self.awaited_login = Some(proof);
                self.continue_sasl(now_ms);
            }
            Step::Failed => {
                self.znodes.audit_rejection("a SASL request is malformed or unexpected");
                self.answer_sasl(header, None);
            }
        }
    }

    fn answer_sasl(&mut self, header: Header, token: Option<&str>) {
        let code = match (token, self.options.requires_sasl) {
            (Some(_), _) => Code::Ok,
            (None, false) => Code::AuthFailed,
            (None, true) => Code::AuthenticationRequired,
        };
        header.put_bytes(code, token.map(str::as_bytes), &mut self.output.bytes);
        self.conclude_authentication(code);
    }

    fn answer_auth(&mut self, header: Header, code: Code) {
        header.put_code(code, &mut self.output.bytes);
        self.conclude_authentication(code);
    }

    fn conclude_authentication(&mut self, code: Code) {
        self.output.tally.reply(0);
        if code == Code::Ok {
            self.publish_identities();
            self.admit(op::PING);
        } else {
            self.close("authentication failed");
        }
    }
}
