"""Network partitions between servers on one loopback address. They must run inside a job's sandbox."""

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from harness.processes import run
from harness.servers import Port, Servers


def user_id(servers: Servers, node: int) -> int:
    """Each node has its own user ID, by which `isolated` recognizes its packets."""
    return servers.port(node, Port.PEER)


def launcher(servers: Servers, node: int) -> list[str]:
    """The start of the command of a node that `isolated` can cut off. The capability preserves the node's access to files."""
    capability = ["--securebits=+no_setuid_fixup", "--inh-caps=+dac_override", "--ambient-caps=+dac_override"]
    return ["setpriv", f"--reuid={user_id(servers, node)}", *capability]


@contextmanager
def isolated(servers: Servers, node: int, kinds: Sequence[Port] = (Port.PEER,)) -> Iterator[None]:
    """Drops all packets between a node and its peers on these ports. Clients still reach the node."""
    pairs = [pair for other in servers.nodes if other != node for pair in ((node, other), (other, node))]
    flows = [(user_id(servers, source), servers.port(target, kind)) for source, target in pairs for kind in kinds]
    rules = [["uidrange", f"{user}-{user}", "dport", str(port)] for user, port in flows]
    # A reply does not show to which user it goes, so the rules also name the other end of each established connection.
    listing = run("ss", "--no-header", "--tcp", "--numeric", "--extended", "state", "established")
    for user, port in flows:
        rules += [["sport", str(port), "dport", end] for end in re.findall(rf":(\d+) +\S+:{port} .*\buid:{user}\b", listing)]
    if "0:" in run("ip", "rule", "show", "pref", "0"):
        # The rule that delivers loopback packets must follow ours.
        run("ip", "rule", "add", "pref", "2", "lookup", "local")
        run("ip", "rule", "del", "pref", "0")
    for rule in rules:
        run("ip", "rule", "add", "pref", "1", *rule, "blackhole")
    yield
    for rule in rules:
        run("ip", "rule", "del", "pref", "1", *rule, "blackhole")
