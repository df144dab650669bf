"""Adapts Helm's records, so that Helm can upgrade a restored release and acts only on it. No I/O."""

import base64
import gzip
from collections.abc import Collection
from typing import Any

import msgspec

from control_plane.api import meta
from control_plane.api.meta import Object
from kubeforge import helm_records
from kubeforge.backups.partial import adapting, model

_PENDING = ("pending-install", "pending-upgrade", "pending-rollback")


def adapt(obj: Object, request: model.Request, namespaced: Collection[model.Kind]) -> None:
    """Change `obj` if it is a record that needs it.

    A pending revision would block Helm forever. Under another name, a record lists only the objects of its
    own namespace, because `helm uninstall` would otherwise delete the original's.

    Raises: helm_records.Malformed.
    """
    kind, labels = model.kind_of(model.key_of(obj)), meta.labels_of(obj)
    is_pending, is_secret = labels.get("status") in _PENDING, kind == model.SECRET
    is_record = labels.get("owner") == "helm" and (is_secret or kind == ("", "ConfigMap"))
    if not (is_record and (is_pending or request.is_renamed) and (obj.get("data") or {}).get("release")):
        return
    packed = obj["data"]["release"]
    content = helm_records.unpack(base64.b64decode(packed) if is_secret else packed.encode())
    record, fields = helm_records.decode(content), msgspec.json.decode(content, type=dict[str, msgspec.Raw])
    changes: dict[str, Any] = {}
    try:
        if is_pending:
            info = msgspec.json.decode(fields.get("info", b"{}"), type=dict[str, msgspec.Raw])
            changes["info"] = {**info, "status": "failed", "description": "interrupted"}
            obj["metadata"]["labels"]["status"] = "failed"
        if request.is_renamed:
            changes |= {"namespace": request.target, "manifest": _move(record.manifest, request, namespaced)}
        if request.is_renamed and record.hooks:
            helm_records.parse_objects(*(hook.manifest for hook in record.hooks))  # It bounds their sum.
            hooks = msgspec.json.decode(fields["hooks"], type=list[dict[str, msgspec.Raw]])
            changes["hooks"] = [
                {**raw, "manifest": manifest}
                for raw, hook in zip(hooks, record.hooks, strict=True)
                if (manifest := _move(hook.manifest, request, namespaced))
            ]
    except (msgspec.DecodeError, AttributeError, TypeError) as error:
        raise helm_records.Malformed(error) from error
    text = base64.b64encode(gzip.compress(msgspec.json.encode(fields | changes), mtime=0))
    obj["data"]["release"] = (base64.b64encode(text) if is_secret else text).decode()


def _move(manifest: str, request: model.Request, namespaced: Collection[model.Kind]) -> str:
    documents = []
    for obj in helm_records.parse_objects(manifest):
        is_own = meta.namespace_of(obj) in ("", request.namespace) and "items" not in obj
        if is_own and model.kind_of(model.key_of(obj)) in namespaced:
            adapting.rename(obj, request.namespace, request.target)
            documents.append(f"---\n{msgspec.json.encode(obj).decode()}\n")
    return "".join(documents)
