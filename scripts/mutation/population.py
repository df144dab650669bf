"""Decides which files are product source, and draws a uniform sample of their mutants."""

import hashlib
import itertools
import os
import re
import subprocess
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path

from scripts.mutation import operators
from scripts.mutation.operators import Mutant

GROUPS = ("control_plane", "kubeforge", "playbooks", "roles", "templates")
_GENERATED_OR_TEST = re.compile(r"_pb2(_grpc)?\.py$|/molecule/")
_API, _KCM = "control_plane/apiserver", "control_plane/controller_manager"


def _modules(directory: str, names: str) -> list[str]:
    return [f"{directory}/{name}.py" for name in names.split()]


#: Names for the modules that decide to delete, evict, revert, restore or authorize.
AREAS = {
    "authorization": _modules(f"{_API}/authorization", "rbac rules node node_graph escalation union abac"),
    "api-deletion": _modules(
        f"{_API}/registry", "deletion subresources/eviction subresources/namespace_deletion"
    ),
    "controllers": [
        *_modules(f"{_KCM}/lifecycle", "garbage_collector namespace pod_gc ttl_after_finished"),
        *_modules(_KCM, "node/taint_eviction workload/statefulset_pvc_retention"),
    ],
    "kubelet": _modules(
        "control_plane/node/kubelet", "eviction eviction_order eviction_thresholds node/preemption image_gc"
    ),
    "preemption": _modules("control_plane/scheduler", "preemption"),
    "files": _modules("control_plane/lib", "files/safe_remove datastore_files/retention"),
    "restore": _modules("kubeforge/backups", "restored_objects restored_nodes restored_access"),
    "removal": [
        *_modules("kubeforge/membership", "removal_plan quorum_check"),
        *_modules("kubeforge/watch", "removal_guard repair_policy"),
    ],
    "pruning": _modules("kubeforge", "addons/pruning objects/pruning workloads/drain"),
    "rollback": _modules("kubeforge/rollout", "rollback kubernetes_rollback wave_outcomes"),
}


def checkout_files(root: Path) -> list[str]:
    listing = subprocess.check_output(["git", "ls-files", "-z", "-co", "--exclude-standard"], cwd=root)
    return sorted(name for name in os.fsdecode(listing).split("\0") if (root / name).is_file())


def source_files(root: Path, files: Iterable[str]) -> list[str]:
    """Returns the hand-written product source. A linked file counts once, where it is stored."""
    return [
        name
        for name in files
        if name.partition("/")[0] in GROUPS
        and name.endswith(operators.SUFFIXES)
        and not _GENERATED_OR_TEST.search(name)
        and not (root / name).is_symlink()
    ]


def mutants_in(root: Path, sources: Sequence[str], areas: Iterable[str]) -> list[Mutant]:
    """Returns the mutants of the areas. Each is a name in AREAS, a directory, a file, or FILE:LINE.

    Raises: ValueError, for an area without mutants.
    """
    mutants: dict[Mutant, None] = {}
    for area in areas:
        path, _, line = area.partition(":")
        prefixes = tuple(f"{Path(prefix)}/" for prefix in AREAS.get(area, [path]))
        selected = [
            mutant
            for name in sources
            if f"{name}/".startswith(prefixes)
            for mutant in operators.mutants_of(name, (root / name).read_bytes())
            if line in ("", str(mutant.line))
        ]
        if not selected:
            raise ValueError(f"{area} has no mutants. Give a path in the source, or: {', '.join(AREAS)}.")
        mutants.update(dict.fromkeys(selected))
    return list(mutants)


def sample(root: Path, mutants: Iterable[Mutant], count: int, seed: int) -> list[Mutant]:
    """Draws valid mutants, each with the same probability.

    A mutant's rank depends only on the seed and its place among its file's mutants. So a larger sample
    contains the smaller one, and a change to one file does not reshuffle the others.
    """
    counts: Counter[str] = Counter()

    def rank(mutant: Mutant) -> bytes:
        counts[mutant.path] += 1
        return hashlib.sha256(f"{seed} {mutant.path} {counts[mutant.path]}".encode()).digest()

    valid = (
        mutant
        for mutant in sorted(mutants, key=rank)
        if operators.parses(mutant.path, mutant.apply((root / mutant.path).read_bytes()))
    )
    return list(itertools.islice(valid, count))
