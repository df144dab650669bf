"""Measures the tests: plants a seeded sample of one-line bugs in a copy of the source, one at a time.

`make mutate` runs this script. docs/testing.md describes the method.
"""

import argparse
import difflib
import shutil
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

from scripts.mutation import nearest_tests, population
from scripts.mutation.operators import Mutant
from scripts.mutation.sandbox import Sandbox
from scripts.mutation.verdict import Judge, Verdict, file_of
from tests.support import native_encoder

ROOT = Path(__file__).resolve().parents[1]


def describe(mutant: Mutant, source: bytes, verdict: Verdict) -> str:
    """Names the test that caught a mutant. For a survivor, shows the change and what was run."""
    heading = f"{mutant.path}:{mutant.line} {mutant.operator} ({verdict.seconds:.0f} s)"
    if verdict.caught_by:
        return f"caught   {heading} {verdict.caught_by.partition('[')[0]}"
    difference = difflib.unified_diff(
        source.decode().splitlines(), mutant.apply(source).decode().splitlines(), n=0
    )
    lines = [f"SURVIVED {heading}", *list(difference)[3:]]
    for label, tests in (("passed", verdict.passed), ("cannot run in the sandbox", verdict.unusable)):
        if counts := Counter(map(file_of, dict.fromkeys(tests))):
            files = ", ".join(f"{name.removeprefix('tests/')} ({count})" for name, count in counts.items())
            lines.append(f"{label}: {files}")
    return "\n    ".join(lines)


def summarize(caught: Mapping[Mutant, bool], population_sizes: Mapping[str, int]) -> str:
    lines = []
    for group, size in population_sizes.items():
        outcomes = [outcome for mutant, outcome in caught.items() if mutant.path.startswith(f"{group}/")]
        lines.append(f"{group:<14}{sum(outcomes):>3} of {len(outcomes):>3}, sampled from {size}")
    total = sum(population_sizes.values())
    lines.append(f"The tests caught {sum(caught.values())} of {len(caught)} mutants, sampled from {total}.")
    return "\n".join(lines)


def _prebuilt_encoder() -> dict[Path, Path]:
    """Puts the native encoder into the sandbox's empty cache, so that each run need not compile it."""
    entry = native_encoder.library_path().parent
    return {Path("/tmp/.cache/kubeforge", *entry.parts[-2:]): entry}


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, default=60, help="the size of the sample")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--areas",
        nargs="+",
        default=population.GROUPS,
        help=f"directories, files, FILE:LINE, or these names: {', '.join(population.AREAS)}",
    )
    parser.add_argument("--seconds", type=float, default=30, help="the CPU time of each mutant's tests")
    return parser.parse_args()


def main() -> None:
    options = _parse_arguments()
    if not shutil.which("bwrap"):
        sys.exit("A mutant can do anything, so its tests need a sandbox. Install the package bubblewrap.")
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("Interrupted."))  # Removes the copy.
    files = population.checkout_files(ROOT)
    with tempfile.TemporaryDirectory() as directory:
        sandbox = Sandbox(ROOT, files, Path(directory), _prebuilt_encoder())
        copy = sandbox.copy
        try:
            mutants = population.mutants_in(copy, population.source_files(copy, files), options.areas)
        except ValueError as error:
            sys.exit(str(error))
        index, judge = nearest_tests.Index(copy, files), Judge(sandbox.run, options.seconds)
        caught = {}
        for mutant in population.sample(copy, mutants, options.count, options.seed):
            test_files = index.tests_for(mutant)
            verdict = judge.judge(mutant, test_files, index.functions_for(mutant, test_files))
            caught[mutant] = verdict.caught_by is not None
            print(describe(mutant, (copy / mutant.path).read_bytes(), verdict), flush=True)
    print(summarize(caught, Counter(mutant.path.partition("/")[0] for mutant in mutants)))


if __name__ == "__main__":
    main()
