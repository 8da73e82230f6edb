//! The settings of JWT login.

use super::Setting;
use super::values::{path, switch};

/// The settings of JWT login, in the order in which the help lists them.
pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        flag: "jwt-keys",
        value_name: "FILE",
        help: "Public keys (PEM or JWKS) that verify the JWTs with which clients log in. The file \
               is reloaded when it changes [default: disabled]",
        set: |draft, text| path(text).map(|file| draft.config.jwt.keys = Some(file)),
    },
    Setting {
        flag: "jwt-issuer",
        value_name: "TEXT",
        help: "Issuer (`iss`) that a JWT must have [default: required with --jwt-keys]",
        set: |draft, text| claim(text).map(|issuer| draft.config.jwt.issuer = Some(issuer)),
    },
    Setting {
        flag: "jwt-audience",
        value_name: "TEXT",
        help: "Audience (`aud`) that a JWT must include [default: required with --jwt-keys]",
        set: |draft, text| claim(text).map(|audience| draft.config.jwt.audience = Some(audience)),
    },
    Setting {
        flag: "jwt-user-claim",
        value_name: "NAME",
        help: "Claim of a JWT that names its user [default: sub]",
        set: |draft, text| claim(text).map(|name| draft.config.jwt.user_claim = Some(name)),
    },
    Setting {
        flag: "jwt-user-prefix",
        value_name: "TEXT",
        help: "Text that precedes the claim in the user's name, so that a JWT cannot name any other \
               user [default: none]",
        set: |draft, text| claim(text).map(|prefix| draft.config.jwt.user_prefix = Some(prefix)),
    },
    Setting {
        flag: "jwt-password-users",
        value_name: "",
        help: "Accept a JWT that names `root`, `backup` or a user who has a password",
        set: |draft, text| {
            switch(text).map(|is_on| draft.config.jwt.accepts_password_users = is_on)
        },
    },
    Setting {
        flag: "jwt-unverified-email",
        value_name: "",
        help: "With --jwt-user-claim email, accept a JWT whose `email_verified` is false",
        set: |draft, text| {
            switch(text).map(|is_on| draft.config.jwt.accepts_unverified_email = is_on)
        },
    },
    Setting {
        flag: "jwt-etcd-tokens",
        value_name: "",
        help: "Accept JWTs in etcd's format: `username` names the user, and the issuer, audience \
               and expiry are optional",
        set: |draft, text| switch(text).map(|is_on| draft.config.jwt.accepts_etcd_tokens = is_on),
    },
];

/// Parses the name or the value of a claim.
fn claim(text: &str) -> Result<String, String> {
    if text.is_empty()
        || text.trim() != text
        || text.contains(|it: char| it == ',' || it.is_control())
    {
        return Err(
            "one value, without commas, control characters or surrounding spaces".to_owned()
        );
    }
    Ok(text.to_owned())
}
