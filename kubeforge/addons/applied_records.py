"""Records applied add-ons in the cluster, so that any admin host can continue from there.

Each record is a Secret in kube-system, because a short password could be guessed from the checksum of a
chart's values.
"""

import base64

import msgspec

from control_plane.api import errors as api_errors
from control_plane.api.meta import Object
from control_plane.api.resources import SECRETS
from control_plane.client import rest
from kubeforge.addons import objects
from kubeforge.addons.objects import Key

_TYPE = "kubeforge.io/addon"
NAMESPACE = "kube-system"
_PREFIX = "kubeforge-addon-"


class AppliedRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The record of an applied add-on.

    `place` is its position in the list, and `objects` are those it may have created. A chart's release is in
    `namespace`, last changed at `revision`. `unfinished` marks an interrupted run; otherwise `digest`
    identifies what was applied. `jobs` has the checksums of Jobs that delete themselves, and
    `uninstall_hooks` those of the hooks that the chart really had, as does `protected_objects` for
    the objects that a rollback may apply.
    """

    name: str
    source: str
    place: int = 0
    namespace: str = ""
    objects: tuple[Key, ...] = ()
    digest: str = ""
    chart: str = ""
    revision: int = 0
    unfinished: bool = False
    jobs: dict[str, str] = {}
    uninstall_hooks: tuple[str, ...] = ()
    protected_objects: tuple[str, ...] = ()

    def is_fully_applied(self, digest: str) -> bool:
        """Return whether the add-on with this digest was applied completely."""
        return not self.unfinished and self.digest == digest


async def read(api: rest.Client) -> dict[str, AppliedRecord]:
    """Return the records by add-on name, in list order."""
    secrets = (await api.list(SECRETS, NAMESPACE, field_selector=f"type={_TYPE}")).items
    records = [
        msgspec.json.decode(base64.b64decode(secret["data"]["note"]), type=AppliedRecord)
        for secret in secrets
    ]
    return {record.name: record for record in sorted(records, key=lambda record: record.place)}


async def write(api: rest.Client, record: AppliedRecord) -> None:
    secret: Object = {
        "apiVersion": "v1",
        "kind": "Secret",
        "type": _TYPE,
        "metadata": {
            "name": _PREFIX + record.name,
            "namespace": NAMESPACE,
            "labels": {objects.LABEL: record.name},
        },
        "data": {"note": base64.b64encode(msgspec.json.encode(record)).decode()},
    }
    try:
        await api.update(SECRETS, secret)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
        await api.create(SECRETS, secret)


async def delete_record(api: rest.Client, name: str) -> None:
    try:
        await api.delete(SECRETS, _PREFIX + name, NAMESPACE)
    except api_errors.StatusError as error:
        if not api_errors.is_not_found(error):
            raise
