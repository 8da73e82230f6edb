"""Each way to log in, and what a user with limited permissions sees."""

import base64
import json
import shutil
import time
from functools import partial
from pathlib import Path

from harness.checks import require
from harness.processes import paused, run
from harness.tools import debian

from console.browser import Browser, open_browser
from console.nodes import Nodes
from console.outages import require_outage, wait_until_live

PASSWORD = "pässword: 1"
SIGN_IN = "Sign in to see this data"


def add_users(nodes: Nodes) -> None:
    """Adds the administrator `root`, the user `app`, which may read `app/` and `audit`, and keys and logs on both sides of that limit."""
    for name in ("app/own", "audit", "secret"):
        nodes.run("put", name, f"value of {name}")
        nodes.run("log", "append", name, f"message of {name}")
    password = nodes.directory / "password"
    password.write_text(PASSWORD)
    nodes.run("user", "add", "root", "--role=admin", f"--new-password-file={password}")
    nodes.client_flags = nodes.client_flags or ["--user=root", f"--password-file={password}"]
    for selection in ("--prefix=app/", "--name=audit"):
        nodes.run("role", "grant", "app", "read", selection)
    nodes.run("user", "add", "app", "--role=app", "--no-password")


def sign_in(browser: Browser, **fields: str) -> None:
    browser.fill(**fields)
    browser.click("Sign in")


def password_signs_in_and_out(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        add_users(nodes)
        browser.open(nodes.url())
        browser.wait_for("Members", "(this node)")
        browser.click("Keys")
        browser.wait_for(SIGN_IN, without="--cert")
        sign_in(browser, user="root", password="wrong")
        browser.wait_for("Wrong user or password")
        sign_in(browser, password=PASSWORD)
        browser.wait_for("Signed in as root with a password", "secret", without="Wrong user")
        with nodes.killed(1):
            require_outage(browser, "secret")
        wait_until_live(browser, "secret")
        browser.click("Sign out")
        browser.wait_for(SIGN_IN, without="secret")
        require("root" not in browser.text(), "the page still names the user")

        sign_in(browser, user="root", password=PASSWORD)
        browser.wait_for("secret")
        nodes.feed("another password", "user", "password", "root", "--new-password-file=-")
        browser.wait_for("You were signed out", without="secret")


def token_has_the_permissions_of_its_user(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        add_users(nodes)
        token = nodes.run("user", "token", "app").strip()
        browser.open(nodes.url("keys"))
        sign_in(browser, token="unknown")
        browser.wait_for("The token is unknown")
        sign_in(browser, token=token)
        browser.wait_for("Signed in as app with a token")
        for tab, content in (("Keys", "value"), ("Logs", "message")):
            browser.click(tab)
            browser.wait_for(f"User app may not list all {tab.lower()}", without="denied")
            browser.search("app/")
            browser.click("app/own")
            browser.wait_for(f"{content} of app/own")
            browser.search("secret")
            browser.wait_for("may not list", without="app/own")
            browser.click("Open")
            browser.wait_for("Permission denied", without="of secret")
            browser.fill(prefix="audit")
            browser.click("Open")
            browser.wait_for(f"{content} of audit")
        nodes.run("role", "revoke", "app", "read", "--name=audit")
        browser.wait_for("Permission denied", without="message of audit")
        nodes.run("role", "grant", "app", "read", "--name=audit")
        browser.wait_for("message of audit", without="Permission denied")
        for tab in ("Znodes", "Sessions", "Watches", "Clients", "Quotas"):
            browser.click(tab)
            browser.wait_for("Permission denied: user app may not")
        nodes.run("user", "token", "app", f"--revoke={token}")
        browser.wait_for("You were signed out", without="Signed in")


def issue_jwt(key: Path, user: str) -> str:
    def encode(content: bytes) -> str:
        return base64.urlsafe_b64encode(content).decode().rstrip("=")

    claims = {"iss": "issuer", "aud": "holdfast", "sub": user, "exp": int(time.time()) + 3600}
    signed, signature = key.with_name("signed"), key.with_name("signature")
    signed.write_text(".".join(encode(json.dumps(part).encode()) for part in ({"alg": "EdDSA", "typ": "JWT"}, claims)))
    run("openssl", "pkeyutl", "-sign", "-rawin", "-inkey", key, "-in", signed, "-out", signature)
    return f"{signed.read_text()}.{encode(signature.read_bytes())}"


def jwt_signs_in(program: str, browser: Browser) -> None:
    nodes = Nodes(program, flags=["--jwt-keys=issuer.pem", "--jwt-issuer=issuer", "--jwt-audience=holdfast"])
    key = nodes.directory / "issuer.key"
    run("openssl", "genpkey", "-algorithm", "ed25519", "-out", key)
    run("openssl", "pkey", "-in", key, "-pubout", "-out", key.with_suffix(".pem"))
    with nodes.running():
        add_users(nodes)
        browser.open(nodes.url("keys?prefix=app/"))
        sign_in(browser, token=issue_jwt(key, "app"))
        browser.wait_for("Signed in as app with a token", "app/own")


def install_certificate(files: dict[str, str], home: Path) -> None:
    """Imports a CA and a client certificate into the NSS database of a home directory, which Chromium reads."""
    tools = Path(found).parent if (found := shutil.which("certutil")) else debian("libnss3-tools") / "usr/bin"
    database, bundle = home / ".pki/nssdb", home / "user.p12"
    database.mkdir(parents=True)
    run("openssl", "pkcs12", "-export", "-in", files["cert"], "-inkey", files["key"], "-out", bundle, "-passout", "pass:")
    run(tools / "certutil", "-d", f"sql:{database}", "-N", "--empty-password")
    run(tools / "certutil", "-d", f"sql:{database}", "-A", "-n", "ca", "-t", "C,,", "-i", files["cacert"])
    run(tools / "pk12util", "-d", f"sql:{database}", "-i", bundle, "-W", "")


def client_certificate_signs_in(program: str, _: Browser) -> None:
    nodes = Nodes(program)
    nodes.require_tls("app")
    with nodes.running(), open_browser(partial(install_certificate, nodes.tls_files("app"))) as browser:
        add_users(nodes)
        browser.open(nodes.url("logs?prefix=app/", scheme="https"))
        browser.wait_for("Signed in as app with a certificate", "app/own")
        with paused(nodes.processes[1]):
            require_outage(browser, "app/own")
        wait_until_live(browser, "app/own")
        browser.search("")
        browser.wait_for("User app may not list all logs")
        browser.click("Switch user")
        sign_in(browser, user="root", password=PASSWORD)
        browser.wait_for("Signed in as root with a password", "secret")
        browser.click("Sign out")
        browser.wait_for("Signed in as app with a certificate", without="secret")
        nodes.run("user", "remove", "app")
        browser.wait_for("User app does not exist", SIGN_IN, without="Signed in")


CHECKS = [password_signs_in_and_out, token_has_the_permissions_of_its_user, jwt_signs_in, client_certificate_signs_in]
