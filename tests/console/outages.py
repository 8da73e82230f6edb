"""Every tab while its data changes, and while its node hangs, dies and returns."""

import re
from collections.abc import Callable
from functools import partial

from harness.checks import require
from harness.network import fetch
from harness.processes import paused
from harness.servers import Port

from console.browser import Browser
from console.nodes import Nodes, ProxiedNodes

NOT_RESPONDING = "This node is not responding"
STALE_LABEL = re.compile(r"Stale data from \d{4}-\d\d-\d\d \d\d:\d\d:\d\d")

# Changes the data of a tab, with a number that no earlier call had. Returns a text that the tab must then show.
type Change = Callable[[Nodes, int], str]


def add_keys(nodes: Nodes, number: int) -> str:
    nodes.put_all(f"counted/{it}" for it in range(111 * number))
    return str(111 * number)


def add_key(nodes: Nodes, number: int) -> str:
    nodes.run("put", f"key-{number}", "value")
    return f"key-{number}"


def add_log(nodes: Nodes, number: int) -> str:
    nodes.run("log", "append", f"log-{number}", "message")
    return f"log-{number}"


def add_znode(nodes: Nodes, number: int) -> str:
    nodes.create_znode(f"/znode-{number}")
    return f"znode-{number}"


def add_lock(nodes: Nodes, number: int) -> str:
    nodes.spawn("lock", f"lock-{number}", "--ttl=10m")
    return f"lock-{number}"


def add_session(nodes: Nodes, number: int) -> str:
    nodes.spawn("session", f"--label=session-{number}", "--ttl=10m")
    return f"session-{number}"


def add_watch(nodes: Nodes, number: int) -> str:
    nodes.spawn("watch", f"watched-{number}")
    return f"watched-{number}"


def add_client(nodes: Nodes, number: int) -> str:
    return nodes.create_znode(f"/client-{number}")


def add_quota(nodes: Nodes, number: int) -> str:
    nodes.run("quota", "set", f"--prefix=quota-{number}", "--keys=10")
    return f"quota-{number}"


CHANGES: dict[str, Change] = {
    "Overview": add_keys,
    "Keys": add_key,
    "Logs": add_log,
    "Znodes": add_znode,
    "Locks": add_lock,
    "Sessions": add_session,
    "Watches": add_watch,
    "Clients": add_client,
    "Quotas": add_quota,
}


def wait_until_live(browser: Browser, text: str) -> None:
    browser.wait_for(text, ", serving", without=NOT_RESPONDING)
    browser.wait("no data is marked as stale", lambda: browser.count("[data-stale], #problems *") == 0)


def require_outage(browser: Browser, text: str) -> None:
    browser.wait("the warning is in view", lambda: browser.is_in_view(NOT_RESPONDING))
    browser.wait_for(text, without="serving")
    browser.wait(f"`{text}` is marked as stale, with its time", lambda: STALE_LABEL.search(browser.stale_label(text)))
    require(browser.count("#panels > :not([hidden], [data-stale])") == 0, "a panel still looks current")
    require("leader" not in browser.call("GET", "/title"), "the window's title still has the node's role")


def check_tab(title: str, change: Change, program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        browser.open(nodes.url())
        require(set(browser.text("nav").split()) <= set(CHANGES), "a tab has no check")
        browser.click(title)
        for number in (1, 2):
            wait_until_live(browser, text := change(nodes, number))
        with paused(nodes.processes[1]):
            require_outage(browser, text)
        wait_until_live(browser, text := change(nodes, 3))
        with nodes.killed(1):
            require_outage(browser, text)
        wait_until_live(browser, change(nodes, 4))


TAB_CHECKS = {f"{title.lower()}_tab_survives_outages": partial(check_tab, title, change) for title, change in CHANGES.items()}


def ended_sessions_and_leases_disappear(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        etcd = f"http://{nodes.address(1, Port.ETCD)}/v3/lease"
        fetch(f"{etcd}/grant", {"ID": 0xABC, "TTL": 600})
        session = nodes.spawn("session", "--label=short-lived")
        session.wait_for_output("\n")
        browser.open(nodes.url("sessions"))
        browser.wait_for("short-lived", "0000000000000abc")
        session.terminate()
        fetch(f"{etcd}/revoke", {"ID": 0xABC})
        browser.wait_for("No open sessions", "No leases")


def later_pages_stay_live(program: str, browser: Browser) -> None:
    """Regression test: after "Load more", the page kept an ended holder and its fencing token."""
    with Nodes(program).running() as nodes:
        for start in range(0, 104, 13):
            nodes.spawn("lock", "--hold", *(f"lock/{it:03}" for it in range(start, start + 13)))
        holder = nodes.spawn("lock", "lock/last")
        browser.wait("all locks are held", lambda: len(nodes.run("locks", "list").splitlines()) == 105)
        nodes.spawn("lock", "lock/last")
        browser.open(nodes.url("locks"))
        browser.click("Next page")
        browser.wait("the lock has a holder and a waiter", lambda: browser.text().partition("lock/last")[2].count("(session") == 2)
        first, second = re.findall(r"\(session \d+\)", browser.text().partition("lock/last")[2])
        holder.terminate()
        browser.wait_for("lock/last", second, without=first)
        browser.click("First page")
        browser.wait_for("lock/000", without="lock/last")


def open_value_stays_live(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        nodes.run("put", "city", "Bonn")
        browser.open(nodes.url("keys"))
        browser.click("city")
        browser.wait_for("Bonn")
        nodes.run("put", "city", "Graz")
        browser.wait_for("Graz", without="Bonn")
        browser.click("Locks")
        nodes.run("del", "city")
        browser.click("Keys")
        browser.wait_for("No keys match", "The key does not exist", without="Graz")


def outage_stays_in_view_and_rows_match_the_prefix(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        nodes.put_all([*(f"first/{it:03}" for it in range(99)), "second/key"])
        browser.open(nodes.url("keys"))
        browser.wait_for("first/098")
        browser.script("scrollTo(0, document.body.scrollHeight)")
        with nodes.killed(1):
            browser.wait("the warning is in view", lambda: browser.is_in_view(NOT_RESPONDING))
            browser.search("second/")
            browser.wait_for(NOT_RESPONDING, without="first/")
        wait_until_live(browser, "second/key")
        # A request that starts during a hang must neither hide the hang nor block later requests.
        with paused(nodes.processes[1]):
            browser.search("first/")
            browser.wait_for(NOT_RESPONDING, without="second/key")
        wait_until_live(browser, "first/098")


def wait_for_warnings(browser: Browser, *parts: str) -> None:
    """Waits until the page shows exactly one warning for each of `parts`."""

    def is_shown() -> bool:
        lines = [line for line in browser.text("#warnings").splitlines() if line]
        return len(lines) == len(parts) and all(part in line for part, line in zip(parts, lines, strict=True))

    browser.wait(f"the console shows the warnings {list(parts)}", is_shown)


def broken_link_is_shown_until_it_is_repaired(program: str, browser: Browser) -> None:
    with ProxiedNodes(program).running() as nodes:
        browser.open(nodes.url())
        browser.wait_for(", serving")
        wait_for_warnings(browser)
        leader = nodes.leader()
        one, other = (node for node in nodes.nodes if node != leader)
        nodes.cut = {one, other}
        wait_for_warnings(browser, f"loses its quorum if node {leader} stops", f"Node {one} is not connected to node {other}")
        nodes.cut = set()
        wait_for_warnings(browser)


def node_without_a_quorum_marks_its_data_as_stale(program: str, browser: Browser) -> None:
    with Nodes(program, 3).running() as nodes:
        key, log = add_key(nodes, 1), add_log(nodes, 1)
        browser.open(nodes.url("logs"))
        wait_until_live(browser, log)
        with nodes.killed(2, 3):
            wait_for_warnings(browser, "The quorum is lost: a leader needs 2 of 3 voters, but nodes 2, 3 are unreachable")
            require("`" not in browser.text("#warnings"), "a warning shows its backticks")
            browser.wait("the logs are marked as stale", lambda: STALE_LABEL.search(browser.stale_label(log)))
            browser.click("Overview")
            browser.wait("the header and all members are marked as bad", lambda: browser.count("#node.bad, td .bad") == 4)
            browser.click("Keys")
            browser.wait_for(key, "The quorum is lost", "its data may be out of date")
            require(STALE_LABEL.search(browser.stale_label(key)), "the keys look current")
        wait_for_warnings(browser)
        wait_until_live(browser, key)


def follower_points_to_the_watches_of_the_leader(program: str, browser: Browser) -> None:
    with Nodes(program, 3).running() as nodes:
        leader = nodes.leader()
        browser.open(nodes.url("watches", node=leader % 3 + 1))
        browser.wait_for("No key watches on this node", f"leader, node {leader} ({nodes.address(leader)})")


CHECKS = [
    ended_sessions_and_leases_disappear,
    later_pages_stay_live,
    open_value_stays_live,
    outage_stays_in_view_and_rows_match_the_prefix,
    broken_link_is_shown_until_it_is_repaired,
    node_without_a_quorum_marks_its_data_as_stale,
    follower_points_to_the_watches_of_the_leader,
]
