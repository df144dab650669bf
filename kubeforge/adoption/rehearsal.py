"""Describes the rehearsal of an adoption, with the etcd credentials and keys of the running API server."""

from collections.abc import Sequence
from pathlib import Path

from control_plane.lib.datastore_files import snapshot
from kubeforge import errors
from kubeforge.adoption import machines
from kubeforge.inventory import model
from kubeforge.rehearsal import configuration, runner


def prepare_rehearsal(
    inventory: model.Inventory, hosts: Sequence[model.Machine], known_hosts: Path
) -> runner.Rehearsal:
    """Return the rehearsal of `inventory`. `hosts` are its control-plane machines, with their SSH settings.

    Raises: errors.MachineError.
    """
    return rehearsal_from_surveys(inventory, [machines.survey_machine(host, known_hosts) for host in hosts])


def rehearsal_from_surveys(
    inventory: model.Inventory, surveys: Sequence[machines.Survey]
) -> runner.Rehearsal:
    """Return the rehearsal for machines that have been read. Raises: errors.MachineError."""
    servers = [
        (machine_survey.machine, server)
        for machine_survey in surveys
        if (server := machine_survey.programs.get("kube-apiserver"))
    ]
    if not servers:
        raise errors.MachineError(["no control-plane machine runs kube-apiserver as a static pod"])
    _, first_survey = servers[0]
    return configuration.build_rehearsal(
        inventory,
        [(machine, _snapshot_source(server)) for machine, server in servers],
        root_ca=first_survey.flag_file_content("client-ca-file"),
        encryption_config=first_survey.flag_file_content("encryption-provider-config"),
        adoption=True,
    )


def _snapshot_source(server: machines.Program) -> snapshot.Source:
    # The files' contents are used, because their paths are those inside the static pod.
    return snapshot.Source(
        endpoints=tuple(",".join(server.flags.get("etcd-servers", ())).split(",")),
        ca=server.flag_file_content("etcd-cafile").decode(errors="replace"),
        certificate=server.flag_file_content("etcd-certfile").decode(errors="replace"),
        key=server.flag_file_content("etcd-keyfile").decode(errors="replace"),
    )
