"""The conformance driver of the Python clients: `python_driver.py threads|asyncio`.

Each operation is written once, as a coroutine. With the threaded client it never suspends, and runs in its own thread.
"""

import asyncio
import inspect
import json
import os
import sys
import threading
import traceback
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from typing import Any

import holdfast_client as holdfast
from holdfast_client import aio

Json = dict[str, Any]
BURST_THREADS = 200
LOGS = (holdfast.Log, aio.Log)
LOG_READERS = (holdfast.LogReader, aio.LogReader)


async def done(result: Any) -> Any:
    return await result if inspect.isawaitable(result) else result


async def all_of(items: Any) -> list[Any]:
    return [item async for item in items] if hasattr(items, "__aiter__") else list(items)


def text(value: bytes | None) -> str | None:
    return None if value is None else value.decode()


def value_of(item: Any) -> str | None:
    return None if item is None else text(item.value)


def keys_of(request: Json) -> Any:
    if "starting_at" in request:
        return holdfast.KeyRange.starting_at(request["starting_at"])
    if "without_end" in request:
        return holdfast.KeyRange(request["without_end"].encode())
    return holdfast.KeyRange.prefix(request["prefix"]) if "prefix" in request else request["key"]


def pick(request: Json, *names: str) -> Json:
    return {name: request[name] for name in names if name in request}


def condition_of(condition: Json) -> holdfast.Condition:
    if "token" in condition:
        return holdfast.holds(condition["lock"], condition["token"])
    if "above" in condition:
        above: int = condition["above"]
        return holdfast.Counter(condition["key"]) > above
    return holdfast.absent(condition["key"]) if condition["value"] is None else holdfast.Value(condition["key"]) == condition["value"]


def values_of(request: Json) -> list[holdfast.Appendable]:
    return [holdfast.NewMessage(**value) if isinstance(value, dict) else value for value in request["values"]]


def operation_of(operation: Json) -> holdfast.Operation:
    kind = operation["do"]
    if kind == "if":
        then, otherwise = ([operation_of(nested) for nested in operation[branch]] for branch in ("then", "else"))
        return holdfast.If([condition_of(operation)], then, otherwise)
    if kind == "require":
        return holdfast.Require(condition_of(operation))
    if kind == "put":
        return holdfast.Put(operation["key"], operation["value"])
    if kind == "log_append":
        return holdfast.LogAppend(operation["log"], values_of(operation), **pick(operation, "after"))
    if kind == "add":
        return holdfast.Add(operation["key"], operation["amount"])
    return {"delete": holdfast.Delete, "range": holdfast.Read}[kind](keys_of(operation))  # type: ignore[no-any-return]


def result_of(result: holdfast.Result) -> Any:
    if isinstance(result, holdfast.Decided):
        return {"held": result.held, "results": [result_of(nested) for nested in result.results]}
    if isinstance(result, holdfast.Found):
        return [[text(key), value_of(item)] for key, item in result.items]
    if isinstance(result, holdfast.Appended):
        return result._asdict()
    if isinstance(result, holdfast.Added):
        return result.number
    return result.deleted if isinstance(result, holdfast.DeletedCount) else None


def time_of(time_ms: int) -> datetime:
    return datetime.fromtimestamp(time_ms / 1000, UTC)


def start_of(start: Any) -> Any:
    if not isinstance(start, dict):
        return start
    return holdfast.Last(start["last"]) if "last" in start else time_of(start["time_ms"])


def message_of(message: holdfast.Message) -> Json:
    headers = [[name, text(value)] for name, value in message.headers]
    return {**message._asdict(), "value": text(message.value), "key": text(message.key), "headers": headers, "log": text(message.log)}


def messages_of(messages: list[holdfast.Message]) -> list[Json]:
    return list(map(message_of, messages))


def operations_of(request: Json) -> list[holdfast.Operation]:
    return [operation_of(operation) for operation in request.get("operations", ())]


def error_of(error: holdfast.HoldfastError) -> Json:
    code, certainty = holdfast.Code(error.code).name.lower(), error.certainty.name.lower()
    return {"code": code, "certainty": certainty, "message": str(error), "last_position": error.last_position}


def add_call(pipeline: Any, call: Json) -> None:
    if call["do"] == "transaction":
        pipeline.transaction([operation_of(operation) for operation in call["operations"]])
    else:
        getattr(pipeline, call["do"])(*pick(call, "key", "expected", "value").values(), **pick(call, "ttl"))


def outcome_of(result: Any) -> Json:
    """The reply that one call of a pipeline would get as a separate operation."""
    if isinstance(result, holdfast.HoldfastError):
        return {"error": error_of(result)}
    if isinstance(result, holdfast.TransactionDone):
        return {"result": [result_of(nested) for nested in result.results]}
    if isinstance(result, holdfast.Deleted):
        return {"result": result.deleted}
    if isinstance(result, holdfast.Compared):
        return {"result": result.swapped}
    return {"result": result if isinstance(result, int) else value_of(result)}


async def cancel_after(seconds: float, operation: Coroutine[Any, Any, Any], cancelled: Any) -> Any:
    task = asyncio.ensure_future(operation)
    await asyncio.wait([task], timeout=seconds)
    task.cancel()
    await asyncio.wait([task])
    return cancelled if task.cancelled() else task.result()


class Driver:
    """Each `do_*` method is one operation of the line protocol."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self._handles: Json = {}
        self._receipts: dict[object, list[Any]] = {}
        self._output = threading.Lock()

    async def answer(self, request: Json) -> None:
        reply: Json = {"id": request["id"]}
        try:
            operation = getattr(self, f"do_{request['do']}")(self._handles.get(request.get("on", "")), request)
            reply["result"] = await (
                cancel_after(request["cancel_after"], operation, "cancelled") if "cancel_after" in request else operation
            )
        except holdfast.HoldfastError as error:
            reply["error"] = error_of(error)
        except Exception:  # noqa: BLE001 - reported to the runner
            reply["crash"] = traceback.format_exc()
        with self._output:
            print(json.dumps(reply), flush=True)

    async def do_ping(self, _: None, request: Json) -> Any:
        return ["without_end", *(["cancel_after"] if self._client is aio.Client else [])]

    async def do_connect(self, _: None, request: Json) -> None:
        if "password_file" in request:
            os.environ["HOLDFAST_PASSWORD_FILE"] = request["password_file"]
        if "token_file" in request:
            os.environ["HOLDFAST_TOKEN_FILE"] = request["token_file"]
        options = pick(request, "timeout", "cacert", "read_from", "user", "password")
        self._handles[request["as"]] = self._client(request["endpoints"], **options)

    async def do_close(self, on: Any, request: Json) -> Any:
        await done(on.close())
        return await self._stored_positions(on) if isinstance(on, (holdfast.Producer, aio.Producer)) else None

    async def do_put(self, on: Any, request: Json) -> Any:
        put = on.put_ephemeral if request.get("ephemeral") else on.put
        return await done(put(request["key"], request["value"], **pick(request, "ttl")))

    async def do_get(self, on: Any, request: Json) -> Any:
        stale = {"consistency": holdfast.Consistency.STALE} if request.get("stale") else {}
        found = await done(on.get(request["key"], **pick(request, "revision"), **stale))
        return text(found) if isinstance(found, bytes) else value_of(found)

    async def do_get_many(self, on: Any, request: Json) -> Any:
        return [value_of(item) for item in (await done(on.get_many(request["keys"] * request.get("times", 1)))).items]

    async def do_pipeline(self, on: Any, request: Json) -> Any:
        pipeline = on.pipeline()
        for call in request["calls"] * request.get("times", 1):
            add_call(pipeline, call)
        return [outcome_of(result) for result in await done(pipeline.run(raise_on_error=False))]

    async def do_delete(self, on: Any, request: Json) -> Any:
        if isinstance(on, LOGS):
            return await done(on.delete())
        deleted = await done(on.delete(keys_of(request)))
        return None if deleted is None else deleted.deleted

    async def do_range(self, on: Any, request: Json) -> Any:
        found = await done(on.range(keys_of(request)))
        if isinstance(found, dict):
            return [[text(key), text(value)] for key, value in found.items()]
        return [[text(key), value_of(item)] for key, item in await all_of(found)]

    async def do_history(self, on: Any, request: Json) -> Any:
        return [value_of(change.item) for change in await all_of(on.history(request["key"]))]

    async def do_compare_and_set(self, on: Any, request: Json) -> Any:
        return bool(await done(on.compare_and_set(request["key"], request["expected"], request["value"])))

    async def do_add(self, on: Any, request: Json) -> Any:
        return await done(on.add(request["key"], request["amount"]))

    async def do_transaction(self, on: Any, request: Json) -> Any:
        reply = await done(on.transaction([operation_of(operation) for operation in request["operations"]]))
        return [result_of(result) for result in reply.results]

    async def do_burst(self, on: Any, request: Json) -> None:
        operations = [operation_of(operation) for operation in request["operations"] * request["times"]]
        if isinstance(on, aio.Client):
            calls = asyncio.gather(*(on.transaction(operations) for _ in range(request["calls"])), return_exceptions=True)
            await asyncio.sleep(request["seconds"])
            calls.cancel()
            await asyncio.gather(calls, return_exceptions=True)
            return
        pool = ThreadPoolExecutor(BURST_THREADS)
        for _ in range(request["calls"]):
            pool.submit(on.transaction, operations)
        threading.Event().wait(request["seconds"])
        pool.shutdown(cancel_futures=True)

    async def do_fence_advance(self, on: Any, request: Json) -> None:
        await done(on.fence_advance(request["key"], request["token"]))

    async def do_compact(self, on: Any, request: Json) -> Any:
        return await done(on.compact(request["revision"]))

    async def do_draft(self, on: Any, request: Json) -> None:
        self._handles[request["as"]] = on.draft()

    async def do_commit(self, on: Any, request: Json) -> Any:
        if isinstance(on, LOG_READERS):
            consumer: Any = on
            appends = {append["log"]: values_of(append) for append in request.get("appends", ())}
            return await done(consumer.commit(operations_of(request), appends=appends, **pick(request, "position")))
        return await done(on.commit())

    async def do_session(self, on: Any, request: Json) -> None:
        self._handles[request["as"]] = await done(on.session(ttl=request["ttl"]))

    async def do_state(self, on: Any, request: Json) -> Any:
        return getattr(on, "session", on).state.value

    async def do_lock(self, on: Any, request: Json) -> Any:
        lock = on.lock(*request["names"], **pick(request, "ttl", "shared", "limit"))
        if not await done(lock.acquire(timeout=request.get("wait"))):
            return None
        self._handles[request["as"]] = lock
        return lock.token

    async def do_release(self, on: Any, request: Json) -> None:
        await done(on.release())

    async def do_lock_state(self, on: Any, request: Json) -> Any:
        state = await done(on.lock_state(request["name"]))
        return {"token": state.holder.token if state.holder else None, "waiters": state.waiters}

    async def do_revoke_lock(self, on: Any, request: Json) -> None:
        await done(on.revoke_lock(request["name"], request["token"]))

    async def do_campaign(self, on: Any, request: Json) -> Any:
        leadership = self._handles[request["as"]] = on.campaign(request["name"], request["value"])
        await done(leadership.__aenter__() if isinstance(on, aio.Session) else leadership.__enter__())
        return leadership.token

    async def do_proclaim(self, on: Any, request: Json) -> None:
        await done(on.proclaim(request["value"]))

    async def do_resign(self, on: Any, request: Json) -> None:
        await done(on.resign())

    async def do_leader(self, on: Any, request: Json) -> Any:
        leaders = on.observe(request["name"])
        return value_of(await leaders.__anext__() if isinstance(on, aio.Client) else next(leaders))

    async def do_put_numbered(self, on: Any, request: Json) -> Any:
        return await done(on.put_numbered(request["prefix"], request["value"]))

    async def do_append(self, log: Any, request: Json) -> Any:
        return (await done(log.append_batch(values_of(request), operations=operations_of(request), **pick(request, "after")))).start

    async def do_log(self, on: Any, request: Json) -> None:
        self._handles[request["as"]] = on.log(request["name"])

    async def do_log_prefix(self, on: Any, request: Json) -> None:
        self._handles[request["as"]] = on.log_prefix(request["prefix"])

    async def do_log_append(self, on: Any, request: Json) -> None:
        on.log_append(request["log"], values_of(request), **pick(request, "after"))

    async def do_copy(self, on: Any, request: Json) -> Any:
        return (await done(on.append_batch(await done(self._handles[request["source"]].try_next())))).start

    async def do_logs(self, on: Any, request: Json) -> Any:
        return [text(status.name) for status in await done(on.logs(keys_of(request)))]

    async def do_status(self, on: Any, request: Json) -> Any:
        status = await done(on.status())
        return status and {
            **pick(status._asdict(), "first", "last", "messages", "producers"),
            "bytes": status.size_bytes,
            "retention": {"age_ms": status.retention.age_ms, "bytes": status.retention.size_bytes},
            "consumers": [{**consumer._asdict(), "name": text(consumer.name)} for consumer in status.consumers],
        }

    async def do_trim(self, on: Any, request: Json) -> None:
        await done(on.trim(request["before"]))

    async def do_retain(self, on: Any, request: Json) -> None:
        age = {"age": request["age_ms"] / 1000 or None} if "age_ms" in request else {}
        size = {"size_bytes": request["bytes"] or None} if "bytes" in request else {}
        await done(on.retain(**age, **size))

    async def do_producers(self, on: Any, request: Json) -> Any:
        return [{"name": text(producer.name), "count": producer.count} for producer in await done(on.producers())]

    async def do_move_consumer(self, on: Any, request: Json) -> None:
        await done(on.move_consumer(request["name"], start_of(request["to"])))

    async def do_forget_consumer(self, on: Any, request: Json) -> None:
        await done(on.forget_consumer(request["name"]))

    async def do_forget_producer(self, on: Any, request: Json) -> None:
        await done(on.forget_producer(request["name"]))

    async def do_producer(self, on: Any, request: Json) -> Any:
        conditions = [condition_of(request["require"])] if "require" in request else []
        producer = self._handles[request["as"]] = await done(on.producer(require=conditions, **pick(request, "name", "linger", "timeout")))
        return producer.resumed_count

    async def do_send(self, on: Any, request: Json) -> None:
        for value in values_of(request):
            receipt = await done(on.send(value))
            self._receipts.setdefault(on, []).append(receipt)

    async def do_offer(self, on: Any, request: Json) -> int:
        for accepted, value in enumerate(values_of(request)):
            try:
                receipt = await done(on.send(value, timeout=request["wait"]))
            except holdfast.Unavailable:
                return accepted
            self._receipts.setdefault(on, []).append(receipt)
        return len(request["values"])

    async def do_resume(self, on: Any, request: Json) -> Any:
        return [getattr(message, "value", message) for message in await all_of(await done(on.resume(values_of(request))))]

    async def do_flush(self, on: Any, request: Json) -> Any:
        await done(on.flush())
        return await self._stored_positions(on)

    async def _stored_positions(self, producer: Any) -> list[int]:
        """Takes the positions of the receipts without waiting, which would hide a flush that ends early."""
        return [await done(receipt.wait(timeout=0)) for receipt in self._receipts.pop(producer, [])]

    async def do_reader(self, on: Any, request: Json) -> None:
        self._handles[request["as"]] = await done(on.reader(start_of(request["from"]), **pick(request, "messages_max")))

    async def do_consumer(self, on: Any, request: Json) -> None:
        start = start_of(request.get("from", "beginning"))
        self._handles[request["as"]] = await done(on.consumer(request["name"], start=start, **pick(request, "messages_max")))

    async def do_messages(self, on: Any, request: Json) -> Any:
        until = time_of(request["until_ms"]) if "until_ms" in request else None
        return messages_of(await all_of(on.messages(start_of(request["from"]), until=until, **pick(request, "before"))))

    async def do_try_next(self, on: Any, request: Json) -> Any:
        return messages_of(await done(on.try_next()))

    async def do_position(self, on: Any, request: Json) -> Any:
        return on.position

    async def do_skip_missed(self, on: Any, request: Json) -> None:
        on.skip_missed()

    async def do_watch(self, on: Any, request: Json) -> None:
        self._handles[request["as"]] = await done(on.watch(keys_of(request), **pick(request, "after")))

    async def do_mirror(self, on: Any, request: Json) -> None:
        self._handles[request["as"]] = on.mirror(keys_of(request))

    async def do_next(self, on: Any, request: Json) -> Any:
        if isinstance(on, LOG_READERS):
            return messages_of(await done(on.next()))
        if request.get("cancel") and isinstance(on, aio.Watcher):
            events = await cancel_after(request["wait"], on.next(), [])
        else:
            events = await done(on.next(timeout=request.get("wait")))
        return [[text(event.key), value_of(event.item)] for event in events]

    async def do_catch_up(self, on: Any, request: Json) -> Any:
        revision, events = await done(on.request_progress()), []
        while on.upto is None or on.upto.revision < revision:
            events += await self.do_next(on, {})
        return events


def serve_threads() -> None:
    driver = Driver(holdfast.Client)
    for line in sys.stdin:
        threading.Thread(target=next, args=(driver.answer(json.loads(line)).__await__(), None), daemon=True).start()


async def serve_asyncio() -> None:
    driver, lines = Driver(aio.Client), asyncio.StreamReader(limit=1 << 24)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    calls: set[asyncio.Future[None]] = set()
    while line := await lines.readline():
        call = asyncio.ensure_future(driver.answer(json.loads(line)))
        calls.add(call)
        call.add_done_callback(calls.discard)


if __name__ == "__main__":
    if sys.argv[1:] == ["threads"]:
        serve_threads()
    elif sys.argv[1:] == ["asyncio"]:
        asyncio.run(serve_asyncio())
    else:
        sys.exit("usage: python_driver.py threads|asyncio")
