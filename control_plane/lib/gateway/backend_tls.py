"""Implements BackendTLSPolicy: which backends use TLS and how their certificates are verified.

If a Service's policy is rejected, its requests fail and are never sent in plain text. Ingresses and TCPRoutes
are not affected.

Source: sigs.k8s.io/gateway-api, apis/v1/backendtlspolicy_types.go and policy_types.go.
"""

import re
from collections.abc import Iterable, Mapping

import msgspec

from control_plane.api.meta import Object, ObjectKey, key_of, namespace_of
from control_plane.lib.gateway import certificate_validation
from control_plane.lib.gateway.conditions_and_precedence import ConditionState, States, sort_key
from control_plane.lib.gateway.model import CABundle, Tls, build_ca_bundle

_HOST = re.compile(r"[a-z0-9.-]+")


class PolicyVerdict(msgspec.Struct, frozen=True):
    """The status to report for a BackendTLSPolicy."""

    policy: Object
    gateways: tuple[tuple[ObjectKey, States], ...]
    """The conditions for each Gateway that has routes to the policy's Services."""


class _ParsedPolicy(msgspec.Struct, frozen=True):
    """A parsed policy. ``tls`` is None if it was rejected."""

    tls: Tls | None
    states: States


def config_maps_of(policies: Iterable[Object]) -> set[ObjectKey]:
    """Returns the ConfigMaps with CA certificates that the policies reference."""
    return {
        ObjectKey(namespace_of(policy), ref["name"])
        for policy in policies
        for ref in policy["spec"]["validation"].get("caCertificateRefs") or ()
        if _is_config_map_ref(ref)
    }


def _is_config_map_ref(ref: Object) -> bool:
    return not ref.get("group") and ref["kind"] == "ConfigMap"


class Policies:
    """Looks up the policy of a Service port. ``ca_bundles`` collects the CA bundles in use."""

    def __init__(
        self,
        policies: Iterable[Object],
        config_maps: Mapping[ObjectKey, Object],
        services: Mapping[ObjectKey, Object],
    ) -> None:
        self.ca_bundles: dict[str, CABundle] = {}
        self._config_maps = config_maps
        self._services = services
        self._parsed_policies: dict[ObjectKey, _ParsedPolicy] = {}
        self._policy_by_target: dict[tuple[ObjectKey, str], Object] = {}
        """Policies by Service and optional port name. The oldest policy wins."""
        self._policies = sorted(policies, key=sort_key)
        self._gateways_by_service: dict[ObjectKey, set[ObjectKey]] = {}
        for policy in self._policies:
            self._parsed_policies[key_of(policy)] = self._parse_policy(policy)
            for target in _target_services(policy):
                self._policy_by_target.setdefault(target, policy)
        self._misdirected_services = {
            service for service, section in self._policy_by_target if not self._has_section(service, section)
        }
        """The Services for which a policy names a missing port. Their ports without a policy fail closed."""

    def _has_section(self, service: ObjectKey, section: str) -> bool:
        ports = (self._services.get(service) or {"spec": {}})["spec"].get("ports") or ()
        return not section or any(port.get("name") == section for port in ports)

    def has_policy(self, service: ObjectKey, port: Object) -> bool:
        """Whether a policy applies to this port, or may have been meant to."""
        return self._policy_for_port(service, port) is not None or service in self._misdirected_services

    def tls_for_port(self, service: ObjectKey, port: Object) -> Tls | None:
        """Returns the port's TLS settings, or None if its policy was rejected and it must not be used."""
        policy = self._policy_for_port(service, port)
        return self._parsed_policies[key_of(policy)].tls if policy else None

    def _policy_for_port(self, service: ObjectKey, port: Object) -> Object | None:
        """Returns the policy for the port, or else the one for the whole Service."""
        port_policy = self._policy_by_target.get((service, str(port.get("name") or "")))
        return port_policy or self._policy_by_target.get((service, ""))

    def record_gateway_backends(self, gateway: ObjectKey, services: Iterable[ObjectKey]) -> None:
        """Records that a Gateway has routes to these Services."""
        for service in services:
            self._gateways_by_service.setdefault(service, set()).add(gateway)

    def policy_verdicts(self) -> list[PolicyVerdict]:
        return [PolicyVerdict(policy, tuple(self._ancestor_states(policy))) for policy in self._policies]

    def _ancestor_states(self, policy: Object) -> Iterable[tuple[ObjectKey, States]]:
        targets = _target_services(policy)
        ancestors = {
            gateway for service, _ in targets for gateway in self._gateways_by_service.get(service, ())
        }
        for gateway in sorted(ancestors):
            gateway_targets = [
                target for target in targets if gateway in self._gateways_by_service.get(target[0], ())
            ]
            states = self._parsed_policies[key_of(policy)].states
            if problem := self._attachment_failure(policy, gateway_targets):
                states = {**states, "Accepted": problem}
            yield gateway, states

    def _attachment_failure(
        self, policy: Object, targets: list[tuple[ObjectKey, str]]
    ) -> ConditionState | None:
        for service, section in targets:
            older_policy = self._policy_by_target[service, section]
            if older_policy is not policy:
                message = (
                    f"the older BackendTLSPolicy {older_policy['metadata']['name']} already targets Service "
                    f"{service.name}"
                )
                return ConditionState(False, "Conflicted", message)
            if not self._has_section(service, section):
                return ConditionState(
                    False, "TargetNotFound", f"Service {service.name} has no port {section}"
                )
        return None

    def _parse_policy(self, policy: Object) -> _ParsedPolicy:
        validation = policy["spec"]["validation"]
        problem = _unsupported_setting(policy)
        if problem:
            return _ParsedPolicy(None, _policy_conditions(ConditionState(False, "Invalid", problem)))
        name = str(validation["hostname"])
        if validation.get("wellKnownCACertificates"):
            return _ParsedPolicy(Tls(name), _policy_conditions(ConditionState(True, "Accepted")))
        pems, problems = [], []
        for ref in validation["caCertificateRefs"]:
            try:
                pems.append(self._resolve_ca_bundle(policy, ref))
            except certificate_validation.InvalidCertificate as error:
                reason = "InvalidCACertificateRef" if _is_config_map_ref(ref) else "InvalidKind"
                problems.append(ConditionState(False, reason, str(error)))
        resolved_refs = problems[0] if problems else ConditionState(True, "ResolvedRefs")
        if not pems:
            return _ParsedPolicy(
                None,
                _policy_conditions(
                    ConditionState(False, "NoValidCACertificate", resolved_refs.message), resolved_refs
                ),
            )
        bundle = build_ca_bundle(pems)
        self.ca_bundles[bundle.name] = bundle
        return _ParsedPolicy(
            Tls(name, bundle.name), _policy_conditions(ConditionState(True, "Accepted"), resolved_refs)
        )

    def _resolve_ca_bundle(self, policy: Object, ref: Object) -> bytes:
        """Returns the CA bundle of a ``caCertificateRef``.

        Raises: keys.InvalidCertificate.
        """
        if not _is_config_map_ref(ref):
            raise certificate_validation.InvalidCertificate(f"{ref['kind']} {ref['name']} is not a ConfigMap")
        config_map = self._config_maps.get(ObjectKey(namespace_of(policy), ref["name"]))
        if config_map is None:
            raise certificate_validation.InvalidCertificate(f"ConfigMap {ref['name']} does not exist")
        try:
            return certificate_validation.ca_bundle_of_config_map(config_map)
        except certificate_validation.InvalidCertificate as error:
            raise certificate_validation.InvalidCertificate(f"ConfigMap {ref['name']}: {error}") from error


def _target_services(policy: Object) -> list[tuple[ObjectKey, str]]:
    """Returns the targeted Services, each with a port name or an empty string."""
    return [
        (ObjectKey(namespace_of(policy), target["name"]), str(target.get("sectionName") or ""))
        for target in policy["spec"]["targetRefs"]
        if not target.get("group") and target["kind"] == "Service"
    ]


def _policy_conditions(
    accepted_condition: ConditionState, resolved_refs: ConditionState | None = None
) -> States:
    return {
        "Accepted": accepted_condition,
        "ResolvedRefs": resolved_refs or ConditionState(True, "ResolvedRefs"),
    }


def _unsupported_setting(policy: Object) -> str:
    """Describes an unsupported setting that would be unsafe to ignore, if there is one."""
    validation = policy["spec"]["validation"]
    well_known = validation.get("wellKnownCACertificates")
    if well_known not in (None, "", "System"):
        return f"wellKnownCACertificates {well_known} is not supported; use System"
    if policy["spec"].get("options"):
        return "options are not supported"
    name = validation["hostname"]
    if any(san.get("hostname") != name for san in validation.get("subjectAltNames") or ()):
        return (
            f"subjectAltNames can only be {name}, because HAProxy verifies certificates against the "
            "name that it requests"
        )
    return "" if _HOST.fullmatch(name) else f"{name!r} is not a valid hostname"
