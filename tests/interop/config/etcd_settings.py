"""Generates the settings of an etcd member, as values by flag. `etcd_sources` decides how they are written."""

import random
from dataclasses import dataclass, field

from interop.config.machine import AUTHORITIES, PKI

Settings = dict[str, str]

JWT_KEY, JWT_PUBLIC_KEY = PKI / "jwt.key", PKI / "jwt.pub"
WILDCARDS = ("0.0.0.0", "[::]")
SPECIFIC_HOSTS = ("127.0.0.2", "[::1]", "192.0.2.1", "192.0.2.2", "[2001:db8::1]")
# Settings without an equivalent that restrict no access.
HARMLESS = {
    "snapshot-count": "10000",
    "log-level": "warn",
    "logger": "zap",
    "initial-cluster-token": "token",
    "initial-cluster-state": "new",
    "pre-vote": "true",
    "enable-pprof": "false",
    "metrics": "extensive",
    "feature-gates": "InitialCorruptCheck=true",
    "tls-min-version": "TLS1.2",
    "host-whitelist": "*",
}
# Settings that the translation may refuse.
RESTRICTIONS = {
    "client-cert-allowed-hostname": ("node2", ""),
    "peer-cert-allowed-cn": ("server", ""),
    "peer-cert-allowed-hostname": ("node2",),
    "cipher-suites": ("TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",),
    "tls-min-version": ("TLS1.3",),
    "host-whitelist": ("node1", ""),
    "enable-grpc-gateway": ("false",),
    "auth-token": ("",),
    "max-txn-ops": ("0200", "0x200"),
    "auto-compaction-retention": ("010",),
    "socket-reuse-port": ("true",),
}
# The losses that the model of admitted clients does not cover, so that a case may accept them.
ACCEPTABLE = "auth-token,client-cert-auth,listen-peer-urls"


@dataclass
class Generator:
    """A source of random choices that remembers whether all of them were ordinary."""

    rng: random.Random
    is_ordinary: bool = True
    accepts_weaker: bool = False
    settings: Settings = field(default_factory=dict)

    def chance(self, share: float) -> bool:
        return self.rng.random() < share

    def odd(self, share: float) -> bool:
        """Like `chance`, for a choice after which the translation may refuse."""
        is_taken = self.chance(share)
        self.is_ordinary &= not is_taken
        return is_taken

    def pick[T](self, *choices: T) -> T:
        return self.rng.choice(choices)

    def weaken(self) -> None:
        self.is_ordinary &= self.accepts_weaker

    def member(self) -> Settings:
        self.accepts_weaker = self.chance(0.5)
        self.settings["data-dir"] = "data"
        requires_certificates = self.clients()
        self.peers(requires_certificates)
        self.limits()
        self.tokens()
        self.settings |= dict(self.rng.sample(sorted(HARMLESS.items()), self.rng.randrange(4)))
        if self.odd(0.1):
            name = self.pick(*RESTRICTIONS)
            self.settings[name] = self.pick(*RESTRICTIONS[name])
        return self.settings

    def urls(self, port: int, scheme: str) -> str:
        hosts = [self.pick("127.0.0.1", "localhost"), *SPECIFIC_HOSTS]
        hosts = [self.pick(*WILDCARDS)] if self.chance(0.3) else self.rng.sample(hosts, self.pick(1, 1, 2, 3))
        urls = [f"{scheme}://{host}:{port}" for host in hosts]
        if self.odd(0.08):
            host = self.pick(hosts[0], "localhost", *WILDCARDS, *SPECIFIC_HOSTS)
            urls.append(self.pick(f"{self.pick('http', 'https', 'HTTP')}://{host}:{port + self.pick(0, 10, 10)}", f"unix://socket:{port}"))
        return ",".join(urls)

    def tls(self, side: str) -> bool:
        """Sets the TLS flags of clients or peers. Returns whether they need a certificate."""
        certificate, key = self.pick(*AUTHORITIES).identity("server")
        is_generated = self.chance(0.1)
        if is_generated or self.chance(0.05):
            self.settings[f"{side}auto-tls"] = "true"
        if not is_generated:
            self.settings |= {f"{side}cert-file": str(certificate), f"{side}key-file": str(key)}
        authority = self.pick(*AUTHORITIES)
        if side and self.chance(0.9):
            # A node that has peers needs a certificate of their CA.
            authority = next(it for it in AUTHORITIES if it.identity("server")[0] == certificate)
        has_ca = self.chance(0.75)
        authenticates = self.chance(0.85 if has_ca else 0.1)
        if has_ca:
            self.settings[f"{side}trusted-ca-file"] = str(authority.ca)
        if authenticates or self.chance(0.3):
            self.settings[f"{side}client-cert-auth"] = str(authenticates).lower()
        if self.chance(0.3):
            self.settings[f"{side or 'client-'}crl-file"] = str(authority.crl_der)
        if has_ca and not authenticates and not side:
            self.weaken()
        return has_ca or authenticates

    def clients(self) -> bool:
        scheme = self.pick("http", "https", "https")
        requires_certificates = (scheme == "https" or self.chance(0.2)) and self.tls("")
        if scheme == "https" or self.chance(0.8):
            self.settings["listen-client-urls"] = self.urls(2379, scheme)
            self.settings["advertise-client-urls"] = f"{scheme}://{self.pick('node1', '192.0.2.1', 'localhost')}:2379"
        if self.chance(0.1):
            self.settings["listen-client-http-urls"] = self.urls(2382, scheme)
        if self.chance(0.3):
            self.settings["listen-metrics-urls"] = self.urls(2381, self.pick("http", "http", scheme))
        return requires_certificates

    def peers(self, clients_need_certificates: bool) -> None:
        if self.chance(0.15):
            return
        scheme, name = self.pick("http", "https"), self.pick("a", "m", "node1", "z-1")
        if scheme == "https" or self.chance(0.1):
            self.tls("peer-")
        own = f"{scheme}://{self.pick('node1', '192.0.2.1')}:2380"
        members = [f"{name}={own}"]
        self.settings |= {"name": name, "initial-advertise-peer-urls": own, "listen-peer-urls": self.urls(2380, scheme)}
        if self.chance(0.5):
            # A node refuses a peer port that its peers cannot reach.
            self.settings["listen-peer-urls"] = f"{scheme}://{self.pick('192.0.2.1', *WILDCARDS)}:2380"
            members += [f"b={scheme}://node2:2380", f"y={scheme}://192.0.2.13:2380"]
            self.rng.shuffle(members)
            if scheme == "http" and clients_need_certificates:
                self.weaken()
        self.settings["initial-cluster"] = ",".join(members)

    def limits(self) -> None:
        for name, values in {
            "quota-backend-bytes": ("0", "-1", "67108864", "8589934592"),
            "max-request-bytes": ("65536", "4194304"),
            "max-txn-ops": ("16", "1024"),
            "election-timeout": ("500", "5000"),
            "auto-compaction-mode": ("periodic", "revision", "revision"),
            "auto-compaction-retention": ("0", "1", "8", "1000", "30m", "1h30m"),
        }.items():
            if self.chance(0.4):
                self.settings[name] = self.pick(*values)

    def tokens(self) -> None:
        if self.chance(0.15):
            keys = self.pick(f"pub-key={JWT_PUBLIC_KEY}", f"priv-key={JWT_KEY}", f"priv-key={JWT_KEY},pub-key={JWT_PUBLIC_KEY},ttl=10m")
            self.settings["auth-token"] = self.pick("simple", f"jwt,{keys},sign-method=ES256", f"jwt,sign-method=ES256,{keys}")
            if "priv-key" not in keys:
                self.weaken()

    def decoy(self) -> tuple[str, str]:
        """A setting that changes what the member admits if it takes effect. Only etcd says whether it does."""
        authority = self.pick(*AUTHORITIES)
        scheme = self.settings.get("listen-client-urls", "http:").partition(":")[0]
        return self.pick(
            ("listen-client-urls", f"{self.pick(scheme, 'http')}://{self.pick('0.0.0.0', '127.0.0.1')}:2379"),
            ("listen-client-urls", self.settings.get("listen-client-urls", "").partition(",")[0]),
            ("listen-metrics-urls", "http://0.0.0.0:2381"),
            ("trusted-ca-file", str(authority.ca)),
            ("trusted-ca-file", self.pick(str(authority.ca), "")),
            ("peer-trusted-ca-file", str(authority.ca)),
            ("client-cert-auth", self.pick("true", "false")),
            ("auto-compaction-retention", "5"),
        )
