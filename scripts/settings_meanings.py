"""The description of each setting, by section. `settings_page` renders docs/settings.md from it."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from kubeforge.config import addons, bgp, cloud, kubelets, local_machines, metal, registries, runtimes, schema
from kubeforge.inventory import validate

_COMPONENTS = ", ".join(f"`{name}`" for name in validate.COMPONENTS)

PAGE_HEADER = """\
# Settings

<!-- written by scripts/settings_page.py -->

Cluster settings go under `kubeforge` in the inventory's `all.vars`, or in `group_vars/all/`. Dotted names are
nested keys: `network.mode` means `kubeforge: {network: {mode: ...}}`. A setting has the type of its default,
or is a string unless its description says otherwise. Durations are written like `365d` or `1h30m`, and paths
on the admin host are relative to the inventory. Keep passwords and keys in an Ansible vault.

Unknown keys and invalid values are rejected, with their line numbers and the closest valid names. Releases up
to 0.3 accepted any text for labels, taints, host names, images and some other values. An invalid one stops
only `up`, `plan`, `doctor` and `watch`, and `up` only warns if an installed cluster can run with it.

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
    """A table: the fields of `kind`, or those of the cluster settings that `meanings` names, dotted."""

    title: str
    meanings: Mapping[str, str]
    kind: type[msgspec.Struct] = schema.ClusterSettings
    text: str = ""
    #: The title of an earlier section whose identical rows the page does not repeat.
    extends: str = ""


#: The settings that local and cloud pools have in common.
_POOL = {
    "name": "The pool's name. Its machines are named `<name>-1`, `<name>-2` and so on.",
    "count": (
        "The number of machines, between `min` and `max`. [`watch`](watch.md#cluster-autoscaling) changes it."
    ),
    "min": "The size below which `watch` does not scale the pool. Defaults to zero.",
    "max": "The size up to which `watch` scales the pool. Without it, the pool is not autoscaled.",
    "without": "Machines to drain and replace, such as `[<name>-2]`.",
    "labels": "Node labels.",
    "taints": "Node taints: `[{key: dedicated, value: gpu, effect: NoSchedule}]`.",
    "kubelet": "A mapping of [kubelet settings](#a-machines-kubelet).",
}

SECTIONS = (
    Section(
        "Cluster",
        {
            "name": "The name of the cluster and of its state directory, `.kubeforge/<name>/`.",
            "provider": (
                "Where the machines come from: `none` for existing ones, `local` for this computer, "
                "[`libvirt`](libvirt.md), or [the clouds](cloud.md) `aws`, `gcp` and `azure`."
            ),
            "kubernetes_version": "Only the default is supported.",
            "datastore": (
                "`etcd`, or `sqlite`, which is embedded in the API server and supports one control-plane "
                "machine."
            ),
            "manage_firewall": (
                "Opens the cluster's ports in each machine's [host firewall](ports.md#host-firewalls)."
            ),
            "allow_untested_os": (
                "Accepts [derivatives and other releases](install.md#derivatives) of Debian and Ubuntu, "
                "with a warning."
            ),
            "metrics_server": (
                "Serves the metrics API for `kubectl top` and the HPA. Disable it to install your own."
            ),
            "cgroup_driver": "`systemd` or `cgroupfs`. Detected if empty.",
            "component_flags": (
                "Extra flags for each component, without dashes: `{kube-apiserver: "
                '{max-requests-inflight: "800"}}`. '
                f"The components are {_COMPONENTS}."
            ),
            "scheduler.plugins": (
                "[Scheduler plugins](scheduler-plugins.md), as wheels or directories with a `pyproject.toml`."
            ),
            "scheduler.config": (
                "Fields of the KubeSchedulerConfiguration, such as `profiles` and `extenders`."
            ),
            "feature_gates": (
                "`GenericWorkload: true` enables [PodGroups](compatibility.md#scheduler). No other feature "
                "gate can be changed."
            ),
            "log_verbosity": "The log level, as with klog's `-v`.",
            "monitoring.enabled": (
                "Lets Prometheus discover and [scrape the components](metrics.md#scraping-with-prometheus) "
                "with a token."
            ),
            "addons": "The [add-ons](#each-of-addons) to install, in order.",
        },
    ),
    Section(
        "API endpoint",
        {
            "api.host": (
                "The DNS name or address that clients use, without a scheme or port. Defaults to `vip`, or "
                "else the load balancer's address, or else the machine's."
            ),
            "api.port": "The port of the load-balanced endpoint.",
            "api.vip": (
                "An unused IP address that keepalived moves between the load balancers, or else the "
                "control-plane machines."
            ),
            "api.vip_interface": (
                "The interface for the virtual IP. Defaults to the one with the machine's address."
            ),
            "api.extra_sans": "Additional names and addresses for the API server's certificate.",
        },
    ),
    Section(
        "Networking",
        {
            "pod_cidr": (
                "The pod network: one CIDR, or one of each IP family for "
                "[dual-stack](networking.md#dual-stack)."
                " It [can change later](migrations.md#the-pod-cidr)."
            ),
            "node_cidr_mask_size": (
                "The prefix length of each node's pod range. Existing nodes need a "
                "[migration](migrations.md#the-pod-cidr)."
            ),
            "node_cidr_mask_size_ipv6": "The prefix length of each node's IPv6 pod range.",
            "extra_service_cidrs": "[Further ranges](migrations.md#the-service-cidr) for Services.",
            "service_cidr": (
                "The Service network, from `/12` to `/27`, with the IP families in the order of `pod_cidr`. "
                "The API gets the first address and cluster DNS the tenth."
            ),
            "cluster_domain": "The cluster's DNS domain.",
            "node_port_range": "The port range for NodePort Services.",
            "network.plugin": (
                "The CNI plugin: `kubeforge`, the [add-ons](networking.md#third-party-cni-plugins) "
                "`flannel`, `calico` or `cilium`, or `none` to install your own."
            ),
            "network.mode": (
                "Use `routes` if the machines share a subnet, and `vxlan` if they do not. Clouds always use "
                "`vxlan`."
            ),
            "network.mtu": "The pods' MTU. `0` detects it.",
            "network.vxlan_port": "The UDP port of VXLAN.",
            "network.vxlan_checksum_offload": (
                "Whether VXLAN leaves checksums to the network card. The built-in network does, [except "
                "with vmxnet3](networking.md#vxlan-on-vmware)."
            ),
            "network.encryption": (
                "[Encrypts pod traffic](networking.md#encryption-with-wireguard-or-ipsec) between machines."
            ),
            "network.bgp.asn": "The nodes' AS number.",
            "network.bgp.peers": (
                "The [routers](#each-of-networkbgppeers) to which the nodes [announce "
                "routes](networking.md#bgp)."
            ),
            "network.bgp.announce": (
                "What to announce: `load_balancers` for the addresses of `metal_load_balancer`, `pods` for "
                "the pod networks."
            ),
            "kube_proxy": "Set it to `false` if another program replaces kube-proxy.",
            "proxy_config": "Further fields of the KubeProxyConfiguration, such as `nodePortAddresses`.",
            "proxy_mode": "The [kube-proxy mode](services.md#kube-proxy-modes).",
        },
        text="The [pod](networking.md), Service and machine networks must not overlap.",
    ),
    Section(
        "Each of `network.bgp.peers`",
        {
            "address": "The router's address.",
            "asn": "The router's AS number.",
            "port": "The router's BGP port.",
            "password": 'The password for TCP MD5 signatures: up to 80 ASCII characters, without `"`.',
            "node_selector": (
                "Selects the nodes that peer with this router by their `kubeforge_node_labels`. Defaults to "
                "all nodes."
            ),
        },
        bgp.BgpPeer,
    ),
    Section(
        "Services of type LoadBalancer",
        {
            "metal_load_balancer.node_addresses": (
                "Serves the Services on [the nodes' own addresses](services.md#on-the-nodes-own-addresses), "
                "instead of address pools."
            ),
            "metal_load_balancer.addresses": (
                "The pool `default`: unused addresses in the machines' network, as ranges "
                "(`192.0.2.100-192.0.2.120`), CIDRs or single addresses. Without any, load balancers are "
                "disabled."
            ),
            "metal_load_balancer.avoid_buggy_addresses": "Skips addresses that end in .0 or .255.",
            "metal_load_balancer.pools": "Additional [address pools](#each-of-metal_load_balancerpools).",
            "metal_load_balancer.interface": (
                "The interface that announces the addresses. Defaults to the one with the machine's address."
            ),
            "metal_load_balancer.router_ids": (
                "The VRRP router IDs. Each address of an IP family needs one. `api.vip` uses 51, so exclude "
                "that."
            ),
        },
        text="These settings apply [outside clouds](services.md#loadbalancer-services-on-bare-metal).",
    ),
    Section(
        "Each of `metal_load_balancer.pools`",
        {
            "name": "The name for the annotation `kubeforge.io/address-pool`.",
            "addresses": "A list in the format of `metal_load_balancer.addresses`.",
            "auto_assign": "Also serves Services that name no pool, once the earlier pools are exhausted.",
            "avoid_buggy_addresses": "Skips addresses that end in .0 or .255.",
        },
        metal.MetalPool,
    ),
    Section(
        "Cluster DNS",
        {
            "dns.provider": (
                "[Who serves DNS](services.md#coredns-and-other-dns-servers): `kubeforge`, `coredns` or "
                "`external`. If it is not set, new clusters with Calico or Cilium also get CoreDNS."
            ),
            "dns.address": (
                "The IP address of the pods' name server. Defaults to the tenth address of `service_cidr`."
            ),
            "dns.port": (
                "The [port of `cluster-dns`](services.md#port-53-of-the-nodes) on the control plane: "
                "`10253` or `53`. New clusters default to `10253`."
            ),
            "dns.upstream_servers": "The servers for external names, instead of those in `/etc/resolv.conf`.",
            "dns.stub_domains": "Domains that have their own servers: `{corp.example: [192.0.2.53]}`.",
            "dns.hosts": "Static names with their addresses: `{git.example: [192.0.2.7]}`.",
            "dns.image": "The image of CoreDNS.",
            "dns.replicas": "The number of CoreDNS pods.",
        },
    ),
    Section(
        "HTTP proxy",
        {
            "http_proxy.url": (
                "The [proxy for apt and containerd](install.md#http-proxy), such as "
                "`http://proxy.example.org:3128`."
            ),
            "http_proxy.https_url": "The proxy for HTTPS requests, if it is not `url`.",
            "http_proxy.username": "The proxy's user name.",
            "http_proxy.password": "The proxy's password.",
            "http_proxy.no_proxy": "Hosts, domains and CIDRs to reach directly, besides the cluster's own.",
        },
    ),
    Section(
        "Ingresses",
        {
            "gateway.enabled": (
                "Serves [Ingresses and Gateways](ingress.md) on ports 80 and 443 of the nodes."
            ),
            "gateway.node_selector": (
                "Runs the gateway only on the [nodes with these labels](ingress.md#gateway-nodes) in the "
                "inventory. No other node can read TLS keys."
            ),
            "gateway.http_port": "The nodes' [port](ingress.md#ports) for HTTP.",
            "gateway.https_port": "The nodes' port for HTTPS.",
            "gateway.timeout": "How long to wait for the next part of a pod's response.",
            "gateway.max_connections": "The maximum number of client connections on each node.",
            "gateway.max_header_kib": (
                "The maximum size of a request's or response's headers. Each active request uses buffers of "
                "this size."
            ),
            "gateway.nginx_class": "Also serves Ingresses of the [class `nginx`](ingress-nginx.md).",
            "gateway.classes": "Further IngressClasses to serve like the class `nginx`, such as `internal`.",
            "gateway.default_certificate": (
                "The TLS Secret, as `namespace/name`, for hosts without a certificate."
            ),
            "gateway.external_names": (
                "Whether backends can be [ExternalName Services](ingress-nginx.md#externalname-services). "
                "If unset, only those of the classes `nginx` and `gateway.classes` can."
            ),
            "gateway.shared_client_cas": (
                "The Secrets, as `namespace/name`, that `auth-tls-secret` can name from any namespace."
            ),
            "gateway.exclusive_hosts": (
                "A host name [belongs to the namespace](ingress.md#host-ownership) that claimed it first."
            ),
            "gateway.shared_hosts": (
                "The host names that every namespace can use nevertheless. `*.example.com` shares all names "
                "below that domain."
            ),
            "gateway.restrict_auth_urls": (
                "An [`auth-url`](ingress-nginx.md#authentication) can only name a Service of its own "
                "namespace, or one of `gateway.auth_url_hosts`."
            ),
            "gateway.auth_url_hosts": (
                "The host names, wildcards and IPv4 addresses that every namespace's `auth-url` can name."
            ),
            "gateway.trusted_proxies": (
                "The addresses and CIDRs of [proxies](ingress.md#behind-another-proxy) whose "
                "`X-Forwarded-For` and `X-Forwarded-Proto` are used."
            ),
            "gateway.proxy_protocol_sources": (
                "The addresses and CIDRs of load balancers that must send a PROXY protocol header."
            ),
            "gateway.access_log": "Logs each request to the journal of the unit `gateway-haproxy`.",
        },
    ),
    Section(
        "Volumes on the nodes' disks",
        {
            "node_storage.enabled": (
                "Enables [local volumes](storage.md#local-persistent-volumes). Defaults to `true` outside "
                "clouds. `false` is rejected while volumes exist."
            ),
            "node_storage.path": (
                "A dedicated directory on every node. It cannot be changed while it has volumes."
            ),
            "node_storage.default": (
                "Makes this the default StorageClass, unless the cluster has another one."
            ),
            "node_storage.classes": (
                "More StorageClasses for the same volumes, such as `[local-path]` for manifests that were "
                "written for k3s. An existing class of that name is replaced."
            ),
            "volume_tools": (
                "The [packages to install](storage.md#nfs-and-iscsi) on the nodes: any of `nfs`, `iscsi`, "
                "`lvm` and `cryptsetup`. Removing an entry does not uninstall it."
            ),
        },
    ),
    Section(
        "Security and certificates",
        {
            "hardening": (
                "The [hardening profile](hardening.md#hardening-profiles): `none`, `standard`, `baseline` "
                "or `restricted`. Defaults to `standard`, or to `none` for clusters that are older than "
                "this setting."
            ),
            "deny_external_ips": "Rejects new [`externalIPs`](hardening.md#external-ips) of Services.",
            "clean_up_legacy_tokens": (
                "Invalidates and then deletes unused [legacy service account "
                "tokens](hardening.md#legacy-service-account-tokens)."
            ),
            "encryption_at_rest": (
                "How Secrets are encrypted in the datastore. Follows `hardening` by default. To encrypt "
                "existing Secrets, run `kubectl get secrets -A -o json \\| kubectl replace -f -` after `up`."
            ),
            "pki.algorithm": "The algorithm for new keys.",
            "pki.ca_lifetime": "The lifetime of the CAs, which the first `up` creates.",
            "pki.leaf_lifetime": "The lifetime of all other certificates.",
            "pki.renew_before": "A certificate is renewed this long before it expires.",
        },
    ),
    Section(
        "Backups",
        {
            "backup.schedule": (
                "When to take [backups](backup.md#scheduled-backups): a five-field cron expression in UTC "
                "(`30 3 * * *`), or an interval that divides an hour or a day evenly (`6h`). Disabled if "
                "empty."
            ),
            "backup.keep": (
                "How many backups to keep in object storage, in the admin host's directory, or on each "
                "machine."
            ),
            "backup.target": (
                "A directory on the machines, object storage (`s3://bucket/prefix`), or a directory next to "
                "the inventory (`operator:backups`)."
            ),
            "backup.s3.endpoint": "The URL of S3-compatible storage. Defaults to AWS.",
            "backup.s3.region": "The bucket's region. With `provider: aws`, it defaults to `cloud.region`.",
            "backup.s3.path_style": (
                "Puts the bucket in the URL's path instead of the host name. Defaults to `true` with an "
                "`endpoint` or a bucket name that has dots."
            ),
            "backup.s3.access_key": "The access key. If it is empty, the machines use their IAM role on AWS.",
            "backup.s3.secret_key": "The secret key.",
            "backup.s3.ca": "The endpoint's CA certificate (PEM), if the system does not trust it.",
        },
    ),
    Section(
        "Logs",
        {
            "logs.store": "The backend to which the nodes [ship logs](logs.md). Disabled if empty.",
            "logs.url": "The backend's URL. A syslog server's starts with `tls://` or `tcp://`.",
            "logs.username": "The backend's user name.",
            "logs.password": "The backend's password.",
            "logs.token": "A bearer token or an Elasticsearch API key, instead of a password.",
            "logs.ca": "The backend's CA certificate (PEM), if the system does not trust it.",
            "logs.tenant": "The tenant, for a multi-tenant Loki.",
            "logs.index": "The index or data stream. Defaults to `logs-kubernetes-default`.",
            "logs.labels": "Labels to add to every line: `{cluster: production}`.",
            "logs.pod_labels": "The pod labels to add to each pod's lines: `[app]`.",
            "logs.audit": "Also sends the API servers' audit log.",
            "logs.journal": "Also sends the journal of the cluster's systemd units.",
            "logs.disk": "The disk space on each node for unsent logs that the kubelet has already deleted.",
        },
    ),
    Section(
        "Each of `addons`",
        {
            "name": "The name of the add-on and of its Helm release.",
            "manifests": "Manifest files, directories and downloads: `{url: https://..., sha256: ...}`.",
            "kustomize": "A directory to build with Kustomize.",
            "chart.name": (
                "A Helm chart: a directory, an archive, an `oci://...` address, or a name in a repository."
            ),
            "chart.repository": (
                "The repository's URL. For one from `helm repo add`, omit it and name the chart `name/chart`."
            ),
            "chart.version": "The chart's version. Required for a remote chart.",
            "chart.values": "Values that override those in `value_files`.",
            "chart.value_files": "YAML files of values. Later files override earlier ones.",
            "namespace": (
                "The namespace for objects that name none, which is created if needed. Defaults to `default`."
            ),
            "wait": "Waits for the workloads to become ready.",
            "timeout": "The time limit for the whole add-on.",
        },
        addons.AddonSettings,
        text="Set exactly one of `manifests`, `kustomize` and `chart` for each [add-on](addons.md).",
    ),
    Section(
        "etcd, containerd, runc and CNI plugins",
        {
            "software.source": (
                "[Where they come from](software.md): `distribution` or `upstream`. `kubeforge init` writes "
                "`upstream`."
            ),
            "software.mirror": "A directory or URL that has the release files.",
            "software.versions.etcd": "The etcd release, from 3.4 to 3.7.",
            "software.versions.containerd": "The containerd release.",
            "software.versions.runc": "The runc release.",
            "software.versions.cni_plugins": "The reference CNI plugins' release.",
            "software.checksums": "SHA-256 or SHA-512 of other releases, by keys like `etcd-3.6.15-amd64`.",
        },
    ),
    Section(
        "Upstream's binaries",
        {
            "upstream.version": (
                "The Kubernetes version of [upstream's binaries](upstream.md), 1.33 or newer."
            ),
            "upstream.path": "The directory that has them. Without it, the release archive is downloaded.",
            "upstream.components": "The components that run upstream's binary.",
            "upstream.machines": "The same list for single machines, by name. It replaces `components`.",
        },
    ),
    Section(
        "Upgrades",
        {
            "upgrade.batch": (
                "The number or percentage of workers that an [upgrade](upgrade.md) or a rollout changes at "
                "a time."
            ),
            "upgrade.drain": "When to drain a node before changing it.",
            "upgrade.skip_checks": (
                "The [checks](operate.md#what-users-need) that rollouts, the verification and `status` "
                "leave out."
            ),
        },
    ),
    Section(
        "`kubeforge watch`",
        {
            "watch.scan_interval": "How often [`watch`](watch.md) checks the cluster.",
            "watch.drift_interval": (
                "How often the machines are compared with the inventory. `0s` means never."
            ),
            "watch.replace_after": (
                "How long a machine may be unhealthy before it is started or replaced. `0s` means never."
            ),
            "watch.scale_down_enabled": "Allows pools to scale down.",
            "watch.scale_down_unneeded_time": "How long a machine must be unneeded before it is removed.",
            "watch.scale_down_delay_after_add": "How long scale-down is paused after a pool has grown.",
            "watch.scale_down_utilization_threshold": (
                "A machine is kept if its pods request more than this share of its CPU or memory."
            ),
            "watch.skip_nodes_with_local_storage": (
                "Keeps machines whose pods have `emptyDir` or `hostPath` volumes."
            ),
            "watch.skip_nodes_with_system_pods": "Keeps machines with `kube-system` pods that have no PDB.",
            "watch.expendable_pods_priority_cutoff": "The autoscaler ignores pods with a lower priority.",
        },
    ),
    Section(
        "Images and container runtimes",
        {
            "images.pause": "The pause image. By default, KubeForge builds one.",
            "images.test": "The image of the test pods of `up`. By default, KubeForge builds one.",
            "images.archives": (
                "[Image archives](images.md#preload-images-without-a-registry) that `up` imports on every "
                "node."
            ),
            "images.csi.driver": (
                "The image of the cloud's CSI driver. It and its sidecars default to upstream's."
            ),
            "images.csi.provisioner": "The provisioner sidecar's image.",
            "images.csi.attacher": "The attacher sidecar's image.",
            "images.csi.resizer": "The resizer sidecar's image.",
            "images.csi.registrar": "The registrar sidecar's image.",
            "images.csi.liveness_probe": "The liveness probe sidecar's image.",
            "registries": (
                "[Mirrors and credentials](#each-of-registries) by registry name, such as "
                "`registry.example.com:5000`. `*` matches all others."
            ),
            "runtimes": "[Additional runtimes](#each-of-runtimes), by the name of their RuntimeClass.",
            "container_runtime.endpoint": (
                "The CRI socket of [an existing runtime](nodes.md#cri-o). If it is empty, KubeForge "
                "installs containerd."
            ),
        },
    ),
    Section(
        "Each of `registries`",
        {
            "mirrors": "Mirror URLs, which are tried in order before the registry.",
            "fallback": "Contacts the registry itself if the mirrors fail.",
            "username": "The user name for pods without an image pull secret.",
            "password": "The user's password.",
            "ca": "The registry's CA certificates (PEM).",
            "insecure": "Skips TLS verification and allows plain HTTP.",
        },
        registries.RegistrySettings,
        text="A registry's settings also apply when it is used as a mirror, matched by its own name.",
    ),
    Section(
        "Each of `runtimes`",
        {
            "path": (
                "The path of a runc-compatible program or a shim (`containerd-shim-...`). Omit it for "
                "`crun`, which is installed automatically."
            ),
            "config": "The shim's configuration file.",
            "annotations": (
                "Patterns of pod annotations that are passed to the runtime: `[io.katacontainers.*]`."
            ),
            "overhead": "The pod overhead: `{cpu: 250m, memory: 120Mi}`.",
            "node_selector": "The labels of the nodes that have this runtime. Defaults to all nodes.",
        },
        runtimes.RuntimeSettings,
    ),
    Section(
        "Local machines",
        {
            "local.network": (
                "The subnet of `provider: local`, or one of each IP family. This computer gets the first "
                "address. A dual-stack cluster gets a generated second subnet by default."
            ),
            "local.image": (
                "`full` has the service packages preinstalled. With `bare`, the roles install them."
            ),
            "local.release": "Debian `bookworm` or `trixie`, or Ubuntu `jammy`, `noble` or `resolute`.",
            "local.pools": (
                "[Pools of workers](#each-of-localpools), in addition to the machines in the inventory."
            ),
        },
    ),
    Section(
        "Each of `local.pools`",
        {
            **_POOL,
            "size": (
                "Each machine's resources: `cpu=1,memory=2Gi`. An omitted resource defaults to the whole "
                "computer's."
            ),
        },
        local_machines.LocalPool,
    ),
    Section(
        "Virtual machines on libvirt",
        {
            "libvirt.uri": (
                "The hypervisor of [`provider: libvirt`](libvirt.md). `qemu+ssh://USER@HOST/system` "
                "requires `bridge`."
            ),
            "libvirt.image": (
                "The URL or path of a qcow2 cloud image. Defaults to the latest Debian 13 image."
            ),
            "libvirt.image_checksum": (
                "`sha256:DIGEST`, `sha512:DIGEST` or the https URL of a checksum list. Required with a URL."
            ),
            "libvirt.storage_directory": "The hypervisor's directory for the cluster's storage pool.",
            "libvirt.network": "The VMs' subnet, or one of each IP family.",
            "libvirt.bridge": "An existing Linux bridge on the hypervisor, instead of a NAT network.",
            "libvirt.gateway": (
                "The IP address of the bridge's router. Defaults to the subnet's first address."
            ),
            "libvirt.dns_servers": "The DNS servers of new VMs. Defaults to the gateway.",
            "libvirt.sizes.control_plane": "The size of each control-plane VM.",
            "libvirt.sizes.workers": "The size of each worker, and the default for pools.",
            "libvirt.sizes.etcd": "The size of each etcd VM.",
            "libvirt.sizes.load_balancer": "The size of each load balancer.",
            "libvirt.pools": (
                "Pools of workers, with the [keys of local pools](#each-of-localpools). A pool's `size` "
                "overrides parts of `sizes.workers`."
            ),
            "libvirt.pool_addresses": (
                "The range or subnet from which pools get addresses. Required for pools on a bridge."
            ),
        },
    ),
    Section(
        "Machines in a cloud",
        {
            "cloud.region": "The region, which every [cloud](cloud.md) requires.",
            "cloud.zones": "The availability zones. Defaults to the region's first three.",
            "cloud.project": "The project. Required in Google Cloud.",
            "cloud.subscription": (
                "The Azure subscription. Defaults to the one that `az account show` prints."
            ),
            "cloud.network": "The CIDR of the new or existing network.",
            "cloud.existing.network": (
                "The name or ID of an [existing network](cloud.md#use-an-existing-vpc)."
            ),
            "cloud.existing.vpc": "The AWS name for `cloud.existing.network`.",
            "cloud.existing.private": (
                "Existing subnets for the machines. AWS needs one for each of `cloud.zones`."
            ),
            "cloud.existing.public": (
                "Existing subnets for resources with a public address, in the same form."
            ),
            "cloud.existing.security_groups": (
                "Additional security groups for all machines: application security groups in Azure, and "
                "network tags in Google Cloud."
            ),
            "cloud.control_plane.count": "The number of machines, which are spread across the zones.",
            "cloud.control_plane.size": (
                "The instance type. Defaults to a general-purpose one with 2 vCPUs and 8 GB."
            ),
            "cloud.control_plane.architecture": "The CPU architecture.",
            "cloud.control_plane.disk": "The disk size in GiB.",
            "cloud.control_plane.zones": "The control plane's zones. Defaults to all.",
            "cloud.pools": (
                "The [worker pools](#each-of-cloudpools). Defaults to one named `default` with 2 machines."
            ),
            "cloud.api_load_balancer": (
                "Puts the API behind the load balancer of the `cloud`, or behind `haproxy` machines."
            ),
            "cloud.bastion_size": "The bastion's x86-64 machine size. Defaults to a small one.",
            "cloud.haproxy_size": "The x86-64 size of the `haproxy` machines. Defaults to a small one.",
            "cloud.access.mode": "[How you reach the machines](cloud.md#ssh-access).",
            "cloud.access.ssh_from": "The networks that may connect to SSH.",
            "cloud.access.api_from": "The networks that may connect to the API.",
            "cloud.access.metrics": "Opens the metrics ports between nodes. `monitoring.enabled` implies it.",
            "cloud.access.nodes_from": (
                "The networks of [your own machines](cloud.md#hybrid-clusters) that join as nodes."
            ),
            "cloud.dns.name": "A DNS name for the API. Defaults to the load balancer's own name.",
            "cloud.dns.zone": "The cloud's ID of the existing DNS zone for that name.",
            "cloud.image": (
                "The cloud's ID of the image for machines with the control plane's architecture. Defaults to "
                "the official Debian image."
            ),
            "cloud.debian_release": (
                "The release of the Debian image for new machines. By default, a new cluster gets `13`, and "
                "one that was created with `12` keeps it."
            ),
            "cloud.registries": (
                "The cloud's [private registries](cloud.md#private-container-registries) from which the "
                "nodes may pull images."
            ),
            "cloud.tags": "Tags for all cloud resources.",
            "cloud.backend": "A backend for Pulumi's state. Defaults to the state directory.",
            "cloud.csi": "Installs the cloud's CSI driver and a default StorageClass.",
        },
    ),
    Section(
        "Each of `cloud.pools`",
        {
            **_POOL,
            "size": "The instance type, with the same default as `cloud.control_plane.size`.",
            "architecture": "The CPU architecture.",
            "zones": "The pool's zones. Defaults to all.",
            "disk": "The disk size in GiB.",
            "image": "The machine image. Defaults to `cloud.image`, or Debian's for another architecture.",
            "spot": "Uses spot instances, which the cloud can reclaim.",
        },
        cloud.NodePool,
        text="These pools also have the settings of [local pools](#each-of-localpools).",
        extends="Each of `local.pools`",
    ),
    Section(
        "A machine's kubelet",
        {
            "max_pods": "The maximum number of pods. Defaults to 110.",
            "pod_pids_limit": (
                "The maximum number of processes in a pod. Defaults to 4096 in a hardened cluster."
            ),
            "system_reserved": "Resources that are reserved for the system: `{cpu: 500m, memory: 1Gi}`.",
            "kube_reserved": (
                "Resources that are reserved for the Kubernetes components. [Control-plane machines have a "
                "default](nodes.md#memory-reserved-for-the-control-plane)."
            ),
            "reserved_system_cpus": "Specific CPUs to reserve instead of a quantity, such as `0-1`.",
            "reserved_memory": (
                "The reserved memory of each NUMA node, for `memory_manager_policy`: `{0: {memory: 1Gi}}`. "
                "By default all of it is on node 0."
            ),
            "eviction_hard": (
                "Hard eviction thresholds: `{memory.available: 500Mi}`. Omitted signals keep their defaults."
            ),
            "eviction_soft": "Soft eviction thresholds.",
            "eviction_soft_grace_period": (
                "How long each soft threshold must be exceeded: `{memory.available: 1m}`."
            ),
            "cpu_manager_policy": "The CPU Manager policy: `none` or `static`.",
            "cpu_manager_policy_options": 'The CPU Manager\'s options: `{full-pcpus-only: "true"}`.',
            "memory_manager_policy": "The Memory Manager policy: `None` or `Static`.",
            "topology_manager_policy": "The Topology Manager policy.",
            "topology_manager_policy_options": "The Topology Manager's options.",
            "topology_manager_scope": "Aligns resources for each `container` or for the whole `pod`.",
            "image_gc_high_threshold_percent": (
                "The disk usage at which image garbage collection starts. Defaults to 85."
            ),
            "image_gc_low_threshold_percent": (
                "The disk usage at which image garbage collection stops. Defaults to 80."
            ),
            "container_log_max_size": (
                "The size at which a container's log file is rotated. Defaults to 10Mi."
            ),
            "container_log_max_files": "How many log files are kept for each container. Defaults to 5.",
            "shutdown_grace_period": "How long graceful node shutdown waits for pods, such as `60s`.",
            "shutdown_grace_period_critical_pods": (
                "The part of that period for critical pods, which are stopped last."
            ),
            "allowed_unsafe_sysctls": "The unsafe sysctls that pods may set: `[net.core.somaxconn]`.",
            "config": "Other KubeletConfiguration fields, except those that follow from cluster settings.",
            "flags": "Kubelet flags without dashes, which override `component_flags.kubelet`: `{v: 4}`.",
        },
        kubelets.KubeletSettings,
        text="Set these in the [variable `kubelet`](nodes.md) of a machine, group or pool.",
    ),
)
