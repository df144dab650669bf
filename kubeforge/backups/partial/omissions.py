"""Decides which objects of a backup are restored, and why the others are left out. No I/O."""

from collections.abc import Collection, Mapping

from control_plane.api import legacy_tokens, meta
from control_plane.api.meta import Object
from kubeforge.addons.objects import Key
from kubeforge.backups.partial import model, references

SERVICE_ACCOUNT_TOKEN = "kubernetes.io/service-account-token"
_RECREATED = "a controller recreates it"
_REVOKED = "it may bring back a revoked credential"
_RUNS_AGAIN = "it would do its work again"
_BY_KIND: Mapping[model.Kind, str] = {
    ("coordination.k8s.io", "Lease"): "its holder is gone",
    ("storage.k8s.io", "CSIStorageCapacity"): _RECREATED,
    ("certificates.k8s.io", "PodCertificateRequest"): _RECREATED,
    ("snapshot.storage.k8s.io", "VolumeSnapshot"): "it would be a snapshot of other data",
    ("groupsnapshot.storage.k8s.io", "VolumeGroupSnapshot"): "it would be a snapshot of other data",
    ("acme.cert-manager.io", "Order"): _RUNS_AGAIN,
    ("acme.cert-manager.io", "Challenge"): _RUNS_AGAIN,
    ("velero.io", "Backup"): _RUNS_AGAIN,
    ("velero.io", "Restore"): _RUNS_AGAIN,
}
_SLICE_CONTROLLERS = ("endpointslice-controller.k8s.io", "endpointslicemirroring-controller.k8s.io")
_HISTORY = (("apps", "ReplicaSet"), ("apps", "ControllerRevision"))
_ROUTES = ("Gateway", "ListenerSet", "HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute", "UDPRoute")


def select(saved: model.Saved, request: model.Request, existing: Collection[Key]) -> list[Key]:
    """Return what a request covers. Named objects bring what they own and their PVCs, if those are gone."""
    if not request.names:
        return list(saved.objects)
    dependents = dependents_of(saved.objects)
    chosen = dict.fromkeys(key for name in request.names for key in saved.matching(name))
    pending = list(chosen)
    while pending:
        key = pending.pop()
        claims = (model.key_for(model.PVC, name) for name in references.claims(saved.objects[key]))
        for other in (*dependents.get(key, ()), *claims):
            if other in saved.objects and other not in chosen and other not in existing:
                chosen[other] = None
                pending.append(other)
    namespace = model.key_for(model.NAMESPACE, request.namespace)
    return list(chosen if namespace in existing else {namespace: None} | chosen)


def dependents_of(objects: Mapping[Key, Object]) -> dict[Key, list[Key]]:
    dependents = dict[Key, list[Key]]()
    for key, obj in objects.items():
        for owner in model.owners_of(obj):
            dependents.setdefault(owner, []).append(key)
    return dependents


def find(saved: model.Saved, request: model.Request, existing: Collection[Key]) -> dict[Key, str]:
    """Return why objects are left out. `existing` are those that the cluster had before the restore."""
    reasons = {key: "it is excluded" for name in request.excluded for key in saved.matching(name)}
    named = {key for name in request.names for key in saved.matching(name)}
    for key, obj in saved.objects.items():
        reason = _credential_reason(key, obj, existing) or _reason(key, obj, saved, existing)
        is_route = model.kind_of(key) == ("networking.k8s.io", "Ingress") or (
            key.group == references.GATEWAY_API and key.kind in _ROUTES
        )
        if is_route and request.is_renamed and key not in named:
            reason = reason or "it would claim the original's hosts or ports; to restore it anyway, name it"
        if reason:
            reasons.setdefault(key, reason)
    dependents, pending = dependents_of(saved.objects), list(reasons)
    while pending:
        for key in dependents.get(pending.pop(), ()):
            if key not in reasons and all(owner in reasons for owner in model.owners_of(saved.objects[key])):
                reasons[key] = "its owner is left out"
                pending.append(key)
    return reasons


def _credential_reason(key: Key, obj: Object, existing: Collection[Key]) -> str:
    if model.kind_of(key) == model.SECRET:
        is_token = obj.get("type") == SERVICE_ACCOUNT_TOKEN
        if is_token and key in existing:
            return "it keeps its present token"
        # A token has no time or nonce, so with an RSA key the controller would issue the revoked one again.
        account = meta.annotations_of(obj).get("kubernetes.io/service-account.name", "")
        if is_token and model.key_for(("", "ServiceAccount"), account) in existing:
            return f"{_REVOKED}; create one under another name"
        if obj.get("type") == "bootstrap.kubernetes.io/token" or (
            is_token and legacy_tokens.INVALID_SINCE in meta.labels_of(obj)
        ):
            return _REVOKED
    if key.kind == "RoleBinding" and key.name.startswith("kubeforge-user-"):
        return _REVOKED
    # These record the users' tokens, the revocations, and the CAs that are trusted.
    is_system = meta.namespace_of(obj) == "kube-system" and key.kind in ("ConfigMap", "Secret")
    is_record = key.name.startswith(("kubeforge-", "extension-apiserver-authentication"))
    return _REVOKED if is_system and is_record else ""


def _reason(key: Key, obj: Object, saved: model.Saved, existing: Collection[Key]) -> str:
    kind, controller = model.kind_of(key), meta.controller_of(obj)
    if meta.is_deleting(obj):
        return "it was being deleted"
    if kind == model.POD and (obj.get("status") or {}).get("phase") in ("Succeeded", "Failed"):
        return "it had finished"
    if kind == model.JOB and controller and controller["kind"] == "CronJob":
        return "its CronJob starts new ones"
    if kind in _HISTORY and controller and model.owner_key(controller) in existing:
        return "its owner keeps its present history"
    service = saved.objects.get(model.key_for(model.SERVICE, key.name)) or {"spec": {}}
    is_recreated = (
        (controller and (kind == model.POD or controller["kind"] == "Pod"))
        or (kind == ("", "ConfigMap") and key.name == "kube-root-ca.crt")
        or (kind == ("", "Endpoints") and service["spec"].get("selector"))
        or meta.labels_of(obj).get("endpointslice.kubernetes.io/managed-by") in _SLICE_CONTROLLERS
        or (meta.namespace_of(obj), key.name) == ("default", "kubernetes")
    )
    return _RECREATED if is_recreated else _BY_KIND.get(kind, "")
