"""Runs the client's I/O-free logic against scripted responses, without sockets and with a simulated clock."""

from collections.abc import Callable, Iterable, Iterator
from random import Random
from typing import Any

import support  # noqa: F401 (finds the package)

from holdfast_client import _messages as m
from holdfast_client._codec import Reader, codec_of
from holdfast_client._core import Core
from holdfast_client._sessions import SessionState
from holdfast_client._steps import Callback, Flow, Send, Undo, Wait
from holdfast_client.errors import Code

BROKEN = m.Error(Code.UNAVAILABLE, m.Certainty.UNKNOWN, "the connection broke")
REFUSED = m.Error(Code.UNAVAILABLE, m.Certainty.NOT_DONE, "connection refused")
NO_STATUS = m.Error(Code.PERMISSION_DENIED, m.Certainty.NOT_DONE, "no status")

Answer = Any | Callable[[], Any]


def advance(flow: Flow[Any], outcome: Any = None) -> Any:
    """Resumes a call's generator with `outcome` until it yields its next blocking step, and returns that step."""
    step = flow.send(outcome)
    while isinstance(step, Undo):
        step = flow.send(None)
    return step


class Script:
    """Runs the client's calls against a list of scripted responses, and records the requests that they send."""

    def __init__(self, *endpoints: str, timeout: float | None = 5.0) -> None:
        self.core = Core(endpoints or ("a:1", "b:1", "c:1"), timeout, None, Random(1))
        self.core.now = 1000.0
        self.sent: list[tuple[str, Any]] = []
        """The requests in order. Requests that are sent together have one scripted response, which is a list."""
        self.forwardable: list[bool] = []
        self.statuses: Iterator[Any] = iter(())
        """The scripted replies to status requests. Status requests are not recorded in `sent`."""
        self.runs_background = False
        """Whether queued background work runs to completion as soon as the call under test waits."""

    def play[T](self, flow: Flow[T], responses: Iterable[Answer]) -> T:
        """Runs a call's generator to completion with scripted `responses`. Fails if they run out, or if a list of them is not used up."""
        left, outcome = iter(responses), None
        while True:
            try:
                step = flow.send(outcome)
            except StopIteration as end:
                assert not isinstance(responses, list) or next(left, None) is None, "not all answers were asked for"
                result: T = end.value
                return result
            outcome = None
            if isinstance(step, Send):
                outcome = self._answer(step, left)
            elif isinstance(step, Callback):
                step.function()
            elif isinstance(step, Wait) and self.runs_background and self.core.spawned:
                self.play(self.core.spawned.pop(0), left)
            elif isinstance(step, Wait):
                self.core.now = max(self.core.now, step.until)

    def open_session(self) -> SessionState:
        """Opens session 5 with a TTL of 9 s, and forgets that request."""
        session = self.play(SessionState.open(self.core, 9.0, "test", None), [m.SessionOpened(5, 1, 9000)])
        self.sent.clear()
        return session

    def after(self, seconds: float, reply: object) -> Answer:
        """A scripted reply that takes `seconds` to arrive."""

        def answer() -> object:
            self.core.now += seconds
            return reply

        return answer

    def messages(self) -> list[Any]:
        return [message for _, message in self.sent]

    def _answer(self, step: Send, left: Iterable[Answer]) -> Any:
        record = m.KINDS[step.request.kind]
        if record is m.Status:
            return next(self.statuses, NO_STATUS)
        self.forwardable.append(step.request.is_forwardable)
        self.sent += [(step.address, codec_of(record).read(Reader(request.data))) for request in step.batch or (step.request,)]
        answer = next(iter(left))
        return answer() if callable(answer) else answer
