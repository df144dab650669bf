import subprocess
import sys
import threading
from concurrent import futures

import pytest

from kubeforge import fan_out


def test_results_are_in_the_order_of_the_items():
    second_is_done = threading.Event()

    def work(number):
        assert number == 2 or second_is_done.wait(60)
        second_is_done.set()
        return number * 10

    assert fan_out.run(work, [1, 2]) == [10, 20]
    assert fan_out.run(work, []) == []


def test_one_failure_does_not_stop_the_other_machines():
    called = []

    def work(number):
        called.append(number)
        return 6 // number

    with pytest.raises(ZeroDivisionError):
        fan_out.run(work, [0, 1, 2], limit=1)
    assert called == [0, 1, 2]
    failed, passed = fan_out.outcomes(work, [0, 2], expected=ZeroDivisionError)
    assert (failed.item, type(failed.error), passed.error, passed.result()) == (0, ZeroDivisionError, None, 3)
    with pytest.raises(ZeroDivisionError):
        fan_out.outcomes(work, [0], expected=KeyError)


def test_ctrl_c_lets_running_calls_finish_and_starts_no_others(monkeypatch):
    is_running, last_is_cancelled, finished = threading.Event(), threading.Event(), []

    def work(number):
        is_running.set()
        assert last_is_cancelled.wait(60)
        finished.append(number)

    def interrupt(calls):
        calls[-1].add_done_callback(lambda _: last_is_cancelled.set())
        assert is_running.wait(60)
        raise KeyboardInterrupt

    monkeypatch.setattr(futures, "wait", interrupt)
    with pytest.raises(KeyboardInterrupt):
        fan_out.run(work, [1, 2, 3], limit=1)
    assert finished == [1]


def test_threads_may_be_the_first_to_decode_a_type_together():
    """Earlier versions of msgspec end the process with a segmentation fault."""
    program = """
import sys, threading, msgspec
from kubeforge import fan_out
sys.setswitchinterval(1e-6)
for _ in range(300):
    inner = msgspec.defstruct("Inner", [(name, "list[int]", None) for name in "abcde"])
    outer, start = msgspec.defstruct("Outer", [("inner", inner)]), threading.Barrier(4)
    fan_out.run(lambda _: (start.wait(60), msgspec.convert({"inner": {}}, outer)), range(4))
"""
    assert subprocess.run([sys.executable, "-c", program], timeout=120, check=False).returncode == 0
