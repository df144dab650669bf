"""Names the generated sequences. A name such as ``job-17`` is also the sequence's seed."""

import random

from tests.parity.controllers import endpoints, nodes, volumes, workloads
from tests.parity.controllers.steps import Sequence

#: Each generator, and its number of sequences in a hundred.
GENERATORS = {
    "deployment": (workloads.deployment_sequence, 10),
    "replicaset": (workloads.replica_set_sequence, 7),
    "statefulset": (workloads.stateful_set_sequence, 11),
    "daemonset": (workloads.daemon_set_sequence, 8),
    "job": (workloads.job_sequence, 14),
    "cronjob": (workloads.cron_job_sequence, 5),
    "pdb": (workloads.pdb_sequence, 5),
    "garbage": (workloads.garbage_collection_sequence, 4),
    "binding": (volumes.volume_binding_sequence, 9),
    "ephemeral": (volumes.ephemeral_volume_sequence, 2),
    "attachment": (volumes.attach_detach_sequence, 4),
    "disk": (volumes.shared_disk_sequence, 3),
    "node": (nodes.life_cycle, 7),
    "endpoints": (endpoints.selected_pods, 7),
    "mirroring": (endpoints.mirroring, 4),
}


def sequence_names(hundreds: range) -> list[str]:
    return [
        f"{area}-{hundred * share + number}"
        for hundred in hundreds
        for area, (_, share) in GENERATORS.items()
        for number in range(share)
    ]


def generate_sequence(name: str) -> Sequence:
    generator, _ = GENERATORS[name.partition("-")[0]]
    return generator(random.Random(name))
