//! Translates ZooKeeper's TLS, SASL and ACL settings.
//!
//! A key store that is not PEM becomes a path that the operator must fill, so the node does not start
//! without it.

use std::path::Path;

use super::java::login_modules;
use crate::translate::NoteKind;
use crate::translate::draft::Draft;
use crate::translate::error::{TranslateError, invalid, read};

const JAAS: &str = "java.security.auth.login.config";
const BUILT_IN_PROVIDERS: [&str; 4] = ["SASL", "X509", "Digest", "IP"];

/// Sets TLS between peers if the servers authenticate each other. Returns whether they do.
pub(super) fn peer_tls(draft: &mut Draft<'_>, has_peers: bool) -> Result<bool, TranslateError> {
    let (has_tls, is_optional) = (draft.is_on("sslQuorum")?, draft.is_on("portUnification")?);
    let has_sasl = draft.is_on("quorum.auth.enableSasl")?;
    draft.take_all("quorum.auth.");
    if !has_peers || !has_tls && !has_sasl {
        draft.take_all("ssl.quorum.");
        return Ok(false);
    }
    if has_sasl {
        let text = "peers authenticate each other with TLS certificates instead of SASL";
        draft.note(NoteKind::Changed, "quorum.auth.enableSasl", text);
    }
    if is_optional {
        draft.note(NoteKind::Changed, "portUnification", "peers always use TLS");
    }
    let (cert, key) = key_store(draft, "ssl.quorum", "node");
    let ca = trust_store(draft, "ssl.quorum", "ca.crt");
    for (flag, file) in [("tls-cert", cert), ("tls-key", key), ("tls-ca", ca)] {
        draft.set(flag, file);
    }
    restrictions(draft, "ssl.quorum")?;
    Ok(true)
}

/// Sets TLS on the ZooKeeper port. The peers' settings must have been taken.
pub(super) fn client_tls(draft: &mut Draft<'_>) -> Result<(), TranslateError> {
    let (cert, key) = key_store(draft, "ssl", "zookeeper");
    draft.set("zookeeper-tls-cert", cert);
    draft.set("zookeeper-tls-key", key);
    let mode = match draft.take("ssl.clientAuth").map(|it| it.to_ascii_lowercase()).as_deref() {
        None | Some("need") => "required",
        Some("want") => "optional",
        Some("none") => "off",
        Some(other) => {
            return Err(invalid("ssl.clientAuth", format!("`{other}` is not need, want or none")));
        }
    };
    draft.set("zookeeper-client-certs", mode);
    if mode == "off" {
        draft.take_all("ssl.trustStore.");
    } else {
        let ca = trust_store(draft, "ssl", "zookeeper-ca.crt");
        draft.set("zookeeper-tls-ca", ca);
    }
    restrictions(draft, "ssl")
}

/// Takes the settings of a store. Returns its location, and whether holdfast can read it as it is.
fn take_store(draft: &mut Draft<'_>, prefix: &str, has_key: bool) -> (Option<String>, bool) {
    let mut settings = draft.take_all(prefix);
    let mut take = |name: &str| settings.remove(&format!("{prefix}{name}"));
    let location = take("location");
    let format = take("type").or_else(|| Some(location.as_ref()?.rsplit_once('.')?.1.to_owned()));
    let is_encrypted = has_key && take("password").or_else(|| take("passwordPath")).is_some();
    (location, format.is_some_and(|it| it.eq_ignore_ascii_case("pem")) && !is_encrypted)
}

fn key_store(draft: &mut Draft<'_>, side: &str, stem: &str) -> (String, String) {
    let prefix = format!("{side}.keyStore.");
    let [cert, key] = ["crt", "key"].map(|ending| draft.tls_path(&format!("{stem}.{ending}")));
    let text = match take_store(draft, &prefix, true) {
        (Some(file), true) => return (file.clone(), file),
        (Some(file), false) => format!(
            "holdfast reads only unencrypted PEM; export the certificate of {file} to {cert}, and \
             its key to {key}"
        ),
        (None, _) => format!("create {cert} and {key}, for example with `holdfast cert node`"),
    };
    draft.note(NoteKind::Action, &format!("{prefix}location"), text);
    (cert, key)
}

fn trust_store(draft: &mut Draft<'_>, side: &str, name: &str) -> String {
    let (prefix, ca) = (format!("{side}.trustStore."), draft.tls_path(name));
    let text = match take_store(draft, &prefix, false) {
        (Some(file), true) => return file,
        (Some(file), false) => format!("holdfast reads only PEM; export the CAs of {file} to {ca}"),
        (None, _) => {
            format!("holdfast verifies certificates only with a CA file; copy the CA to {ca}")
        }
    };
    draft.note(NoteKind::Action, &format!("{prefix}location"), text);
    ca
}

/// Reports the restrictions on TLS connections that holdfast cannot enforce.
fn restrictions(draft: &mut Draft<'_>, side: &str) -> Result<(), TranslateError> {
    let of_peers = side != "ssl";
    for name in ["crl", "ocsp"].map(|name| format!("{side}.{name}")) {
        if draft.is_on(&name)? {
            draft.note(NoteKind::Weaker, &name, "certificates cannot be revoked");
        }
    }
    let name = format!("{side}.clientHostnameVerification");
    if draft.is_on(&name)? && !of_peers {
        draft.note(NoteKind::Weaker, &name, "a client's certificate need not be for its host");
    }
    let name = format!("{side}.hostnameVerification");
    if draft.take_switch(&name)? == Some(false) && of_peers {
        draft.note(NoteKind::Action, &name, "each server's certificate must be for its host");
    }
    let name = format!("{side}.ciphersuites");
    if draft.take(&name).is_some() {
        let text = "holdfast offers all ECDHE suites with AES-GCM or ChaCha20-Poly1305";
        draft.note(NoteKind::Weaker, &name, text);
    }
    let [protocol, enabled, _] =
        ["protocol", "enabledProtocols", "handshakeDetectionTimeoutMillis"]
            .map(|name| (format!("{side}.{name}"), draft.take(&format!("{side}.{name}"))));
    let (name, versions) = if enabled.1.is_some() { enabled } else { protocol };
    if versions.is_some_and(|it| it == "TLSv1.3") && !of_peers {
        draft.note(NoteKind::Weaker, &name, "the ZooKeeper port accepts TLS 1.2 and 1.3");
    }
    if of_peers {
        draft.take("ssl.quorum.clientAuth");
    }
    Ok(())
}

/// Translates SASL, and returns the contents of the file for `--zookeeper-sasl-users`.
pub(super) fn sasl(draft: &mut Draft<'_>) -> Result<Option<String>, TranslateError> {
    let schemes = draft.take("enforce.auth.schemes").unwrap_or_default();
    let is_enforced = draft.is_on("enforce.auth.enabled")?;
    if draft.is_on("sessionRequireClientSASLAuth")? || is_enforced && schemes == "sasl" {
        draft.set("zookeeper-require-sasl", true);
    } else if is_enforced {
        let text = "holdfast can require SASL, a certificate or one of its own users, but no other \
            list of schemes";
        draft.note(NoteKind::Weaker, "enforce.auth.enabled", text);
    }
    // Users of DIGEST-MD5 turn this mode off, which restricts nothing.
    if draft.is_on("fips-mode")? {
        draft.note(NoteKind::Weaker, "fips-mode", "holdfast has no FIPS mode");
    }
    let mut users = jaas_users(draft)?;
    if let Some(password) = draft.take("SASLAuthenticationProvider.superPassword") {
        users.retain(|(name, _)| name != "super");
        users.push(("super".to_owned(), password));
    }
    let superuser = draft.take("superUser");
    if users.is_empty() {
        return Ok(None);
    }
    // In ZooKeeper, the user `super` passes only the `sasl` entries of ACLs.
    draft.set("zookeeper-sasl-superuser", superuser.as_deref().unwrap_or("none"));
    if superuser.as_deref() != Some("super") && users.iter().any(|(name, _)| name == "super") {
        let text = "the SASL user `super` no longer passes the `sasl` entries of other users; with \
            --set zookeeper_sasl_superuser=super, it bypasses all ACLs";
        draft.note(NoteKind::Action, "superUser", text);
    }
    let line = |(name, password): &(String, String)| {
        let is_name = !name.is_empty() && !name.starts_with('#') && !name.contains([':', '\n']);
        if !is_name
            || password.is_empty()
            || password.contains(['\n', '\r'])
            || password.contains("${")
        {
            let problem = format!(
                "the user `{name}` has an unsupported name, or a password that is \
                empty, has a line break or refers to a property"
            );
            return Err(invalid(JAAS, problem));
        }
        Ok(format!("{name}:{password}\n"))
    };
    users.iter().map(line).collect::<Result<_, _>>().map(Some)
}

fn jaas_users(draft: &mut Draft<'_>) -> Result<Vec<(String, String)>, TranslateError> {
    let section = draft.take("sasl.serverconfig").unwrap_or_else(|| "Server".to_owned());
    let Some(file) = draft.take(JAAS) else { return Ok(Vec::new()) };
    // A leading `=` tells Java to use no other file.
    let file = file.trim_start_matches('=').trim_start_matches("file:");
    let modules =
        login_modules(&read(Path::new(file))?, &section).map_err(|it| invalid(file, it))?;
    if modules.is_none() {
        draft.note(NoteKind::Ignored, JAAS, format!("{file} has no section {section}"));
    }
    let mut users = Vec::new();
    for module in modules.into_iter().flatten() {
        if module.class.ends_with("Krb5LoginModule") {
            let text = "Kerberos is not supported; give its clients certificates or DIGEST-MD5";
            draft.note(NoteKind::Action, JAAS, text);
        }
        let user =
            |(name, value): (String, _)| Some((name.strip_prefix("user_")?.to_owned(), value));
        users.extend(module.options.into_iter().filter_map(user));
    }
    Ok(users)
}

/// Translates the settings of ACLs and of their schemes.
pub(super) fn acls(draft: &mut Draft<'_>) -> Result<(), TranslateError> {
    // ZooKeeper admits clients that are not users, so ACLs alone keep deciding their access.
    draft.set("zookeeper-anonymous", true);
    let text = "the native port ignores ACLs: after the import, enable authentication with \
        `holdfast user add root --role admin`; ZooKeeper clients need no change";
    draft.note(NoteKind::Action, "ACLs", text);
    for (name, class) in draft.take_all("authProvider") {
        let scheme = class.strip_prefix("org.apache.zookeeper.server.auth.");
        let scheme = scheme.and_then(|it| it.strip_suffix("AuthenticationProvider"));
        if !scheme.is_some_and(|it| BUILT_IN_PROVIDERS.contains(&it)) {
            draft.note(NoteKind::Weaker, &name, "other authentication providers are not supported");
        }
    }
    if draft.is_on("skipACL")? {
        draft.note(
            NoteKind::Action,
            "skipACL",
            "holdfast always enforces ACLs; check the existing ones",
        );
    }
    let digest = |name| format!("DigestAuthenticationProvider.{name}");
    if draft.take_switch(&digest("enabled"))? == Some(false) {
        draft.note(NoteKind::Weaker, &digest("enabled"), "the digest scheme is always enabled");
    }
    let super_digest = draft.take(&digest("superDigest"));
    if draft
        .take(&digest("digestAlg"))
        .is_some_and(|it| !it.replace('-', "").eq_ignore_ascii_case("sha1"))
    {
        let text = "digests use SHA-1, so the existing digest ACLs and superDigest match no client";
        draft.note(NoteKind::Weaker, &digest("digestAlg"), text);
    } else if let Some(identity) = super_digest {
        draft.set("zookeeper-super-digest", identity);
    }
    Ok(())
}
