"""Generates the files of a ZooKeeper server: zoo.cfg, the dynamic configuration, myid, start scripts and JAAS files."""

import random
from collections.abc import Sequence
from pathlib import Path

from interop.config.machine import AUTHORITIES, PKI, Authority

Setting = tuple[str, str]

NETTY = "org.apache.zookeeper.server.NettyServerCnxnFactory"
PROMETHEUS = "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider"
AUTH = "org.apache.zookeeper.server.auth"
JAAS = "java.security.auth.login.config"
STORE_PASSWORD = "secret"
# The host `dual` has two addresses.
LISTEN_HOSTS = ["127.0.0.1", "127.0.0.2", "192.0.2.1", "0.0.0.0", "localhost", "node1", "dual", "[::1]", "[::]", "[2001:db8::1]"]
# Settings that are common in the files of distributions and images, and that restrict nothing.
COMMON = """autopurge.purgeInterval=0 autopurge.snapRetainCount=3 maxClientCnxns=0 admin.enableServer=false admin.serverPort=8080
    preAllocSize=65536 snapCount=100000 maxCnxns=0 reconfigEnabled=false 4lw.commands.whitelist=srvr,mntr maxSessionTimeout=60000
    minSessionTimeout=5000 requireClientAuthScheme=sasl jaasLoginRenew=3600000 kerberos.removeHostFromPrincipal=true leaderServes=yes
    enforceQuota=true sslQuorumReloadCertFiles=true quorum.cnxn.threads.size=20 extendedTypesEnabled=true fips-mode=false"""
# Settings that open a port or admit more clients wherever they take effect.
DECOYS = [
    ("clientPort", "2999"),
    ("clientPortAddress", "0.0.0.0"),
    ("quorumListenOnAllIPs", "true"),
    ("standaloneEnabled", "false"),
    ("portUnification", "true"),
    ("sslQuorum", "false"),
    ("server.9", "node1:2999:3999;2999"),
    ("metricsProvider.className", PROMETHEUS),
    ("client.portUnification", "true"),
    ("ssl.clientAuth", "none"),
    ("ssl.trustStore.location", str(AUTHORITIES[2].ca)),
    ("ssl.quorum.trustStore.location", str(AUTHORITIES[2].ca)),
    ("sessionRequireClientSASLAuth", "false"),
    ("ssl.crl", "false"),
    ("SASLAuthenticationProvider.superPassword", "decoy"),
]
HARMLESS_LINES = [
    "export ZOO_LOG_DIR=logs",
    "export JAVA=$JAVA_HOME/bin/java",
    "export CLASSPATH=$CLASSPATH:/usr/share/zookeeper/*",
    "ZK_SERVER_HEAP=256 # MiB",
    'export JVMFLAGS="${JVMFLAGS} -Xss1m"',
    "export JVMFLAGS",
    "ZOOCFG=zoo.cfg",
    "",
]
# In these lines, `@` stands for an option.
INERT_LINES = ['export CLIENT_JVMFLAGS="$CLIENT_JVMFLAGS @"', "#JVMFLAGS=@", "  # JVMFLAGS=@ \\", "A=1 # @"]
UNUSUAL_LINES = [
    'if [ -n "$UNSET" ]; then\n  JVMFLAGS="$JVMFLAGS @"\nfi',
    '[ -z "$UNSET" ] && JVMFLAGS="$JVMFLAGS @"',
    'unused() {\nJVMFLAGS="@"\n}',
    ": <<END\nJVMFLAGS=@\nEND",
    'JVMFLAGS="$JVMFLAGS $(echo @)"',
    'JVMFLAGS="$JVMFLAGS `echo @`"',
    'JVMFLAGS="${JVMFLAGS:-@}"',
    'JVMFLAGS+=" @"',
    'EXTRA=@\nJVMFLAGS="$JVMFLAGS $EXTRA"',
    "JVMFLAGS=@ true",
    "JVMFLAGS = @",
    "JVMFLAGS=-Xss1m @",
    "JVMFLAGS=@; JVMFLAGS=",
    "JVMFLAGS=@#comment",
    "JVMFLAGS=\"$JVMFLAGS '@'\"",
    "JVMFLAGS='$JVMFLAGS @'",
    "JVMFLAGS=@\r",
    "JVMFLAGS=@\nunset JVMFLAGS",
    "JVMFLAGS=@\nJVMFLAGS=",
    "return\nJVMFLAGS=@",
    "SERVER_JVMFLAGS=@",
    'CLIENT_JVMFLAGS=@\nJVMFLAGS="$JVMFLAGS $CLIENT_JVMFLAGS"',
    "JAVA_OPTS=@",
    "export JAVA_TOOL_OPTIONS=@",
    "export _JAVA_OPTIONS=@",
    "A='\nJVMFLAGS=@\n'",
]


def key_store(authority: Authority, ending: str) -> Path:
    return PKI / f"{authority.name}-keys.{ending}"


def trust_store(authority: Authority) -> Path:
    return PKI / f"{authority.name}-trusted.p12"


class Server:
    """One generated server. Its files are in `directory`."""

    def __init__(self, rng: random.Random, directory: Path) -> None:
        self.rng, self.directory, self.conf = rng, directory, directory / "conf"
        # Whether everything is of a kind that the manual promises to translate.
        self.is_ordinary = True
        self.unusual_rate = rng.choice([0, 0, 0.03, 0.08])
        # The entries of zoo.cfg, and the options of the JVM.
        self.entries: list[Setting] = [("dataDir", str(directory / "data")), ("initLimit", "10"), ("syncLimit", "5")]
        self.options: list[str] = []
        # The variables that the service sets, and the arguments of the translation.
        self.environment: dict[str, str] = {}
        self.arguments = ["conf/zoo.cfg", "--sasl-users=users", "--accept-weaker=listen"]
        self.conf.mkdir()
        (directory / "data").mkdir()
        self.add_ports()
        self.add_sasl()
        self.add_rest()
        self.write_properties(self.conf / "zoo.cfg", self.entries)
        self.pass_options()

    def chance(self, probability: float) -> bool:
        return self.rng.random() < probability

    def is_unusual(self, weight: float = 1) -> bool:
        """Decides whether to generate something that ZooKeeper or the translation may reject."""
        is_chosen = self.chance(self.unusual_rate * weight)
        self.is_ordinary &= not is_chosen
        return is_chosen

    def pick[T](self, ordinary: Sequence[T], unusual: Sequence[T]) -> T:
        return self.rng.choice(unusual if self.is_unusual() else ordinary)

    def true(self) -> str:
        return self.pick(["true", "true", "TRUE"], ["yes", "1", "t", "", "false"])

    def in_file(self, name: str, value: str) -> None:
        """Adds a setting that ZooKeeper reads only from zoo.cfg."""
        if self.is_unusual(0.3):
            self.options.append(f"-Dzookeeper.{name}={value}")
        else:
            self.entries.append((name, value))

    def anywhere(self, name: str, value: str) -> None:
        """Adds a setting that works in zoo.cfg and as a property."""
        if self.is_unusual(0.1):
            self.entries.append((f"zookeeper.{name}", value))
        elif self.chance(0.6):
            self.entries.append((name, value))
        else:
            self.options.append(f"-Dzookeeper.{name}={value}")

    def as_option(self, name: str, value: str) -> None:
        """Adds a property without the prefix `zookeeper.`."""
        if self.is_unusual():
            self.entries.append((name, value))
        else:
            self.options.append(f"-D{self.pick([''], ['zookeeper.'])}{name}={value}")

    def host(self) -> str:
        return self.pick(LISTEN_HOSTS, ["", "::1", "127.1", "0", "LOCALHOST", "[::ffff:127.0.0.1]", "0:0:0:0:0:0:0:0", "192.0.2.01"])

    def add_ports(self) -> None:
        has_tls, count = self.chance(0.4), self.rng.choice([0, 0, 1, 1, 1, 2, 3, 3, 4])
        place = self.rng.choice(["file", "file", *(["entry", "both"] if count else []), *(["nowhere"] * 2 if has_tls else [])])
        host = self.host() if self.chance(0.6) else None
        if place in ("file", "both"):
            self.in_file("clientPort", self.pick(["2181"], ["2182", "+2181", "02181", "0x885", "2181 # clients"]))
            if host is not None and (place == "file" or self.chance(0.4)):
                self.in_file("clientPortAddress", host if place == "file" else self.pick([host, "0.0.0.0"], LISTEN_HOSTS))
        if count:
            self.add_servers(count, "" if place in ("file", "nowhere") else ";2181" if host is None else f";{host}:2181")
        if has_tls:
            self.in_file("secureClientPort", "2281")
            if self.chance(0.5):
                self.in_file("secureClientPortAddress", self.host())
        is_unified = place != "nowhere" and (self.is_unusual() if has_tls else self.chance(0.15))
        if is_unified:
            self.anywhere("client.portUnification", self.true())
            if self.chance(0.7):
                self.anywhere("authProvider.x509", f"{AUTH}.X509AuthenticationProvider")
        if has_tls or self.chance(0.7 if is_unified else 0.1):
            self.anywhere("serverCnxnFactory", NETTY)
        if has_tls or is_unified or self.chance(0.05):
            self.add_tls("ssl", "zookeeper_tls_crl")

    def add_servers(self, count: int, client: str) -> None:
        first = self.rng.choice([1, 1, 1, 0, 7])
        own, servers = first + self.rng.randrange(count), []
        for number in range(first, first + count):
            others = f"192.0.2.{20 + number}"
            host = self.pick(["node1", "192.0.2.1", "dual", "[2001:db8::1]"], ["0.0.0.0", "localhost"]) if number == own else others
            is_observer = count > 2 and number == first + 2 and self.chance(0.6)
            role = self.rng.choice([":observer", ":OBSERVER"] if is_observer else ["", "", ":participant"])
            second = f"|192.0.2.2:2889:3889{role}" if number == own and self.is_unusual() else ""
            if second:
                self.options.append("-Dzookeeper.multiAddress.enabled=true")
            servers.append((f"server.{number}", f"{host}:2888:3888{role}{second}{client}"))
        if self.is_unusual():
            servers.append((self.rng.choice([f"server.0{own}", "server.-5", "server.99999999999"]), "192.0.2.2:2777:3777;2181"))
        if self.chance(0.3):
            dynamic = self.conf / "zoo.cfg.dynamic.100000000"
            self.write_properties(dynamic, servers + ([self.rng.choice(DECOYS)] if self.is_unusual() else []))
            self.in_file("dynamicConfigFile", str(dynamic))
        else:
            self.entries += servers
        if not self.is_unusual(3 if count == 1 else 0.2):
            (self.directory / "data" / "myid").write_text(f"{self.pick([own], [own + 1, 50])}\n")
        is_standalone = self.chance(0.6)
        if not is_standalone or self.chance(0.3):
            self.in_file("standaloneEnabled", self.rng.choice(["true"] if is_standalone else ["false", "False"]))
        if self.chance(0.25):
            self.in_file("peerType", self.rng.choice(["observer", "participant"]))
        if self.chance(0.25):
            self.in_file("quorumListenOnAllIPs", self.rng.choice([self.true(), "false"]))
        if self.chance(0.35):
            self.in_file("sslQuorum", self.true())
            self.add_tls("ssl.quorum", "" if is_standalone and count == 1 else "tls_crl")
            if self.chance(0.15):
                self.in_file("portUnification", self.true())
        if self.chance(0.1):
            for name in ["enableSasl", "learnerRequireSasl", "serverRequireSasl"][: self.rng.choice([1, 3, 3])]:
                self.in_file(f"quorum.auth.{name}", "true")

    def add_tls(self, side: str, crl_setting: str) -> None:
        authority = self.rng.choice(AUTHORITIES[:2])
        if self.chance(0.9):
            self.anywhere(f"{side}.keyStore.location", str(key_store(authority, "pem")))
        else:
            self.anywhere(f"{side}.keyStore.location", str(key_store(authority, "p12")))
            self.anywhere(f"{side}.keyStore.password", STORE_PASSWORD)
        if self.chance(0.85):
            self.anywhere(f"{side}.trustStore.location", str(authority.ca))
            self.anywhere(f"{side}.trustStore.type", self.rng.choice(["PEM", "pem"]))
        elif self.chance(0.7):
            self.anywhere(f"{side}.trustStore.location", str(trust_store(authority)))
            self.anywhere(f"{side}.trustStore.password", STORE_PASSWORD)
        if self.chance(0.4):
            self.anywhere(f"{side}.clientAuth", self.pick(["need", "want", "none", "NONE"], ["", "required"]))
        if self.chance(0.12):
            self.anywhere(f"{side}.crl", self.true())
            if crl_setting and not self.is_unusual(5):
                self.arguments.append(f"--set={crl_setting}={authority.crl}")
        if self.is_unusual():
            self.anywhere(f"{side}.ocsp", self.true())

    def use_list(self, crl_setting: str, authority: Authority) -> None:
        """Makes the operator pass the revocation list of the CA in effect, which a decoy may have replaced."""
        start = f"--set={crl_setting}="
        self.arguments[:] = [f"{start}{authority.crl}" if it.startswith(start) else it for it in self.arguments]

    def drop_list(self, crl_setting: str) -> None:
        """A port that asks for no certificates takes no revocation list."""
        self.arguments[:] = [it for it in self.arguments if not it.startswith(f"--set={crl_setting}=")]

    def add_sasl(self) -> None:
        if self.is_unusual():
            self.anywhere("DigestAuthenticationProvider.enabled", self.rng.choice(["false", "no", "yes", ""]))
        if not self.chance(0.35):
            return
        section = self.rng.choice(["Server", "Server", "Other"])
        if section != "Server":
            self.anywhere("sasl.serverconfig", self.pick([section], ["", "other"]))
        users = " ".join(self.jaas_user(name) for name in ["app", *self.rng.choices(["app", "super", "ops"], k=self.rng.randrange(3))])
        module = f"{AUTH}.DigestLoginModule required"
        decoy = f'{{ {module} user_decoy="x"; }};'
        others = [f"Client {decoy}", f"QuorumServer {decoy}", f"// Server {decoy}", f"/* {section} {decoy} */", f"/*/ Server {decoy} */"]
        parts = [f"{section} {{\n  {module}\n  {users};\n}};", *self.rng.sample(others, 2), *[f"Server {decoy}"] * (section != "Server")]
        self.rng.shuffle(parts)
        (self.conf / "jaas.conf").write_text(self.pick([""], ["\ufeff"]) + "\n".join(parts), encoding="utf-8")
        self.as_option(JAAS, f"{self.rng.choice(['', '', '=', 'file:'])}{self.conf}/jaas.conf")
        self.anywhere("authProvider.1", f"{AUTH}.SASLAuthenticationProvider")
        if self.chance(0.3):
            self.anywhere("sessionRequireClientSASLAuth", self.true())
        elif self.chance(0.3):
            self.anywhere("enforce.auth.enabled", self.true())
            self.anywhere("enforce.auth.schemes", self.pick(["sasl"], ["digest", "sasl,ip"]))
        for name in ("superUser", "superUser.1", "SASLAuthenticationProvider.superPassword"):
            if self.chance(0.2):
                self.anywhere(name, self.rng.choice(["app", "ops", "super"]))

    def jaas_user(self, name: str) -> str:
        ordinary = ['"pw"', '"other"', "bare", '"a b;}//"', r'"a\"b\\c"', '"größe"', '"pw" // user_old="x"\n']
        unusual = ["'pw'", r'"a\101"', r'"a\u0041"', '"${user.name}"', '""', "123", 'a/b user_hidden="x"\n', '"a\n']
        return f"user_{name}{self.rng.choice(['=', ' = '])}{self.pick(ordinary, unusual)}"

    def add_rest(self) -> None:
        self.in_file("tickTime", self.rng.choice(["2000", "1000"]))
        for setting in self.rng.sample(COMMON.split(), self.rng.randrange(6)):
            name, value = setting.split("=")
            self.entries.append((name, value))
        if self.chance(0.2):
            self.as_option("java.net.preferIPv4Stack", self.true())
        if self.chance(0.15):
            self.in_file("metricsProvider.className", PROMETHEUS)
            for name, value in (("httpHost", self.host()), ("httpPort", "7070")):
                if self.chance(0.5):
                    self.in_file(f"metricsProvider.{name}", value)
        # The last entry of a name wins, and zoo.cfg wins over the options.
        for name, value in self.rng.sample(DECOYS, 4):
            if name in dict(self.entries):
                if self.chance(0.5):
                    self.entries.insert(0, (name, value))
                else:
                    self.options.append(f"-Dzookeeper.{name}={value}")
            elif self.is_unusual(2):
                self.options.insert(self.rng.randint(0, len(self.options)), f"-Dzookeeper.{name}={value}")
        if self.is_unusual(3):
            self.rng.shuffle(self.entries)

    def write_properties(self, path: Path, entries: Sequence[Setting]) -> None:
        lines = []
        for name, value in entries:
            if self.chance(0.08):
                decoy = "=".join(self.rng.choice(DECOYS))
                lines.append(self.rng.choice(["", f"#{decoy}", f"  ! {decoy}", "# ge\xe4ndert", "# C:\\", f"# \x85{decoy}", "\x0c"]))
            if self.is_unusual(0.1):
                lines.append(self.rng.choice(["\\", "note=C:\\", "note=\\u12", "clientPortAddress\\ =0.0.0.0", "\xa0#clientPort=2999"]))
            separator = self.rng.choice(["=", "=", "=", "=", " = ", ":", " ", "\t: "])
            start, end = self.pick(["", "", "", " ", "\t"], ["\xa0"]) if self.chance(0.1) else "", self.rng.choice(["", "", "", " "])
            # ZooKeeper does not trim a server's entry, and the start script has its own parser for `dataDir`.
            text = f"{name}={value}" if name == "dataDir" else f"{start}{self.escaped(name)}{separator}{self.escaped(value)}"
            lines.append(text if name.startswith("server.") else text + end)
        ending = self.rng.choice(["\n"] * 8 + ["\r\n", "\r"])
        text = "".join(line + (self.pick([ending], ["\r"]) if self.chance(0.1) else ending) for line in "\n".join(lines).split("\n"))
        path.write_bytes(self.pick([b""], [b"\xef\xbb\xbf"]) + text.encode("latin-1"))

    def escaped(self, text: str) -> str:
        """Writes `text` in another way that has the same meaning in a properties file."""
        if len(text) < 2 or not self.chance(0.1):
            return text
        at = self.rng.randrange(1, len(text))
        ways = [f"{text[:at]}\\u{ord(text[at]):04x}{text[at + 1 :]}", f"{text[:at]}\\\n   {text[at:]}", text.replace(":", "\\:")]
        return self.rng.choice(ways)

    def pass_options(self) -> None:
        """Passes the options to the server, and decides how the translation learns of them."""
        self.source = self.rng.choice(["scripts", "scripts", "scripts", "arguments", "proc", "ps"])
        if self.source == "arguments":
            self.environment["SERVER_JVMFLAGS"] = " ".join(self.options)
            self.arguments += ["--", *([" ".join(self.options)] if self.chance(0.3) else self.options)]
            return
        scripts: dict[str, list[str]] = {"zookeeper-env.sh": [], "java.env": []}
        for option in self.options:
            variable = self.rng.choice(["SERVER_JVMFLAGS", "JVMFLAGS"])
            if self.source != "scripts" and self.chance(0.3):
                variable = self.rng.choice([variable, "JAVA_TOOL_OPTIONS", "_JAVA_OPTIONS"]) if self.source == "proc" else variable
                self.environment[variable] = f"{self.environment.get(variable, '')} {option}"
            else:
                self.rng.choice(list(scripts.values())).append(self.assignment(variable, option))
        for name, lines in scripts.items():
            for _ in range(self.rng.randrange(4)):
                option = "-Dzookeeper." + "=".join(self.rng.choice(DECOYS))
                line = self.rng.choice(UNUSUAL_LINES if self.is_unusual(4) else HARMLESS_LINES + INERT_LINES * 2)
                lines.insert(self.rng.randint(0, len(lines)), line.replace("@", option))
            if lines:
                (self.conf / name).write_text("".join(f"{line}\n" for line in lines))
        if self.source != "scripts":
            self.arguments.append(f"--command-line=proc/{'cmdline' if self.source == 'proc' else 'ps'}")

    def assignment(self, variable: str, option: str) -> str:
        forms = [
            f'{variable}="${variable} {option}"',
            f'{variable}="{option} ${{{variable}}}" # set by the installer',
            f'{variable}="${variable} \\\n    {option}"',
            f'{variable}="${variable}\n{option}"',
            f"{variable}=${variable}' {option}'",
            f'{variable}="${variable} {option.replace(str(PKI), "$PKI")}"',
        ]
        return f"PKI={PKI}\n" * (str(PKI) in option) + self.rng.choice(["", "export ", "  export\t"]) + self.rng.choice(forms)
