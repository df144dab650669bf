"""Coverage-guided fuzzing: ``python -m tests.fuzz [--seconds N] [TARGET ...]``.

Each target runs in a separate process, one after the other. Its corpus, log and findings are kept in
``.cache/fuzz/TARGET``. A run continues after a finding and saves the shortest input for each cause.
"""

import argparse
import faulthandler
import gc
import os
import random
import re
import resource
import shutil
import signal
import subprocess
import sys
import time
import traceback
import zlib
from collections.abc import Callable
from pathlib import Path

import control_plane
from tests.fuzz import engine
from tests.fuzz.targets import TARGETS

#: CPU seconds that one input may take with instrumentation: a fixed part, and a part for each byte.
BASE_SECONDS = 0.1
BYTE_SECONDS = 100e-6
#: One in so many inputs is also run with a part of it repeated. Short inputs hide quadratic cost.
INFLATE_EVERY = 512
INFLATED_BYTES = 32_768
#: An input that hangs or crashes the process stays in the findings as `last-input`.
HANG_SECONDS = 20
MEMORY_BYTES = 2**30


class TooExpensive(Exception):
    """The cost is out of proportion to the input."""


def inflate_input(data: bytes) -> bytes:
    rng = random.Random(data)
    start = rng.randrange(len(data))
    part = data[start : start + rng.choice((1, 2, 3, rng.randint(1, 64)))]
    return data[:start] + part * (INFLATED_BYTES // len(part)) + data[start:]


def check(run: Callable[[bytes], None], data: bytes) -> None:
    """Only the second slow run counts, because the first may have imported a module or filled a table."""
    for _ in range(2):
        started = time.process_time()
        run(data)
        cpu_seconds = time.process_time() - started
        if cpu_seconds <= BASE_SECONDS + BYTE_SECONDS * len(data):
            return
    raise TooExpensive(f"{cpu_seconds:.2f} s for {len(data)} bytes")


def save(directory: Path, data: bytes, error: Exception) -> None:
    frame = traceback.extract_tb(error.__traceback__)[-1]
    path = directory / f"{type(error).__name__}-{Path(frame.filename).stem}-{frame.lineno}"
    if not path.exists() or len(data) < path.stat().st_size:
        path.write_bytes(data)
        path.with_suffix(".txt").write_text("".join(traceback.format_exception(error)), errors="replace")


def fuzz(name: str, seconds: int, directory: Path) -> None:
    target, corpus = TARGETS[name], directory / "corpus"
    corpus.mkdir(exist_ok=True)
    for index, seed in enumerate(target.seeds()):
        (corpus / f"seed-{index}").write_bytes(seed)
    gc.freeze()

    last_input = directory / "findings/last-input"
    descriptor = os.open(last_input, os.O_WRONLY | os.O_CREAT)
    resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES, MEMORY_BYTES))
    faulthandler.enable()

    def run_one_input(data: bytes) -> None:
        os.ftruncate(descriptor, os.pwrite(descriptor, data, 0))
        signal.alarm(HANG_SECONDS)
        try:
            check(target.run, data)
            if data and zlib.crc32(data) % INFLATE_EVERY == 0:
                data = inflate_input(data)
                check(target.run, data)
        except Exception as error:
            save(directory / "findings", data, error)

    runs = engine.run(run_one_input, corpus, Path(control_plane.__file__).parent, seconds)
    last_input.unlink()
    print(f"executions: {runs}")


def run_and_report_target(name: str, seconds: int, output: Path) -> bool:
    """Runs one target and prints its result. Returns whether it passed."""
    findings, log = output / name / "findings", output / name / "log"
    shutil.rmtree(findings, ignore_errors=True)
    findings.mkdir(parents=True)
    command = [sys.executable, "-m", "tests.fuzz", "--worker", f"--seconds={seconds}", f"--output={output}"]
    before = os.times()
    with log.open("w") as file:
        code = subprocess.run(["nice", *command, name], stdout=file, stderr=file).returncode
    cpu_seconds = sum(os.times()[2:4]) - sum(before[2:4])
    runs = re.search(r"executions: (\d+)", log.read_text(errors="replace"))
    crashes = sorted(path for path in findings.iterdir() if path.suffix != ".txt")
    print(
        f"{name}: {cpu_seconds:.0f} CPU seconds, {runs[1] if runs else 0} executions, {len(crashes)} findings"
    )
    for path in crashes:
        print(f"  {path}")
    if code:
        print(f"  the fuzzer exited with code {code}; see {log}")
    sys.stdout.flush()
    return not code and not crashes


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("targets", nargs="*", help="default: all")
    parser.add_argument("--seconds", type=int, default=120, help="for each target")
    parser.add_argument("--output", type=Path, default=Path(".cache/fuzz"))
    parser.add_argument("--worker", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.seconds < 1:
        parser.error("--seconds must be at least 1")
    if arguments.worker:
        fuzz(arguments.targets[0], arguments.seconds, arguments.output / arguments.targets[0])
        return 0
    if unknown := set(arguments.targets) - set(TARGETS):
        parser.error(f"unknown target {min(unknown)}; choose from {', '.join(TARGETS)}")
    passed = [
        run_and_report_target(name, arguments.seconds, arguments.output)
        for name in arguments.targets or TARGETS
    ]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
