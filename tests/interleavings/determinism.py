"""Virtual time and seeded randomness for a whole process, so that a case always runs the same way.

The event loop has no sockets and no threads. When no task can run, time jumps to the next timer.
"""

import asyncio
import datetime
import os
import random
import selectors
import sys
import time

START = datetime.datetime(2030, 1, 1, tzinfo=datetime.UTC).timestamp()
#: Each turn of the loop takes this many seconds, so that timestamps differ.
_TURN = 1e-6


class _Selector(selectors.SelectSelector):
    now = 1000.0

    def select(self, timeout=None):
        assert timeout is not None, "every task waits, and no timer is set"
        _Selector.now += max(timeout, _TURN)
        return []


class Loop(asyncio.SelectorEventLoop):
    def __init__(self) -> None:
        super().__init__(_Selector())

    def run_in_executor(self, executor, func, *args):
        future = self.create_future()

        def run() -> None:
            try:
                if not future.cancelled():
                    future.set_result(func(*args))
            except Exception as error:
                future.set_exception(error)

        self.call_soon(run)
        return future

    async def sock_connect(self, sock, address):
        raise ConnectionRefusedError("these tests have no network")

    async def getaddrinfo(self, *args, **kwargs):
        raise OSError("these tests have no network")


class _DatetimeType(type):
    """Stands in for the class `datetime`, whose `now` cannot be replaced."""

    def __call__(cls, *args, **kwargs):
        return datetime.datetime(*args, **kwargs)

    def __getattr__(cls, name):
        return getattr(datetime.datetime, name)

    def __instancecheck__(cls, instance):
        return isinstance(instance, datetime.datetime)

    def now(cls, tz=None):
        return datetime.datetime.fromtimestamp(time.time(), tz)


def install() -> None:
    """Replaces the clocks and the sources of randomness. Call it after importing the product."""
    real_counter, real_seed = time.perf_counter, random.Random.seed
    time.monotonic = time.perf_counter = time.process_time = time.thread_time = lambda: _Selector.now
    time.time = lambda: START + _Selector.now - 1000.0
    time.time_ns = lambda: int(time.time() * 1e9)
    virtual_datetime = _DatetimeType("datetime", (), {})
    for name, module in list(sys.modules.items()):
        if name.startswith("control_plane."):
            if vars(module).get("datetime") is datetime.datetime:
                module.datetime = virtual_datetime
            if vars(module).get("perf_counter") is real_counter:
                module.perf_counter = time.perf_counter
    source = random.Random(0)
    os.urandom = source.randbytes
    random.Random.seed = lambda self, a=None: real_seed(self, source.getrandbits(64) if a is None else a)
    random.seed(0)


def fork() -> int:
    """`os.fork`, after which Python would seed `random` again."""
    state = random.getstate()
    pid = os.fork()
    random.setstate(state)
    return pid
