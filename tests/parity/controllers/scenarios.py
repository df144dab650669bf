"""Names the generated sequences. A name such as ``job-17`` is also the sequence's seed."""

from __future__ import annotations

import random

from tests.parity.controllers import endpoints, nodes, volumes, workloads
from tests.parity.controllers.steps import Sequence

#: Each generator, and its number of sequences in a hundred.
GENERATORS = {
    "deployment": (workloads.deployment, 11),
    "replicaset": (workloads.replica_set, 7),
    "statefulset": (workloads.stateful_set, 11),
    "daemonset": (workloads.daemon_set, 8),
    "job": (workloads.job, 16),
    "cronjob": (workloads.cron_job, 5),
    "pdb": (workloads.disruption_budget, 5),
    "garbage": (workloads.garbage, 4),
    "binding": (volumes.binding, 9),
    "ephemeral": (volumes.ephemeral, 2),
    "attachment": (volumes.attachment, 4),
    "node": (nodes.life_cycle, 7),
    "endpoints": (endpoints.selected_pods, 7),
    "mirroring": (endpoints.mirroring, 4),
}


def names(hundreds: range) -> list[str]:
    return [
        f"{area}-{hundred * share + number}"
        for hundred in hundreds
        for area, (_, share) in GENERATORS.items()
        for number in range(share)
    ]


def generate(name: str) -> Sequence:
    generator, _ = GENERATORS[name.partition("-")[0]]
    return generator(random.Random(name))
