"""What the checks read and what they find. No I/O."""

from collections.abc import Iterable

import msgspec
import yaml

from control_plane.api.meta import Object, ObjectKey
from control_plane.api.resources import GroupVersionResource
from control_plane.lib.gateway import gateway_api, host_claims, ingress, ingress_classes
from control_plane.lib.gateway.host_ownership import Decision
from control_plane.lib.gateway.model import Plan, merge_plans
from kubeforge.config.gateway import GatewaySettings

SETTINGS_CLASS = "kubeforge-nginx"


class Findings(msgspec.Struct):
    """`problems` say what would break, and `settings` has the exceptions that keep it working.

    `remedies` are for problems that no setting solves. `risks` may break, which only trying can show.
    """

    problems: list[str] = []
    settings: Object = {}
    remedies: list[str] = []
    risks: list[str] = []

    def allow_in_gateway(self, name: str, value: object) -> None:
        self.settings.setdefault("gateway", {})[name] = value

    def inventory_lines(self) -> list[str]:
        text = yaml.safe_dump({"kubeforge": self.settings}, default_flow_style=None, width=1_000_000)
        return text.splitlines() if self.settings else []


class Compiled(msgspec.Struct, frozen=True):
    """What the gateways would serve. The plan's faults are those of Ingresses."""

    decision: Decision
    plan: Plan
    gateways: gateway_api.Outcome


class Routes(msgspec.Struct, frozen=True, kw_only=True):
    """The objects that the gateways compile."""

    classes: list[Object]
    ingresses: list[Object]
    services: dict[ObjectKey, Object]
    objects: dict[GroupVersionResource, list[Object]] = {}
    namespaces: list[Object] = []
    secrets: dict[ObjectKey, Object] = {}
    config_maps: dict[ObjectKey, Object] = {}

    def decide_hosts(self, settings: GatewaySettings) -> Decision:
        return host_claims.decide(
            self.ingresses,
            classes_with(self.classes, settings),
            self.objects,
            self.namespaces,
            is_balanced=gateway_api.uses_load_balancers(self.services),
        )

    def compile(self, settings: GatewaySettings) -> Compiled:
        """Compile the routes as the gateways would with these settings, but without endpoints."""
        classes, decision = classes_with(self.classes, settings), self.decide_hosts(settings)
        ingresses = ingress.Cluster(
            tuple(self.ingresses),
            classes,
            self.services,
            self.secrets,
            lambda *_: (),
            refused_hosts=decision.refused,
        )
        is_balanced = gateway_api.uses_load_balancers(self.services)
        gateways = gateway_api.build_plan(
            gateway_api.Cluster(
                objects=self.objects,
                namespaces=self.namespaces,
                services=self.services,
                secrets=self.secrets,
                config_maps=self.config_maps,
                slices_of=lambda *_: (),
                port_of=gateway_api.node_port_resolver(self.services) if is_balanced else None,
                refused_hosts=decision.refused,
                has_exclusive_hosts=settings.exclusive_hosts,
                ingress_ports=settings.ports,
            )
        )
        plan = merge_plans(ingress.compile_ingresses(ingresses), gateways.plan)
        return Compiled(decision, msgspec.structs.replace(plan, host_users=decision.users), gateways)

    def served_ingresses(self, settings: GatewaySettings) -> list[Object]:
        return ingress.managed_ingresses(self.ingresses, classes_with(self.classes, settings))


def classes_with(classes: Iterable[Object], settings: GatewaySettings) -> tuple[Object, ...]:
    """Return the IngressClasses as they are once the settings are applied."""
    settings_class = {
        "metadata": {"name": SETTINGS_CLASS, "annotations": settings.class_annotations},
        "spec": {"controller": ingress_classes.CONTROLLER},
    }
    by_name = {item["metadata"]["name"]: item for item in (*classes, settings_class)}
    # The controller manager creates this one.
    by_name.setdefault(ingress.CLASS, {**settings_class, "metadata": {"name": ingress.CLASS}})
    return tuple(by_name.values())
