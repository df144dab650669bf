"""Measures the tests with a seeded sample of cosmic-ray's mutants, in a copy of the checkout.

The mutants are one-line bugs in the code that decides to delete, evict, revert, restore or authorize.
`make mutate` runs this script in an environment that has cosmic-ray, and the tests in .venv, in a sandbox.
"""

from __future__ import annotations

import argparse
import ast
import itertools
import os
import random
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from cosmic_ray import commands, mutating, plugins, work_db
from cosmic_ray.work_item import MutationSpec, TestOutcome

ROOT = Path(__file__).resolve().parents[1]
_API, _KCM = "control_plane/apiserver", "control_plane/controller_manager"
_KUBELET, _OPERATIONS = "control_plane/node/kubelet", "kubeforge/operations"


def _modules(directory: str, names: str) -> list[str]:
    return [f"{directory}/{name}.py" for name in names.split()]


#: For each area: its modules, and the quick tests that should notice a bug in them.
AREAS = {
    "authorization": (
        _modules(f"{_API}/authorization", "rbac rules node node_graph escalation union abac"),
        [f"tests/unit/{_API}/authorization"],
    ),
    "api-deletion": (
        _modules(f"{_API}/registry", "deletion subresources/eviction subresources/namespace_deletion"),
        [
            f"tests/unit/{_API}/registry/test_registry_decisions.py",
            f"tests/unit/{_API}/registry/subresources",
            "tests/component/apiserver/registry",
        ],
    ),
    "controllers": (
        [
            *_modules(f"{_KCM}/lifecycle", "garbage_collector namespace pod_gc ttl_after_finished"),
            *_modules(_KCM, "node/taint_eviction workload/statefulset_pvc_retention"),
        ],
        [f"tests/unit/{_KCM}"],
    ),
    "kubelet": (
        _modules(_KUBELET, "eviction eviction_order eviction_thresholds node/preemption image_gc"),
        [f"tests/unit/{_KUBELET}/node", f"tests/unit/{_KUBELET}/runtime/test_gc.py"],
    ),
    "preemption": (
        _modules("control_plane/scheduler", "preemption"),
        ["tests/unit/control_plane/scheduler"],
    ),
    "files": (
        _modules("control_plane/lib", "files/safe_remove datastore_files/retention"),
        ["tests/unit/control_plane/lib/files", "tests/unit/control_plane/services/backup"],
    ),
    "restore": (
        _modules(f"{_OPERATIONS}/backup", "restored_objects restored_nodes restored_access"),
        [f"tests/unit/{_OPERATIONS}/backup"],
    ),
    "removal": (
        [
            *_modules(f"{_OPERATIONS}/membership", "removal_plan quorum_check"),
            *_modules("kubeforge/workflows/watch", "removal_guard repair_policy"),
        ],
        [f"tests/unit/{_OPERATIONS}/membership", "tests/unit/kubeforge/workflows/watch/test_health.py"],
    ),
    "pruning": (
        _modules("kubeforge/stages", "addons/pruning builtin_objects/pruning builtin_objects/drain"),
        ["tests/unit/kubeforge/stages/addons", "tests/unit/kubeforge/stages/builtin_objects"],
    ),
    "rollback": (
        _modules(f"{_OPERATIONS}/upgrade", "rollback kubernetes_rollback wave_outcomes"),
        [f"tests/unit/{_OPERATIONS}/upgrade"],
    ),
}
#: Operators that change a decision. Others mostly hit annotations, or give equivalent code (`==` to `is`).
_OPERATORS = re.compile(
    r"core/(AddNot|ReplaceAndWithOr|ReplaceOrWithAnd|ReplaceUnaryOperator_Delete_Not|ZeroIterationForLoop"
    r"|ReplaceBreakWithContinue|ReplaceContinueWithBreak"
    r"|ReplaceComparisonOperator_(Eq_NotEq|NotEq_Eq|Is_IsNot|IsNot_Is|Lt_GtE|GtE_Lt|Gt_LtE|LtE_Gt))"
)
_TEST_SECONDS, _SUITE_SECONDS = 30, 600
_MAX_BYTES = 2 * 2**30


def copy_checkout(target: Path) -> None:
    listing = subprocess.check_output(["git", "ls-files", "-z", "-co", "--exclude-standard"], cwd=ROOT)
    for name in filter(None, os.fsdecode(listing).split("\0")):
        if (ROOT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy2(ROOT / name, target / name)
    for name in (".venv", ".cache"):
        (target / name).symlink_to(ROOT / name)


def mutants_of(area: str) -> Iterator[tuple[str, MutationSpec]]:
    with work_db.use_db(f"{area}.sqlite") as database:
        commands.init([Path(module) for module in AREAS[area][0]], database, {})
        mutations = [item.mutations[0] for item in database.work_items]
    for mutation in sorted(mutations, key=lambda m: (m.module_path, m.operator_name, m.occurrence)):
        if _OPERATORS.fullmatch(mutation.operator_name):
            yield area, mutation


def is_valid(mutation: MutationSpec) -> bool:
    """Whether the mutant is Python. `if not name := ...` is not, and would count as caught."""
    operator = plugins.get_operator(mutation.operator_name)()
    try:
        ast.parse(mutating.mutate_code(mutation.module_path.read_text(), operator, mutation.occurrence))
    except SyntaxError:
        return False
    return True


def sandbox_command() -> list[str]:
    """Returns the words before a command that can write only to temporary directories of its own.

    It has no capabilities and no network, sees no other process, and ends with this script.
    """
    copy, bytecode = Path.cwd(), Path.cwd() / ".bytecode"
    bytecode.mkdir(exist_ok=True)
    words = [
        *("prlimit", f"--data={_MAX_BYTES}", "bwrap", "--unshare-all", "--die-with-parent", "--new-session"),
        *("--cap-drop", "ALL", "--ro-bind", "/", "/", "--dev", "/dev", "--proc", "/proc"),
        *("--remount-ro", "/proc", "--tmpfs", "/run"),
        *(word for path in ("/tmp", "/var/tmp") for word in ("--size", _MAX_BYTES, "--tmpfs", path)),
        *("--ro-bind", ROOT, ROOT, "--ro-bind", copy, copy, "--bind", bytecode, bytecode),
        *("env", "-i", f"PATH={os.environ['PATH']}", "HOME=/tmp", "LANG=C.UTF-8"),
        "HYPOTHESIS_STORAGE_DIRECTORY=/tmp/hypothesis",
        f"PYTHONPYCACHEPREFIX={bytecode}",
        f"PYTHONPATH={copy}",  # .venv would import the original.
    ]
    return list(map(str, words))


def pytest_command(area: str, *variables: str) -> list[str]:
    options = ["-qx", "-p", "no:cacheprovider", f"--timeout={_TEST_SECONDS}", "-m", "tier1"]
    return [*sandbox_command(), *variables, ".venv/bin/pytest", *options, *AREAS[area][1]]


def is_caught(area: str, mutation: MutationSpec) -> bool:
    """Runs the area's tests with the mutant, and prints the outcome."""
    # Cached bytecode of one mutant could pass for the next one's.
    command = pytest_command(area, "PYTHONDONTWRITEBYTECODE=1")
    result = mutating.mutate_and_test([mutation], shlex.join(command), _SUITE_SECONDS)
    if result.test_outcome not in (TestOutcome.KILLED, TestOutcome.SURVIVED):
        sys.exit(f"cosmic-ray could not test {mutation}:\n{result.output}")
    caught = result.test_outcome == TestOutcome.KILLED
    place = f"{mutation.module_path}:{mutation.start_pos[0]}"
    failed_tests = re.findall(r"^(?:FAILED|ERROR) \S*/(test_[^\s\[]+)", result.output, re.MULTILINE)
    print("caught  " if caught else "SURVIVED", place, mutation.operator_name, *failed_tests[:1], flush=True)
    if not caught:
        print(*re.findall(r"^[-+] .*", result.diff, re.MULTILINE), sep="\n", flush=True)
    return caught


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, default=60, help="the size of the sample")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--areas", nargs="+", choices=AREAS, default=list(AREAS))
    options = parser.parse_args()
    if not shutil.which("bwrap"):
        sys.exit("A mutant can do anything, so its tests need a sandbox. Install the package bubblewrap.")
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda *_: sys.exit("Interrupted."))  # Removes the copy.
    with tempfile.TemporaryDirectory() as directory:
        copy_checkout(Path(directory))
        os.chdir(directory)
        mutants = [mutant for area in options.areas for mutant in mutants_of(area)]
        random.Random(options.seed).shuffle(mutants)
        sample = list(itertools.islice((mutant for mutant in mutants if is_valid(mutant[1])), options.count))
        for area in sorted({area for area, _ in sample}):
            result = subprocess.run(pytest_command(area), capture_output=True, text=True, check=False)
            if result.returncode:
                sys.exit(
                    f"The tests of {area} fail without a mutant:\n{result.stdout[-3000:]}{result.stderr}"
                )
        caught = sum(is_caught(*mutant) for mutant in sample)
    print(f"The tests caught {caught} of {len(sample)} mutants, sampled from {len(mutants)}.")


if __name__ == "__main__":
    main()
