"""Gives the nodes the credentials that releases before 0.6 expect, for a rollback to one of them.

Their CSR approver renews kube-proxy's certificate only if it names no node. Their controllers send traffic to
the gateway on every node, and never update the subjects of its RoleBindings.
"""

import contextlib
import datetime
from collections.abc import Collection
from string.templatelib import Template

from control_plane.api import errors as api_errors
from control_plane.api import meta, node_credentials, resources
from control_plane.client import rest
from kubeforge import api_session, errors, fan_out
from kubeforge.config import software
from kubeforge.inventory import connection, model
from kubeforge.pki import issuing as pki
from kubeforge.ssh import client as ssh
from kubeforge.state import local as states

_FIRST_WITH_NODE_CREDENTIALS = (0, 6)
_DIRECTORY = "/etc/kubernetes"
_GATEWAY_OBJECTS = "app.kubernetes.io/managed-by=kubeforge-gateway"
_ALL_GATEWAYS = [{"apiGroup": "rbac.authorization.k8s.io", "kind": "Group", "name": "system:gateways"}]


def _replace_script(directory: str, name: str, size: int) -> Template:
    # The copy keeps the file's owner and mode.
    return t"""set -e
cd {directory}
[ -e {name} ] || {{ cat >/dev/null; exit 0; }}
umask 077
cp -p {name} .{name}.new
cat >.{name}.new
[ "$(wc -c <.{name}.new)" -eq {size} ]
sync .{name}.new
mv .{name}.new {name}
"""


def are_needed_by(release: str) -> bool:
    return software.parse_version(release) < _FIRST_WITH_NODE_CREDENTIALS


def refuse_confined_gateway(
    inventory: model.Inventory, state: states.ClusterState, release: str, *, is_upgrade_complete: bool
) -> None:
    """Refuse while the inventory or the cluster limits the gateway to some nodes.

    The remedy for the cluster is `up`. So it does not count if the API is down, or if some machines run
    `release`: then `up` is what has failed, or it would undo an interrupted rollback.

    Raises: errors.StateError.
    """

    async def read_record(api: rest.Client) -> meta.Object:
        return await api.get(
            resources.CONFIG_MAPS, node_credentials.MACHINES_CONFIG_MAP, node_credentials.NAMESPACE
        )

    if not inventory.settings.gateway.enabled:
        return
    is_confined = inventory.confined_gateways is not None
    if not is_confined and is_upgrade_complete:
        with contextlib.suppress(api_session.ApiError):
            record = api_session.run(state, read_record, patience=api_session.Patience.BRIEF)
            is_confined = node_credentials.GATEWAYS_KEY in (record.get("data") or {})
    if is_confined:
        raise errors.StateError(
            f"gateway.node_selector limits the gateway to some nodes, but {release} sends its traffic to "
            "all of them",
            hint="nothing was changed; remove gateway.node_selector, run kubeforge up, and then roll back. "
            "If up cannot finish, roll back without it, and then run the older release's up",
        )


def issue_proxy_certificates(
    inventory: model.Inventory, state: states.ClusterState, names: Collection[str]
) -> None:
    """Replace kube-proxy's certificates in the state. The next upgrade finds them there, and revokes them.

    Raises: errors.StateError when the CA is damaged.
    """
    pki.issue_shared_proxy_certificates(inventory, state, names, datetime.datetime.now(datetime.UTC))


def send_proxy_certificates(
    inventory: model.Inventory, state: states.ClusterState, names: Collection[str]
) -> None:
    """Copy kube-proxy's kubeconfig from the state to the nodes `names`, before the rollback restarts it.

    Raises: errors.ConvergeError.
    """

    def send(machine: model.Machine) -> None:
        path = state.machines_dir / machine.name / pki.PROXY_KUBECONFIG
        if not path.exists():
            return
        script = _replace_script(_DIRECTORY, path.name, path.stat().st_size)
        try:
            with ssh.connect(machine, state.known_hosts) as client:
                ssh.run_as_root(client, machine, script, path.read_text())
        except ssh.Unreachable as error:
            raise errors.ConvergeError(
                f"kube-proxy's certificate cannot be replaced: {error}", hint=error.hint
            ) from error

    nodes = [machine for machine in inventory.cluster if machine.name in names]
    fan_out.run(send, nodes, limit=connection.parallel_connections(inventory))


def admit_all_gateways(inventory: model.Inventory, state: states.ClusterState) -> None:
    """Undo the gateway's confinement, which remains if no `up` could do that before the rollback.

    Raises: api_session.ApiError.
    """

    async def patch_objects(api: rest.Client) -> None:
        await _patch_if_exists(
            api,
            resources.CONFIG_MAPS,
            meta.ObjectKey(namespace=node_credentials.NAMESPACE, name=node_credentials.MACHINES_CONFIG_MAP),
            {"data": {node_credentials.GATEWAYS_KEY: None}},
        )
        for binding in (await api.list(resources.ROLE_BINDINGS, label_selector=_GATEWAY_OBJECTS)).items:
            if _names_only_nodes(binding):
                patch = {"metadata": {"uid": meta.uid_of(binding)}, "subjects": _ALL_GATEWAYS}
                await _patch_if_exists(api, resources.ROLE_BINDINGS, meta.key_of(binding), patch)

    if inventory.settings.gateway.enabled:
        api_session.run(
            state,
            patch_objects,
            doing="checking the gateway's RoleBindings after the rollback",
            hint="all machines are rolled back. If gateway.node_selector was set, make the group "
            f"system:gateways the subject of these: kubectl get rolebindings -A -l {_GATEWAY_OBJECTS}",
            repeatable=True,
        )


def _names_only_nodes(binding: meta.Object) -> bool:
    subjects = binding.get("subjects") or ()
    return all(subject["name"].startswith(node_credentials.GATEWAY_USER_PREFIX) for subject in subjects)


async def _patch_if_exists(
    api: rest.Client, resource: resources.GroupVersionResource, key: meta.ObjectKey, patch: meta.Object
) -> None:
    try:
        await api.patch(resource, key.name, patch, key.namespace)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error) and not api_errors.is_conflict(error):
            raise
