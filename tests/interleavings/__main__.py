"""Runs interleavings, and prints each failure with the command that replays it. See README.md."""

import argparse
import os
import random
import re
import shlex
import sys
import tempfile
from pathlib import Path

from tests.interleavings import accepted, scenarios
from tests.interleavings.explorer import Case, Explorer, Result

_COMMAND = ".venv/bin/python -m tests.interleavings"
#: The order of sets must be the same in every run, and NumPy's threads would not survive a fork.
_ENVIRONMENT = {"PYTHONHASHSEED": "0", "OPENBLAS_NUM_THREADS": "1"}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog=_COMMAND, description=__doc__)
    parser.add_argument("scenarios", nargs="?", default="", help="a regex for the names of scenarios")
    parser.add_argument("--cases", default="", metavar="REGEX", help="selects cases by their names")
    parser.add_argument("--sample", type=int, metavar="N", help="runs N random cases of each scenario")
    parser.add_argument("--seed", default="1", help="selects the sample")
    parser.add_argument("--also", nargs="+", default=[], metavar="CASE", help="adds cases to the sample")
    parser.add_argument("--replay", nargs="+", metavar="CASE", help="runs these cases, and prints all steps")
    return parser.parse_args()


def report(result: Result, *, with_trace: bool) -> str:
    """Prints a result, and returns whether it has `passed`, is `accepted` or has `failed`."""
    problems = [text for text in result.problems if not accepted.reason(str(result.case), text)]
    if with_trace:
        print(f"=== {result.case}", *result.trace, sep="\n")
        for text in result.problems:
            if reason := accepted.reason(str(result.case), text):
                print(f"accepted: {text}\n    {reason}")
    if problems:
        print(f"FAILED {_COMMAND} --replay {shlex.quote(str(result.case))}", *problems, sep="\n    ")
    return "failed" if problems else "accepted" if result.problems else "passed"


def main() -> int:
    arguments = parse_arguments()
    replays = [Case(*text.split("|")) for text in arguments.replay or ()]
    explored = [name for name in scenarios.SCENARIOS if not replays and re.search(arguments.scenarios, name)]
    named = replays + [Case(*text.split("|")) for text in arguments.also]
    names = dict.fromkeys([*explored, *(case.scenario for case in named)])
    if not names or not names.keys() <= scenarios.SCENARIOS.keys():
        sys.exit(f"There is no such scenario. Choose from: {', '.join(scenarios.SCENARIOS)}.")
    outcomes: list[str] = []
    with tempfile.TemporaryDirectory() as directory:
        explorer = Explorer(Path(directory))
        for name in names:
            scenario = scenarios.SCENARIOS[name]
            result, cases, work = explorer.run_undisturbed(scenario)
            if not cases:
                result.problems.append("the component makes no call")
            selected = [case for case in cases if re.search(arguments.cases, str(case))]
            if name not in explored:
                selected = []
            elif arguments.sample is not None:
                # Unlike `random.sample`, this picks the same cases when a component's other calls change.
                selected.sort(key=lambda case: random.Random(f"{arguments.seed} {case}").random())
                del selected[arguments.sample :]
            selected += [case for case in named if case.scenario == name and case.fault]
            new_outcomes = [report(result, with_trace=Case(name) in replays)]
            if selected and new_outcomes != ["failed"]:
                results = explorer.run_cases(scenario, selected, work)
                new_outcomes += [report(result, with_trace=bool(replays)) for result in results]
            print(
                f"{name} has {len(cases)} cases and one undisturbed run: {_tally(new_outcomes)}", flush=True
            )
            outcomes += new_outcomes
    print(f"total: {_tally(outcomes)}", flush=True)
    return int("failed" in outcomes)


def _tally(outcomes: list[str]) -> str:
    return ", ".join(f"{outcomes.count(outcome)} {outcome}" for outcome in ("passed", "accepted", "failed"))


if __name__ == "__main__":
    if not _ENVIRONMENT.items() <= os.environ.items():
        os.execve(sys.executable, [sys.executable, *sys.orig_argv[1:]], os.environ | _ENVIRONMENT)
    os._exit(main())  # The API server's tasks are still waiting.
