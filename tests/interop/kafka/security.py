"""One client uses TLS, and logs in with a certificate, SASL PLAIN, SCRAM and OAUTHBEARER as a user that has one topic and one group.

usage: security.py java|librdkafka|kcat
"""

import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Literal

from harness.checks import Failure, check, require
from harness.processes import WORK, attempt, run

from interop.kafka.brokers import Brokers
from interop.kafka.clients import GROUP, TIMEOUT_S, TOPIC, Java, Kcat
from interop.kafka.librdkafka import Admin, Librdkafka
from interop.kafka.round_trip import new_messages, require_consumed

type Login = Literal["certificate", "PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"]
type SecureClient = Java | Librdkafka | Kcat

USER, PASSWORD = "app", "correct-horse-battery"
MODULES = "org.apache.kafka.common.security"


def librdkafka_settings(files: Mapping[str, str], login: Login, secret: str) -> dict[str, object]:
    settings: dict[str, object] = {"security.protocol": "SSL", "ssl.ca.location": files["cacert"]}
    if login == "certificate":
        return settings | {"ssl.certificate.location": files["cert"], "ssl.key.location": files["key"]}
    settings |= {"security.protocol": "SASL_SSL", "sasl.mechanism": login}
    if login != "OAUTHBEARER":
        return settings | {"sasl.username": USER, "sasl.password": secret}
    return settings | {"oauth_cb": lambda _: (secret, time.time() + 3600)}


def java_settings(files: Mapping[str, str], login: Login, secret: str) -> dict[str, object]:
    settings: dict[str, object] = {"security.protocol": "SSL", "ssl.truststore.type": "PEM", "ssl.truststore.location": files["cacert"]}
    if login == "certificate":
        keystore = WORK / "keystore.pem"
        keystore.write_text(Path(files["key"]).read_text() + Path(files["cert"]).read_text())
        return settings | {"ssl.keystore.type": "PEM", "ssl.keystore.location": keystore}
    settings |= {"security.protocol": "SASL_SSL", "sasl.mechanism": login}
    if login != "OAUTHBEARER":
        name = "plain.PlainLoginModule" if login == "PLAIN" else "scram.ScramLoginModule"
        return settings | {"sasl.jaas.config": f'{MODULES}.{name} required username="{USER}" password="{secret}";'}
    module = f'{MODULES}.oauthbearer.OAuthBearerLoginModule required token="{secret}";'
    return settings | {"sasl.jaas.config": module, "sasl.login.callback.handler.class": "TokenLogin"}


def connect(brokers: Brokers, login: Login, secret: str) -> SecureClient:
    if sys.argv[1] == "java":
        return Java(brokers.bootstrap, java_settings(brokers.tls_files(USER), login, secret))
    settings = librdkafka_settings(brokers.tls_files(USER), login, secret)
    if sys.argv[1] == "librdkafka":
        return Librdkafka(brokers.bootstrap, settings)
    kcat = Kcat(brokers.bootstrap)
    kcat.command += [f"-X{name}={value}" for name, value in settings.items()]
    return kcat


def refusal(client: SecureClient, topic: str) -> str:
    """The error of a client that tries to produce. The console producer exits with 0 after an error."""
    if isinstance(client, Java):
        return attempt(*client.command("ConsoleProducer", f"--topic={topic}"), stdin="paid\n", timeout_s=TIMEOUT_S).stderr
    if isinstance(client, Kcat):
        return attempt(*client.command, "-P", "-t", topic, stdin="paid\n", timeout_s=TIMEOUT_S).stderr
    try:
        client.produce(topic, "none", new_messages("refused", 1))
    except Failure as failure:
        return str(failure)
    return ""


def add_user(brokers: Brokers) -> str:
    """Enables authentication, and returns the user's token."""
    brokers.run("role", "grant", USER, "read,write", f"--prefix={TOPIC}/")
    brokers.run("role", "grant", USER, "read,write", f"--name=@group/{GROUP}")
    run(*brokers.client_command("user", "add", USER, f"--role={USER}", "--new-password-file=-"), stdin=PASSWORD)
    brokers.run("user", "add", "root", "--role=admin", "--no-password")
    return brokers.run("user", "token", USER).strip()


def main() -> None:
    brokers = Brokers()
    with check("tls-create-topics"):
        brokers.require_tls(USER, "root")
        brokers.flags.append("--kafka-client-certs=optional")
        brokers.launch()
        secrets: dict[Login, str] = {"certificate": "", "PLAIN": PASSWORD, "SCRAM-SHA-256": PASSWORD, "SCRAM-SHA-512": PASSWORD}
        token = add_user(brokers)
        # kcat cannot be given a token.
        if sys.argv[1] != "kcat":
            secrets["OAUTHBEARER"] = token
        admin = Admin(brokers.bootstrap, librdkafka_settings(brokers.tls_files("root"), "certificate", ""))
        admin.create(TOPIC)
        admin.create("forbidden")
    for login, secret in secrets.items():
        with check(f"tls-{login.lower()}"):
            client, messages = connect(brokers, login, secret), new_messages(login)
            client.produce(TOPIC, "none", messages)
            require_consumed(client, admin, messages)
        if secret:
            with check(f"tls-{login.lower()}-with-a-wrong-secret"):
                client = connect(brokers, login, secret[::-1])
                error = client.connection_error() if isinstance(client, Librdkafka) else refusal(client, TOPIC)
                require("SaslAuthenticationException" in error or "SASL authentication error" in error, f"the error is: {error}")
                require("SCRAM" not in login or "must be set again" in error, f"the error is: {error}")
    with check("tls-topic-without-permission"):
        error = refusal(connect(brokers, "PLAIN", PASSWORD), "forbidden")
        require("TOPIC_AUTHORIZATION_FAILED" in error or "Topic authorization failed" in error, f"the error is: {error}")
        require(not any(admin.end_offsets("forbidden")), "the message was stored")


if __name__ == "__main__":
    main()
