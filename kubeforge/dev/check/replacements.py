"""Names the built-in feature that replaces a popular add-on, and what that feature cannot do; pure."""

import re
from typing import NamedTuple


class Replacement(NamedTuple):
    """`groups` are an add-on's API groups, and `names` the last parts of its charts and images."""

    groups: tuple[str, ...]
    names: tuple[str, ...]
    feature: str
    limits: str
    page: str

    def __str__(self) -> str:
        limits = f"; {self.limits}" if self.limits else ""
        return f"KubeForge has {self.feature} instead{limits} (docs/{self.page}.md)"


_LOAD_BALANCER = "the setting metal_load_balancer, with network.bgp for routers,"
_GATEWAY = "a gateway for Ingresses and the Gateway API (gateway.enabled)"
_REPLACEMENTS = (
    Replacement(
        ("metallb.io", "purelb.io", "network.kubesphere.io"),
        ("metallb", "metallb/controller", "kube-vip-cloud-provider", "purelb", "klipper-lb"),
        _LOAD_BALANCER,
        "it announces all pools in the same way, and has no BFD or BGP communities",
        "services",
    ),
    Replacement(
        (), ("kube-vip",), "the settings api.vip and metal_load_balancer", "it has no egress IPs", "services"
    ),
    Replacement(
        ("traefik.io", "traefik.containo.us"),
        ("traefik",),
        _GATEWAY,
        "HTTPRoutes, TLSRoutes and TCPRoutes replace IngressRoutes, and filters or ingress-nginx's "
        "annotations replace common Middlewares, but it has no UDP or plugins",
        "ingress",
    ),
    Replacement(
        (),
        ("ingress-nginx", "ingress-nginx/controller", "nginx-ingress-controller"),
        "a gateway that serves the class nginx (gateway.nginx_class)",
        "it implements only some annotations and snippets",
        "ingress-nginx",
    ),
    Replacement(
        (
            "k8s.nginx.org",
            "projectcontour.io",
            "configuration.konghq.com",
            "gateway.envoyproxy.io",
            "getambassador.io",
        ),
        (),
        _GATEWAY,
        "it does not read other controllers' kinds, and has no UDP or plugins",
        "ingress",
    ),
    Replacement(
        ("crd.projectcalico.org", "projectcalico.org", "operator.tigera.io"),
        ("tigera-operator", "calico/node"),
        "a pod network with NetworkPolicies",
        "Calico's own kinds need network.plugin: calico",
        "networking",
    ),
    Replacement(
        ("cilium.io",),
        ("cilium",),
        "a pod network with NetworkPolicies, and the setting metal_load_balancer,",
        "Cilium's own kinds need network.plugin: cilium",
        "networking",
    ),
    Replacement(
        (), ("flannel",), "a pod network", "to keep flannel, set network.plugin: flannel", "networking"
    ),
    Replacement(
        ("local.openebs.io",),
        ("local-path-provisioner", "provisioner-localpv", "hostpath-provisioner"),
        "the StorageClass node-storage, with further names in node_storage.classes,",
        "it has no ReadWriteMany or raw block volumes",
        "storage",
    ),
    Replacement((), ("snapshot-controller",), "a snapshot controller of its own", "", "storage"),
    Replacement(
        (),
        ("metrics-server",),
        "its own metrics API",
        "to run this one, set metrics_server: false",
        "settings",
    ),
    Replacement(
        (),
        ("coredns",),
        "its own cluster DNS",
        "for a custom Corefile, set dns.provider: external",
        "services",
    ),
    Replacement(
        ("upgrade.cattle.io", "autopilot.k0sproject.io"),
        ("system-upgrade-controller", "kured"),
        "upgrades and reboots in waves with `kubeforge up`",
        "they run from the admin host",
        "upgrade",
    ),
    Replacement(
        ("karpenter.sh",),
        ("cluster-autoscaler", "karpenter"),
        "autoscaling with `kubeforge watch`",
        "it scales only the inventory's pools",
        "watch",
    ),
    Replacement(
        ("logging.banzaicloud.io", "fluentbit.fluent.io", "fluentd.fluent.io"),
        ("promtail", "fluent-bit"),
        "a log shipper (the setting logs)",
        "it does not parse or filter lines",
        "logs",
    ),
    Replacement(
        ("velero.io",),
        (),
        "backups of the whole datastore (the setting backup)",
        "backup.volumes adds the data in local volumes, but not in others",
        "backup",
    ),
)
_TAG_OR_DIGEST = re.compile(r"[:@][^/]*$")


def for_group(group: str) -> Replacement | None:
    return next((item for item in _REPLACEMENTS if group in item.groups), None)


def for_name(chart_or_image: str) -> Replacement | None:
    path = "/" + _TAG_OR_DIGEST.sub("", chart_or_image)
    return next(
        (item for item in _REPLACEMENTS if any(path.endswith(f"/{name}") for name in item.names)), None
    )
