"""Executes the steps of one scenario with one driver. README.md describes the format."""

import asyncio
import itertools
import json
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from clusters import Cluster, Failure, raft_log_totals
from direct import commit_offset, count_watches, produce_without_checksum, stored_checksum
from driver import Driver, Json
from proxy import REPLIES, Proxy
from users import PASSWORD, User

STEP_SECONDS = 40.0
"""The default limit of a step. Only a failing step takes this long."""
TIMEOUT_SECONDS = 20.0
"""The default timeout of a client's calls."""
POLL_SECONDS = 0.05
REPLY_CHARACTERS_MAX = 2000
"""How much of an unexpected reply is printed."""
CONGESTED_REQUESTS_MAX = 8
"""The limit on the requests of a connection in a congested run."""
BACKLOG_CALLS = 3 * CONGESTED_REQUESTS_MAX
BACKLOG_SECONDS = 0.1
"""For how long the link holds a backlog."""
RUNNER_FIELDS = ("expect", "error", "save", "start", "within")
_SCOPES = itertools.count(1)


def matches(expected: Any, actual: Any) -> bool:
    """An object matches if the fields that it names match. A list matches element by element."""
    if isinstance(expected, dict):
        if "any_of" in expected:
            return any(matches(option, actual) for option in expected["any_of"])
        if "every" in expected:
            return isinstance(actual, list) and bool(actual) and all(matches(expected["every"], element) for element in actual)
        if "contains" in expected:
            return isinstance(actual, str) and expected["contains"] in actual
        if "above" in expected:
            return type(actual) is int and actual > expected["above"]
        if "below" in expected:
            return type(actual) is int and actual < expected["below"]
        return isinstance(actual, dict) and all(name in actual and matches(value, actual[name]) for name, value in expected.items())
    if isinstance(expected, list):
        return isinstance(actual, list) and len(expected) == len(actual) and all(map(matches, expected, actual))
    return type(expected) is type(actual) and bool(expected == actual)


class Run:
    """One attempt at a scenario. Its keys and handles have a prefix that no other run uses."""

    def __init__(self, driver: Driver, cluster: Cluster, leader: int, proxy: Proxy, is_congested: bool = False) -> None:
        self._driver = driver
        self._cluster = cluster
        self._proxy = proxy
        self._is_congested = is_congested
        self._writers = {"client": "client"}
        """For each handle of `client`, the session or client whose queue its calls share."""
        # Nodes are numbered from 0 here and in the proxy, and from 1 in the cluster.
        size = len(cluster.nodes)
        self._roles = {"all": list(range(size)), "leader": [leader - 1], "follower": [leader % size]}
        self._scope = f"{next(_SCOPES)}/"
        self._saved: Json = {}
        self._started: dict[str, asyncio.Future[Json]] = {}
        self._clients: list[str] = []
        self._users: dict[str, User] = {}
        self._actions: dict[str, Callable[[Json], Awaitable[Json]]] = {
            "join": lambda step: self._started.pop(step["call"]),
            "collect": self._collect,
            "read_messages": self._read_messages,
            "fill": self._fill,
            "log_in": self._log_in,
            "change_password": self._change_password,
            "connect_by_name": self._connect_by_name,
            "count_watches": self._count_watches,
            "count_sessions": self._count_sessions,
            "count_writes": self._count_writes,
            "set_quota": self._set_quota,
            "commit_offset": lambda step: _result(commit_offset(cluster.address(leader), step["name"], step["revision"])),
            "stored_checksum": lambda step: _result(stored_checksum(cluster.address(leader), step["log"], step["name"])),
            "produce_without_checksum": lambda step: _result(
                produce_without_checksum(cluster.address(leader), step["log"], step["name"], step["values"])
            ),
            "move_node": self._move_node,
            "force_new_cluster": self._force_new_cluster,
            "tally": self._tally,
            "repeat": self._repeat,
            "concurrently": self._concurrently,
            "eventually": self._eventually,
            "sleep": lambda step: asyncio.sleep(step["seconds"], {"result": None}),
            "await_watch": lambda _: _until(proxy.has_waiting_watch),
            "await_log_read": lambda _: _until(proxy.has_waiting_log_read),
            "await_lost_reply": lambda _: _until(lambda: proxy.reply_to_lose is None),
            "stop_node": lambda step: self._control(cluster.stop, step),
            "start_node": lambda step: self._control(cluster.start, step),
        }
        self._instant_actions: dict[str, Callable[[Json], object]] = {
            "break_connections": lambda step: proxy.break_connections(step["fault"], self._nodes(step)),
            "partition": lambda step: proxy.partition(step["fault"], self._nodes(step)),
            "pause": lambda step: proxy.pause(step["seconds"], self._nodes(step)),
            "replace_password_file": lambda step: self._users[step["on"]].replace_password_file(),
            "balance_to_dead_hosts": lambda step: setattr(proxy, "dead_hosts", step["count"]),
            "limit_version": lambda step: setattr(proxy, "version_max", step["version"]),
            "limit_rate": lambda step: proxy.limit_rate(step["bits_per_second"]),
            "count_streams": lambda _: proxy.count_streams(),
            "corrupt_batches": lambda _: setattr(proxy, "corrupts_batches", True),
            "heal": lambda _: proxy.heal(),
            "lose_reply": lambda step: setattr(proxy, "reply_to_lose", (REPLIES[step["reply"]], step["then"])),
            "count_requests": lambda step: proxy.requests[step["request"]],
            "count_errors": lambda step: proxy.errors[step["code"]],
        }

    def role(self, name: str) -> list[int]:
        """The nodes that had this role when the run began."""
        return self._roles[name]

    async def connect(self, name: str, proxy: Proxy, options: Json) -> None:
        endpoints = [proxy.addresses[node] for node in self.role(options.get("endpoints", "leader"))]
        await self._connect(name, {**options, "endpoints": endpoints})

    async def close(self) -> None:
        """Closes the clients. A scenario that tests closing does so in a step."""
        closing = [self._driver.call({"do": "close", "on": self._scope + name}) for name in self._clients]
        if closing:
            await asyncio.wait(closing, timeout=2)

    async def steps(self, steps: Sequence[Json]) -> None:
        for step in steps:
            if problem := await self._try(step):
                raise Failure(problem)

    async def _try(self, written: Json) -> str:
        """Executes a step. Returns how its outcome differs from the expected one, or an empty string."""
        step = {name: value if name == "steps" else self._substitute(value) for name, value in written.items()}
        if "start" in step:
            self._started[step["start"]] = asyncio.ensure_future(self._tally(step)) if step["do"] == "tally" else self._call(step)
            return ""
        limit = step.get("within", STEP_SECONDS)
        try:
            reply = await asyncio.wait_for(self._execute(step), limit)
        except TimeoutError:
            raise Failure(f"{json.dumps(written)}\n  did not finish within {limit:g} s") from None
        if "error" in step:
            is_expected = "error" in reply and matches(step["error"], reply["error"])
        else:
            is_expected = "result" in reply and ("expect" not in step or matches(step["expect"], reply["result"]))
        if is_expected and "save" in step:
            self._saved[step["save"]] = reply["result"]
        return "" if is_expected else f"{json.dumps(written)}\n  got {json.dumps(reply)[:REPLY_CHARACTERS_MAX]}"

    async def _execute(self, step: Json) -> Json:
        if step["do"] in self._instant_actions:
            return {"result": self._instant_actions[step["do"]](step)}
        return await self._actions.get(step["do"], self._call_behind_backlog if self._is_congested else self._call)(step)

    async def _call_behind_backlog(self, step: Json) -> Json:
        """Makes a call while more writes wait than the connection admits. The call must not harm them, unless it is a close."""
        writer = self._writers.get(step.get("on", "client"))
        if not writer or step["do"] == "connect":
            return await self._call(step)
        if "as" in step:
            self._writers[step["as"]] = step["as"] if step["do"] == "session" else writer
        self._proxy.pause(BACKLOG_SECONDS, self.role("all"))
        put = {"do": "put", "on": writer, "key": f"backlog/{self._scope}", "value": ""}
        backlog = asyncio.ensure_future(self._tally({"times": BACKLOG_CALLS, "call": put}))
        await asyncio.sleep(BACKLOG_SECONDS / 2)
        reply, counts = await self._call(step), await backlog
        if step["do"] == "close":
            self._writers = {handle: owner for handle, owner in self._writers.items() if owner != step.get("on", "client")}
        elif not matches({"result": {"succeeded": BACKLOG_CALLS}}, counts):
            raise Failure(f"the writes before {step['do']} ended with {json.dumps(counts)}")
        return reply

    def _call(self, step: Json) -> asyncio.Future[Json]:
        request = {"on": "client", **{name: value for name, value in step.items() if name not in RUNNER_FIELDS}}
        request.update({name: self._scope + request[name] for name in ("on", "as") if name in request})
        return self._driver.call(request)

    def _substitute(self, value: Any) -> Any:
        if isinstance(value, dict) and list(value) == ["filler"]:
            return "." * value["filler"]
        if isinstance(value, dict) and "numbered" in value:
            return [str(number).ljust(value["bytes"], ".") for number in range(*self._substitute(value["numbered"]))]
        if isinstance(value, dict):
            return {name: self._substitute(field) for name, field in value.items()}
        if isinstance(value, list):
            return [self._substitute(element) for element in value]
        if isinstance(value, str) and value.startswith("$"):
            saved: Any = self._saved
            for part in value[1:].split("."):
                saved = saved[int(part) if isinstance(saved, list) else part]
            return saved
        if isinstance(value, str) and value.startswith("~"):
            return self._scope + value[1:]
        return value

    def _nodes(self, step: Json) -> list[int]:
        return self.role(step.get("nodes", "all"))

    async def _connect(self, name: str, options: Json) -> Json:
        await self.steps([{"do": "connect", "as": name, "timeout": TIMEOUT_SECONDS, **options}])
        self._clients.append(name)
        return {"result": None}

    async def _connect_by_name(self, step: Json) -> Json:
        endpoints = [await self._proxy.name_with_hung_address(self.role("leader")[0], step["hung"]) for _ in range(step.get("names", 1))]
        return await self._connect(step["as"], {"endpoints": endpoints})

    async def _log_in(self, step: Json) -> Json:
        user = self._users[step["as"]] = await asyncio.to_thread(User, self._cluster, step["tasks"], step["name"])
        secret = {"password_file": str(user.password_file)} if step.get("from_file") else {"password": step.get("password", PASSWORD)}
        timeout = step.get("timeout", TIMEOUT_SECONDS)
        return await self._connect(step["as"], {"endpoints": self._proxy.addresses, "user": user.name, "timeout": timeout, **secret})

    async def _change_password(self, step: Json) -> Json:
        await asyncio.to_thread(self._users[step["on"]].change_password)
        return {"result": None}

    async def _collect(self, step: Json) -> Json:
        events: list[Any] = []
        while len(events) < len(step["expect"]):
            reply = await self._call({"do": "next", "on": step["on"]})
            if "result" not in reply:
                return reply
            events += reply["result"]
        return {"result": events}

    async def _read_messages(self, step: Json) -> Json:
        messages: list[Json] = []
        while len(messages) < step["count"]:
            reply = await self._call({"do": "next", "on": step["on"]})
            if "result" not in reply:
                return reply
            messages += reply["result"]
        return {"result": {"positions": [it["position"] for it in messages], "values": [it["value"] for it in messages]}}

    async def _fill(self, step: Json) -> Json:
        written = [[f"{step['prefix']}{number}", str(number).ljust(step["bytes"], ".")] for number in range(step["count"])]
        for key, value in written:
            reply = await self._call({"do": "put", "key": key, "value": value})
            if "result" not in reply:
                return reply
        return {"result": written}

    async def _count_watches(self, step: Json) -> Json:
        return {"result": sum([await count_watches(self._cluster.address(node + 1)) for node in self._nodes(step)])}

    async def _count_sessions(self, _: Json) -> Json:
        return {"result": max(node["sessions"] for node in await asyncio.to_thread(self._cluster.status))}

    async def _count_writes(self, step: Json) -> Json:
        totals = await asyncio.to_thread(raft_log_totals, self._cluster, self.role("leader")[0] + 1)
        totals["requests"] = self._proxy.requests["log_write"]
        return {"result": {name: total - step.get("since", {}).get(name, 0) for name, total in totals.items()}}

    async def _set_quota(self, step: Json) -> Json:
        await asyncio.to_thread(self._cluster.run, "quota", "set", f"--prefix={step['prefix']}", f"--bytes={step['bytes']}")
        return {"result": None}

    async def _move_node(self, step: Json) -> Json:
        await self._proxy.move(*self._nodes(step))
        return {"result": None}

    async def _force_new_cluster(self, step: Json) -> Json:
        (survivor,) = self._nodes(step)

        def recover() -> str:
            self._cluster.kill(*self._cluster.processes)
            created = self._cluster.force_new_cluster(survivor + 1)
            self._cluster.launch(survivor + 1)
            return created

        return {"result": await asyncio.to_thread(recover)}

    async def _tally(self, step: Json) -> Json:
        counts = dict.fromkeys(("succeeded", "not_done", "unknown", "done", "expired_in_queue"), 0)
        for reply in await asyncio.gather(*(self._call(step["call"]) for _ in range(step["times"]))):
            if "crash" in reply:
                return reply
            counts[reply["error"]["certainty"] if "error" in reply else "succeeded"] += 1
            counts["expired_in_queue"] += "error" in reply and "expired in the client's queue" in reply["error"]["message"]
        return {"result": counts}

    async def _repeat(self, step: Json) -> Json:
        for _ in range(step["times"]):
            await self.steps(step["steps"])
        return {"result": None}

    async def _concurrently(self, step: Json) -> Json:
        for outcome in await asyncio.gather(*(self.steps(step["steps"]) for _ in range(step["times"])), return_exceptions=True):
            if outcome:
                raise outcome
        return {"result": None}

    async def _eventually(self, step: Json) -> Json:
        *before, last = step["steps"]
        while True:
            await self.steps(before)
            if not await self._try(last):
                return {"result": None}
            await asyncio.sleep(POLL_SECONDS)

    async def _control(self, action: Callable[..., None], step: Json) -> Json:
        await asyncio.to_thread(action, *(node + 1 for node in self._nodes(step)))
        return {"result": None}


async def _result(action: Awaitable[object]) -> Json:
    return {"result": await action}


async def _until(condition: Callable[[], bool]) -> Json:
    while not condition():
        await asyncio.sleep(POLL_SECONDS)
    return {"result": None}
