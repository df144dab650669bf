"""Creates kubeconfigs and role bindings for test users with limited permissions.

A user is written as ``ana=view`` or ``ci:builders=edit@team-a``: a name, optional groups, a ClusterRole and
an optional namespace. A user without a role has only the permissions that the manifests grant.
"""

import re
from pathlib import Path

import msgspec

from control_plane.api import errors
from control_plane.api.resources import GroupVersionResource
from control_plane.client.rest import Client
from control_plane.dev import credentials

_NAME = re.compile(r"^[\w.@-]+$")
_GROUP = "rbac.authorization.k8s.io"
_EVERYWHERE = GroupVersionResource(_GROUP, "v1", "clusterrolebindings", "ClusterRoleBinding", False)
_IN_NAMESPACE = GroupVersionResource(_GROUP, "v1", "rolebindings", "RoleBinding")


class User(msgspec.Struct, frozen=True, kw_only=True):
    """A test user and the ClusterRole to bind it to."""

    name: str
    groups: tuple[str, ...] = ()
    role: str = ""
    namespace: str = ""


def parse(text: str) -> User:
    """Parses ``NAME[:GROUP...][=CLUSTERROLE[@NAMESPACE]]``.

    Raises: ValueError.
    """
    identity, _, binding = text.partition("=")
    name, *groups = identity.split(":")
    role, separator, namespace = binding.partition("@")
    if not _NAME.match(name) or (separator and not (role and namespace)):
        raise ValueError(f"{text!r}: expected NAME[:GROUP...][=CLUSTERROLE[@NAMESPACE]]")
    return User(name=name, groups=tuple(groups), role=role, namespace=namespace)


def write_kubeconfig(user: User, pki: credentials.CertificateAuthority, server: str, directory: Path) -> Path:
    """Issues the user's certificate and writes ``folder/NAME.conf``."""
    directory.mkdir(mode=0o700, exist_ok=True)
    path = directory / f"{user.name}.conf"
    certificate, key = pki.issue_certificate(user.name, *user.groups)
    credentials.write_private_file(
        path, credentials.build_kubeconfig(server, pki.certificate_pem, certificate, key, user.namespace)
    )
    return path


async def create_role_binding(client: Client, user: User) -> None:
    """Binds the user to its role, if it has one.

    Raises: StatusError, Unavailable.
    """
    if not user.role:
        return
    resource = _IN_NAMESPACE if user.namespace else _EVERYWHERE
    binding = {
        "apiVersion": resource.api_version,
        "kind": resource.kind,
        "metadata": {"name": f"kubeforge-dev:{user.name}"},
        "roleRef": {"apiGroup": _GROUP, "kind": "ClusterRole", "name": user.role},
        "subjects": [{"apiGroup": _GROUP, "kind": "User", "name": user.name}],
    }
    try:
        await client.create(resource, binding, user.namespace)
    except errors.StatusError as error:
        if not errors.is_already_exists(error):
            raise
