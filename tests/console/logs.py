"""The Logs tab."""

import struct

from harness.checks import require

from console.browser import Browser
from console.display import MARKUP
from console.nodes import Nodes
from console.outages import require_outage


def log_shows_its_retention_consumers_and_latest_messages(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        nodes.feed("".join(f"order {it:02}\n" for it in range(30)), "log", "append", "orders", "--lines")
        nodes.run("log", "retain", "orders", "--age=36h", "--bytes=1536MiB")
        nodes.run("log", "read", "orders", "--as=billing", "--limit=2")
        [status] = nodes.cli("log", "list")["logs"]
        browser.open(nodes.url("logs"))
        browser.wait_for(f"orders\t30\t{status['bytes']} B\t1 d 12 h, 1,536 MiB\t1\t28\tnone")
        browser.click("orders")
        browser.wait_for("billing", "28 messages\t", "s\tno", "order 29", "order 10", without="order 09")
        browser.click("Older messages")
        browser.wait_for("order 09", "order 00", without="order 10")
        browser.click("Latest messages")
        nodes.run("log", "append", "orders", "newest order")
        browser.wait_for("newest order", "29 messages")
        nodes.run("log", "trim", "orders", f"--before={status['last']}")
        browser.wait_for("1 consumer", "2 messages\t", "s\tyes", "order 29", without="order 28")
        with nodes.killed(1):
            require_outage(browser, "newest order")
        nodes.run("log", "delete", "orders", "--force")
        browser.wait_for("The log does not exist", without="newest order")


def log_shows_its_kafka_groups(program: str, browser: Browser) -> None:
    # A snapshot in which the group has committed offset 1 of the native log `orders`.
    snapshot = b"\x01\x07\x02" + struct.pack("<I6sIiQqiI", 6, b"orders", 1, 0, 0, 1, 0, 0)
    with Nodes(program).running() as nodes:
        nodes.feed("a\nb\nc\n", "log", "append", "orders", "--lines")
        nodes.feed(snapshot.decode() + "\n", "log", "append", "@group/billing", "--lines")
        browser.open(nodes.url("logs"))
        browser.wait_for("unlimited\t1\t2\tnone", without="Some Kafka groups")
        browser.click("orders")
        browser.wait_for("Kafka group", "billing\t1\t2 messages", without="No consumers")
        nodes.run("log", "append", "@group/billing", "garbage")
        browser.wait_for("Some Kafka groups are unreadable", "No consumers")


def names_and_messages_of_logs_are_text(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        nodes.feed(f"{MARKUP} message\n\x01\x02\n\n", "log", "append", MARKUP, "--lines")
        nodes.run("log", "read", MARKUP, f"--as={MARKUP} consumer")
        browser.open(nodes.url("logs"))
        browser.click(MARKUP)
        browser.wait_for(f"{MARKUP} message", f"{MARKUP} consumer", "binary: 01 02")
        require(browser.count("img, b") == 0, "a name or a message became markup")


def many_logs_are_listed_in_pages(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        for number in range(101):
            nodes.run("log", "append", f"log/{number:03}", "message")
        browser.open(nodes.url("logs"))
        browser.wait_for("log/000", "log/099", without="log/100")
        browser.click("Next page")
        browser.wait_for("log/100", without="log/099")
        browser.search("log/05")
        browser.wait_for("log/050", "log/059", without="log/060")


CHECKS = [
    log_shows_its_retention_consumers_and_latest_messages,
    log_shows_its_kafka_groups,
    names_and_messages_of_logs_are_text,
    many_logs_are_listed_in_pages,
]
