"""Resolves records that CoreDNS reads from three members.

usage: records.py PROGRAMS
"""

import json
import sys
from pathlib import Path

import dns.exception
import dns.message
import dns.query
from harness.checks import check, wait_until
from harness.processes import WORK, Process

from interop.etcd.members import Members

HOST, PORT = "127.0.0.1", 1053
NAME, KEY = "web.example.test.", "/skydns/test/example/web"
# The configuration has no other zone and no forwarder, so CoreDNS asks only the store.
COREFILE = """example.test:{port} {{
    bind {host}
    errors
    etcd {{
        endpoint {endpoints}
    }}
}}
"""
ANSWER_TIMEOUT_S = 60


def require_answer(code: str, *addresses: str) -> None:
    def is_answered() -> bool:
        try:
            response = dns.query.udp(dns.message.make_query(NAME, "A"), HOST, timeout=2, port=PORT)
        except dns.exception.Timeout, ConnectionRefusedError:
            return False
        answers = sorted(record.address for records in response.answer for record in records)
        return (response.rcode().name, answers) == (code, list(addresses))

    wait_until(f"{NAME} resolves to {code} {list(addresses)}", is_answered, ANSWER_TIMEOUT_S)


def main() -> None:
    with check("records-are-resolved"):
        store = Members(3)
        (WORK / "Corefile").write_text(COREFILE.format(host=HOST, port=PORT, endpoints=" ".join(store.urls)))
        Process("coredns", Path(sys.argv[1], "coredns"), "-conf", "Corefile").wait_for_output("CoreDNS-")
        for number in (1, 2):
            store.etcdctl("put", f"{KEY}/{number}", json.dumps({"host": f"192.0.2.{number}"}))
        require_answer("NOERROR", "192.0.2.1", "192.0.2.2")
    with check("deleted-records-disappear"):
        store.etcdctl("del", "--prefix", KEY)
        require_answer("NXDOMAIN")
    with check("records-are-resolved-without-the-leader"):
        store.etcdctl("put", KEY, json.dumps({"host": "192.0.2.3"}))
        store.kill(store.leader())
        require_answer("NOERROR", "192.0.2.3")


if __name__ == "__main__":
    main()
