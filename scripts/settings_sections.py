"""The sections of docs/settings.md, and the text around its tables."""

import msgspec

from kubeforge.config import addons, bgp, cloud, kubelets, local_machines, metal, registries, runtimes, schema

PAGE_HEADER = """\
# Settings

<!-- written by scripts/settings_page.py -->

Cluster settings go under `kubeforge` in the inventory's `all.vars`, or in `group_vars/all/`. Dotted names are
nested keys: `network.mode` means `kubeforge: {network: {mode: ...}}`. A setting has the type of its default,
or is a string unless its description says otherwise. Durations are written like `365d` or `1h30m`, and paths
on the admin host are relative to the inventory. Keep passwords and keys in an Ansible vault.
Several `kubeforge` blocks are [merged key by key](inventory.md#how-settings-are-merged).

Unknown keys and invalid values are rejected, with their line numbers and the closest valid names. Some values
that [older releases accepted](../CHANGELOG.md#needs-action-in-040) cause only a warning.

## Editor support

`kubeforge init` writes a JSON schema for editors that use yaml-language-server, and names it in the
inventory's first line: `# yaml-language-server: $schema=./.kubeforge.schema.json`. It works offline, and
checks only single values. To create or update it, run:

    kubeforge schema > .kubeforge.schema.json
"""

MACHINES = """\
## Host variables

| Variable | Description |
| --- | --- |
| `kubeforge_address` | The address at which the other machines reach it, if that is not `ansible_host`. |
| `kubeforge_node_labels` | [Node labels](operate.md#built-in-objects-labels-and-taints): `{disk: fast}`. |
| `kubeforge_node_taints` | Node taints: `["dedicated=batch:NoSchedule"]`. |
| `kubelet` | [Kubelet settings](#a-machines-kubelet): `{max_pods: 200}`. |

YAML's `true` becomes the label value `True`, and `1.10` becomes `1.1`, so quote such values.
"""


class Section(msgspec.Struct, frozen=True):
    """A table with the fields of `kind`.

    A table of cluster settings has those below the top-level `keys`, and the first has all others.
    """

    title: str
    kind: type[msgspec.Struct] = schema.ClusterSettings
    keys: tuple[str, ...] = ()
    text: str = ""
    #: An earlier section's kind, which describes the fields that both have. The page does not repeat them.
    extends: type[msgspec.Struct] | None = None


SECTIONS = (
    Section("Cluster"),
    Section("API endpoint", keys=("api",)),
    Section(
        "Networking",
        keys=(
            "pod_cidr",
            "node_cidr_mask_size",
            "node_cidr_mask_size_ipv6",
            "extra_service_cidrs",
            "service_cidr",
            "cluster_domain",
            "node_port_range",
            "network",
            "kube_proxy",
            "proxy_config",
            "proxy_mode",
        ),
        text="The [pod](networking.md), Service and machine networks must not overlap.",
    ),
    Section("Each of `network.bgp.peers`", kind=bgp.BgpPeer),
    Section(
        "Services of type LoadBalancer",
        keys=("metal_load_balancer",),
        text="These settings apply [outside clouds](services.md#loadbalancer-services-on-bare-metal).",
    ),
    Section("Each of `metal_load_balancer.pools`", kind=metal.MetalPool),
    Section("Cluster DNS", keys=("dns",)),
    Section("HTTP proxy and CAs", keys=("http_proxy", "trusted_cas")),
    Section("Ingresses", keys=("gateway",)),
    Section("Volumes on the nodes' disks", keys=("node_storage", "volume_tools")),
    Section(
        "Security and certificates",
        keys=(
            "hardening",
            "deny_external_ips",
            "allowed_external_ips",
            "clean_up_legacy_tokens",
            "encryption_at_rest",
            "pki",
        ),
    ),
    Section("Backups", keys=("backup",)),
    Section("Notifications", keys=("notifications",)),
    Section("Logs", keys=("logs",)),
    Section("Tracing", keys=("tracing",)),
    Section(
        "Each of `addons`",
        kind=addons.AddonSettings,
        text="Set exactly one of `manifests`, `kustomize` and `chart` for each [add-on](addons.md).",
    ),
    Section("etcd, containerd, runc and CNI plugins", keys=("software",)),
    Section("Upstream's binaries", keys=("upstream",)),
    Section("Upgrades", keys=("upgrade",)),
    Section("`kubeforge watch`", keys=("watch",)),
    Section("Images and container runtimes", keys=("images", "registries", "runtimes", "container_runtime")),
    Section(
        "Each of `registries`",
        kind=registries.RegistrySettings,
        text="A registry's settings also apply when it is used as a mirror, matched by its own name.",
    ),
    Section("Each of `runtimes`", kind=runtimes.RuntimeSettings),
    Section("Local machines", keys=("local",)),
    Section("Each of `local.pools`", kind=local_machines.LocalPool),
    Section("Virtual machines on libvirt", keys=("libvirt",)),
    Section("Machines in a cloud", keys=("cloud",)),
    Section(
        "Each of `cloud.pools`",
        kind=cloud.NodePool,
        text="These pools also have the settings of [local pools](#each-of-localpools).",
        extends=local_machines.LocalPool,
    ),
    Section(
        "A machine's kubelet",
        kind=kubelets.KubeletSettings,
        text="Set these in the [variable `kubelet`](nodes.md) of a machine, group or pool.",
    ),
)
