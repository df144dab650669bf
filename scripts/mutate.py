"""Measures the tests with a seeded sample of cosmic-ray's mutants, in a copy of the checkout.

The mutants are one-line bugs in the code that decides to delete, evict, revert, restore or authorize.
`make mutate` runs this script in an environment that has cosmic-ray, and the tests in .venv.
"""

from __future__ import annotations

import argparse
import os
import random
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from cosmic_ray import commands, mutating, work_db
from cosmic_ray.work_item import MutationSpec, TestOutcome

ROOT = Path(__file__).resolve().parents[1]
_API, _KCM = "control_plane/apiserver", "control_plane/controller_manager"
#: For each area: its modules, and the tests that should notice a bug in them, the quickest first. Code that
#: deletes files is left out, because a mutant of it could delete anything on this computer.
AREAS = {
    "authorization": (
        [f"{_API}/authorization/{name}.py" for name in ("rbac", "rules", "node", "escalation", "union")],
        [f"tests/unit/{_API}/authorization", f"tests/unit/{_API}", "tests/component/apiserver"],
    ),
    "api-deletion": (
        [f"{_API}/registry/deletion.py", f"{_API}/registry/subresources/eviction.py"],
        [f"tests/unit/{_API}/registry", "tests/component/apiserver/registry"],
    ),
    "controllers": (
        [
            *(f"{_KCM}/lifecycle/{name}.py" for name in ("garbage_collector", "pod_gc")),
            f"{_KCM}/node/taint_eviction.py",
            f"{_KCM}/workload/statefulset_pvc_retention.py",
        ],
        [f"tests/unit/{_KCM}", "tests/component/controller_manager"],
    ),
    "kubelet": (
        [f"control_plane/node/kubelet/{name}.py" for name in ("eviction_order", "eviction_thresholds")],
        ["tests/unit/control_plane/node/kubelet/node", "tests/unit/control_plane/node/kubelet"],
    ),
    "restore": (
        [f"kubeforge/operations/backup/{name}.py" for name in ("restored_objects", "restored_nodes")],
        ["tests/unit/kubeforge/operations/backup"],
    ),
    "removal": (
        ["kubeforge/operations/membership/removal_plan.py", "kubeforge/stages/addons/pruning.py"],
        ["tests/unit/kubeforge/operations/membership", "tests/unit/kubeforge/stages/addons"],
    ),
    "rollback": (
        [f"kubeforge/operations/upgrade/{name}.py" for name in ("rollback", "kubernetes_rollback")],
        ["tests/unit/kubeforge/operations/upgrade"],
    ),
}
#: Operators that change a decision. Others mostly hit annotations, or give equivalent code (`==` to `is`).
_OPERATORS = re.compile(
    r"core/(AddNot|ReplaceAndWithOr|ReplaceOrWithAnd|ReplaceUnaryOperator_Delete_Not|ZeroIterationForLoop"
    r"|ReplaceBreakWithContinue|ReplaceContinueWithBreak"
    r"|ReplaceComparisonOperator_(Eq_NotEq|NotEq_Eq|Is_IsNot|IsNot_Is|Lt_GtE|GtE_Lt|Gt_LtE|LtE_Gt))"
)
_SUITE_SECONDS = 3600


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


def pytest_command(area: str) -> list[str]:
    return [".venv/bin/pytest", "-qx", "--timeout=120", "-m", "tier1", *AREAS[area][1]]


def is_caught(area: str, mutation: MutationSpec) -> bool:
    """Runs the area's tests with the mutant, and prints the outcome."""
    result = mutating.mutate_and_test([mutation], shlex.join(pytest_command(area)), _SUITE_SECONDS)
    if result.test_outcome not in (TestOutcome.KILLED, TestOutcome.SURVIVED):
        sys.exit(f"cosmic-ray could not test {mutation}:\n{result.output}")
    caught = result.test_outcome == TestOutcome.KILLED
    place = f"{mutation.module_path}:{mutation.start_pos[0]}"
    print("caught  " if caught else "SURVIVED", place, mutation.operator_name, flush=True)
    if not caught:
        print(*re.findall(r"^[-+] .*", result.diff, re.MULTILINE), sep="\n", flush=True)
    return caught


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, default=60, help="the size of the sample")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--areas", nargs="+", choices=AREAS, default=list(AREAS))
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        copy_checkout(Path(directory))
        os.chdir(directory)
        os.environ["PYTHONPATH"] = directory  # .venv would import the original.
        mutants = [mutant for area in options.areas for mutant in mutants_of(area)]
        sample = random.Random(options.seed).sample(mutants, min(options.count, len(mutants)))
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
