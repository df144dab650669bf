"""Client certificate validation on the Gateway ports that terminate TLS.

It is configured per port, because a client can use one connection for all hosts of a port. A port whose CA
certificates cannot be loaded is not served.

Source: sigs.k8s.io/gateway-api, apis/v1/gateway_types.go (FrontendTLSConfig); GEP-91.
"""

import msgspec

from control_plane.api.meta import Object, ObjectKey, key_of
from control_plane.lib.gateway.model import CABundle, ClientValidation, build_ca_bundle
from control_plane.lib.gateway.references import Grants, Problem, References, config_map_key

_INSECURE = "AllowInsecureFallback"


class PortValidation(msgspec.Struct, frozen=True):
    """A port's client validation. ``clients`` is None if no certificate is requested.

    ``unresolved`` is set if a CA reference is invalid. ``refused`` is set if all are, and the port is then
    not served.
    """

    clients: ClientValidation | None = None
    unresolved: Problem | None = None
    refused: Problem | None = None


class Validations:
    """Resolves client validation for each port. ``ca_bundles`` collects the CA bundles in use."""

    def __init__(self, references: References) -> None:
        self.ca_bundles: dict[str, CABundle] = {}
        self._reference_resolver = references

    def validation_for_port(self, gateway: Object, port: int) -> PortValidation:
        validation = _validation_settings(gateway, port)
        if not validation:
            return PortValidation()
        pems, problems = [], []
        for ref in validation["caCertificateRefs"]:
            try:
                pems.append(self._reference_resolver.resolve_ca_certificate_ref(key_of(gateway), ref))
            except Problem as problem:
                problems.append(problem)
        refs_problem = problems[0] if problems else None
        if not pems:
            message = "; ".join(entry.message for entry in problems)
            return PortValidation(None, refs_problem, Problem("NoValidCACertificate", message))
        bundle = build_ca_bundle(pems)
        self.ca_bundles[bundle.name] = bundle
        return PortValidation(
            ClientValidation(bundle.name, validation.get("mode") != _INSECURE), refs_problem
        )


def _frontend_tls_config(gateway: Object) -> Object:
    return (gateway["spec"].get("tls") or {}).get("frontend") or {}


def _validation_settings(gateway: Object, port: int) -> Object:
    """Returns the port's validation settings, or else the Gateway's default."""
    frontend = _frontend_tls_config(gateway)
    per_port_tls = [entry["tls"] for entry in frontend.get("perPort") or () if entry["port"] == port]
    return [*per_port_tls, frontend.get("default") or {}][0].get("validation") or {}


def _all_validation_settings(gateway: Object) -> list[Object]:
    frontend = _frontend_tls_config(gateway)
    tls_configs = [frontend.get("default") or {}, *(entry["tls"] for entry in frontend.get("perPort") or ())]
    return [config["validation"] for config in tls_configs if config.get("validation")]


def allows_insecure_fallback(gateway: Object) -> bool:
    """Whether any port accepts clients without a valid certificate."""
    return any(settings.get("mode") == _INSECURE for settings in _all_validation_settings(gateway))


def config_maps_of(gateway: Object, grants: Grants) -> set[ObjectKey]:
    """Returns the CA ConfigMaps that the Gateway references and is permitted to use."""
    namespace = key_of(gateway).namespace
    return {
        key
        for settings in _all_validation_settings(gateway)
        for ref in settings["caCertificateRefs"]
        if (key := config_map_key(namespace, ref))
        and grants.allows_reference("Gateway", namespace, "ConfigMap", key)
    }
