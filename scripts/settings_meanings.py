"""The description of each setting, by section. `settings_page` renders docs/settings.md from it."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from kubeforge.config import addons, bgp, cloud, kubelets, local_machines, metal, registries, runtimes, schema
from kubeforge.inventory import validate

_COMPONENTS = ", ".join(f"`{name}`" for name in validate.COMPONENTS)

_POOL_COUNT_DESCRIPTION = (
    "The number of machines, between `min` and `max`. [`watch`](watch.md#cluster-autoscaling) changes it."
)
_POOL_MIN_DESCRIPTION = (
    "The size below which `watch` does not scale the pool. If it is not set, the pool can scale to zero."
)
_POOL_MAX_DESCRIPTION = (
    "The size up to which `watch` scales the pool. If it is not set, the pool is not autoscaled."
)
_POOL_WITHOUT_DESCRIPTION = (
    "Machines to remove from the pool, such as `[<name>-2]`. They are drained and replaced by others."
)
_POOL_KUBELET_DESCRIPTION = (
    "[Kubelet settings](#a-machines-kubelet) for the pool's machines: `{max_pods: 200}`."
)

PAGE_HEADER = """\
# Settings

<!-- written by scripts/settings_page.py -->

Cluster settings go under `kubeforge` in the inventory's `all.vars`, or in `group_vars/all/`. You only need to
set those that differ from the default. Dotted names on this page are nested keys: `network.mode` means
`kubeforge: {network: {mode: ...}}`. Durations are written like `365d`, `12h` or `1h30m`.

Unknown keys and invalid values are rejected, all in one report, with their line numbers and the closest valid
names. After you change a setting, preview the effect with `kubeforge plan` and apply it with `kubeforge up`.

Releases up to 0.3 accepted any text for labels, taints, host names, images and some other values. An invalid
one stops only `up`, `plan`, `doctor` and `watch`, so you can still inspect, back up and delete the cluster.
If an installed cluster can run with the value, as with a malformed SAN, `up` only warns about it.

## Editor support

`kubeforge init` writes a JSON schema to `.kubeforge.schema.json`, next to the inventory. Editors that use
yaml-language-server read it for completion, descriptions and validation, without network access. To add it to
an existing inventory, or to update it after you upgrade KubeForge, run:

    kubeforge schema > .kubeforge.schema.json

The inventory's first line refers to it: `# yaml-language-server: $schema=./.kubeforge.schema.json`. The
schema checks single values, while `kubeforge plan` also checks them against each other and the machines.
"""

MACHINES = """\
## Host variables

You can set these on a machine, in addition to Ansible's variables such as `ansible_host` and `ansible_user`.

| Variable | Description |
| --- | --- |
| `kubeforge_address` | The address at which the other machines reach it, if that is not `ansible_host`. |
| `kubeforge_node_labels` | Node labels: `{disk: fast}`. |
| `kubeforge_node_taints` | Node taints: `["dedicated=batch:NoSchedule"]`. |
| `kubelet` | [Kubelet settings](#a-machines-kubelet): `{max_pods: 200}`. |

Labels and taints must be valid in Kubernetes. YAML's `true` becomes the label value `True`, and `1.10`
becomes `1.1`, so quote such values. Control-plane nodes are tainted if the cluster has workers.

`up` adds, updates and removes [labels and taints](operate.md#built-in-objects-labels-and-taints)
on existing nodes.
"""


class Section(msgspec.Struct, frozen=True):
    """A table: the fields of `kind`, or those of the cluster settings that `meanings` names, dotted."""

    title: str
    meanings: Mapping[str, str]
    kind: type[msgspec.Struct] = schema.ClusterSettings
    text: str = ""


SECTIONS = (
    Section(
        "Cluster",
        {
            "name": "The cluster's name. Its state directory is `.kubeforge/<name>/` next to the inventory.",
            "provider": (
                "Where the machines come from. `none` uses existing machines, `local` starts them on "
                "this computer, `libvirt` creates [VMs](libvirt.md), and `aws`, `gcp` and `azure` "
                "create them in [a cloud](cloud.md)."
            ),
            "kubernetes_version": "The Kubernetes version. Only the default is supported.",
            "datastore": (
                "`sqlite` is embedded in the API server and supports one control-plane machine. You can "
                "migrate from it to `etcd` later, but not back."
            ),
            "manage_firewall": (
                "Opens the cluster's ports in each machine's [host firewall](ports.md#host-firewalls), after "
                "your own rules. With `false`, you open them yourself."
            ),
            "metrics_server": (
                "Serves the metrics API for `kubectl top` and the HPA. Set it to `false` to remove it "
                "and install your own."
            ),
            "cgroup_driver": "The cgroup driver. Detected if empty.",
            "component_flags": (
                "Extra upstream flags for each component, without the leading dashes: "
                '`{kube-apiserver: {max-requests-inflight: "800"}}`. The components are '
                f"{_COMPONENTS}."
            ),
            "scheduler.plugins": (
                "[Custom scheduler plugins](scheduler-plugins.md), as wheels or as directories with a "
                "`pyproject.toml`."
            ),
            "scheduler.config": (
                "Fields of the KubeSchedulerConfiguration, such as `profiles` and `extenders`."
            ),
            "feature_gates": (
                "`GenericWorkload: true` enables [PodGroups](compatibility.md#scheduler). No other "
                "feature gate can be changed."
            ),
            "log_verbosity": "The log level, as with klog's `-v`.",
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
                "A virtual IP for HA: an unused address that keepalived moves between the load "
                "balancers, or between the control-plane machines if there are no load balancers."
            ),
            "api.vip_interface": (
                "The interface for the virtual IP. Defaults to the one with the machine's address."
            ),
            "api.extra_sans": "Additional names and addresses (SANs) for the API server's certificate.",
        },
    ),
    Section(
        "Networking",
        {
            "pod_cidr": (
                "The pod network. For [dual-stack](networking.md#dual-stack), list both "
                "families in either order: `10.244.0.0/16,fd00:10:244::/56`. "
                "[IPv6-only](networking.md#ipv6-only) is also supported. "
                "It [can change later](migrations.md#the-pod-cidr)."
            ),
            "node_cidr_mask_size": (
                "The prefix length of each node's range in the pod network. A new value reaches existing "
                "nodes only in a [migration](migrations.md#the-pod-cidr)."
            ),
            "node_cidr_mask_size_ipv6": "The prefix length of each node's range in the IPv6 pod network.",
            "extra_service_cidrs": (
                "Further ranges for Services, which you can add to a running cluster; see "
                "[The Service CIDR](migrations.md#the-service-cidr)."
            ),
            "service_cidr": (
                "The Service network, from `/12` to `/27`. The API gets the first address and cluster "
                "DNS the tenth. For dual-stack, use the same order as in `pod_cidr`: "
                "`10.96.0.0/12,fd00:10:96::/112`."
            ),
            "cluster_domain": "The cluster's DNS domain.",
            "node_port_range": "The port range for NodePort Services.",
            "network.plugin": (
                "The CNI plugin. `flannel`, `calico` and `cilium` are installed by an add-on. With "
                "`none` you install one yourself. See [other CNI "
                "plugins](networking.md#third-party-cni-plugins)."
            ),
            "network.mode": (
                "Use `routes` if the machines share a subnet, and `vxlan` if they do not. Clouds always "
                "use `vxlan`."
            ),
            "network.mtu": "The pods' MTU. `0` detects it.",
            "network.vxlan_port": "The UDP port of VXLAN. See [VMware](networking.md#vxlan-on-vmware).",
            "network.vxlan_checksum_offload": (
                "Whether VXLAN leaves checksums to the network card. By default, the built-in network does "
                "unless the machine has a vmxnet3 card."
            ),
            "network.encryption": (
                "[Encrypts pod traffic](networking.md#encryption-with-wireguard-or-ipsec) between machines."
            ),
            "network.bgp.asn": "The nodes' AS number.",
            "network.bgp.peers": (
                "The [routers](#each-of-networkbgppeers) to which the nodes announce routes. See "
                "[BGP](networking.md#bgp)."
            ),
            "network.bgp.announce": (
                "What to announce: `load_balancers` for the addresses of `metal_load_balancer`, `pods` "
                "for the pod networks."
            ),
            "kube_proxy": "Set it to `false` if your CNI plugin or another program replaces kube-proxy.",
            "proxy_config": "Further fields of the KubeProxyConfiguration, such as `nodePortAddresses`.",
            "proxy_mode": (
                "The [kube-proxy mode](services.md#kube-proxy-modes). You can change it on a running cluster."
            ),
        },
        text=("The pod, Service and machine networks must not overlap. See [networking](networking.md)."),
    ),
    Section(
        "Services of type LoadBalancer",
        {
            "metal_load_balancer.addresses": (
                "Unused addresses in the machines' network, as ranges (`192.0.2.100-192.0.2.120`), CIDRs "
                "or single addresses. They form the pool `default`, and each Service gets one. Without "
                "any addresses, load balancers are disabled."
            ),
            "metal_load_balancer.avoid_buggy_addresses": "Skips addresses that end in .0 or .255.",
            "metal_load_balancer.pools": "Additional [address pools](#each-of-metal_load_balancerpools).",
            "metal_load_balancer.interface": (
                "The interface on which keepalived announces the addresses. Defaults to the one with the "
                "machine's address."
            ),
            "metal_load_balancer.router_ids": (
                "The range of VRRP router IDs. Each address of an IP family needs one. The range must "
                "not include 51, which the API's virtual IP uses."
            ),
        },
        text=(
            "These settings are for bare metal and other machines that you provide. In a cloud, Services "
            "use the cloud's load balancers."
        ),
    ),
    Section(
        "Each of `network.bgp.peers`",
        {
            "address": "The router's address. A peer with an IPv6 address receives the IPv6 routes.",
            "asn": "The router's AS number.",
            "port": "The router's BGP port.",
            "password": 'The password for TCP MD5 signatures: up to 80 ASCII characters, without `"`.',
            "node_selector": (
                "Selects the nodes that peer with this router by their `kubeforge_node_labels`: `{rack: "
                "a}`. Defaults to all nodes."
            ),
        },
        bgp.BgpPeer,
    ),
    Section(
        "Cluster DNS",
        {
            "dns.provider": (
                "`kubeforge` runs `cluster-dns` on the control plane, `coredns` deploys CoreDNS, and "
                "`external` leaves DNS and its Service to you. If it is not set, new clusters with Calico or "
                "Cilium also get CoreDNS."
            ),
            "dns.address": (
                "The name server that pods use; by default the tenth address of `service_cidr`. An "
                "address in `service_cidr` also becomes the cluster IP of `kube-dns`."
            ),
            "dns.upstream_servers": "The servers for external names, instead of those in `/etc/resolv.conf`.",
            "dns.stub_domains": "Domains that have their own servers: `{corp.example: [192.0.2.53]}`.",
            "dns.hosts": "Static names with their addresses: `{git.example: [192.0.2.7]}`.",
            "dns.image": "The image of CoreDNS, if it is deployed.",
            "dns.replicas": "The number of CoreDNS pods, if it is deployed.",
        },
        text="See [Cluster DNS](services.md#cluster-dns).",
    ),
    Section(
        "Monitoring",
        {"monitoring.enabled": "Lets Prometheus discover the components and scrape them with a token."},
        text="See [Metrics](metrics.md#scraping-with-prometheus).",
    ),
    Section(
        "HTTP proxy",
        {
            "http_proxy.url": "The proxy for apt and containerd, such as `http://proxy.example.org:3128`.",
            "http_proxy.https_url": "The proxy for HTTPS requests, if it is not `url`.",
            "http_proxy.username": "The user name for the proxy.",
            "http_proxy.password": "The password for the proxy. Encrypt it with `ansible-vault`.",
            "http_proxy.no_proxy": "Hosts, domains and CIDRs to reach directly, besides the cluster's own.",
        },
        text="See [HTTP proxy](install.md#http-proxy).",
    ),
    Section(
        "Ingresses",
        {
            "gateway.enabled": (
                "Serves Ingresses and Gateways of the class `kubeforge` on ports 80 and 443 of every "
                "node. No other program may listen on these ports."
            ),
            "gateway.timeout": "How long to wait for the next part of a pod's response.",
            "gateway.max_connections": "The maximum number of concurrent client connections on each node.",
            "gateway.max_header_kib": (
                "The maximum size of the headers of a request or response, in KiB. Each active request "
                "uses buffers of this size."
            ),
            "gateway.nginx_class": "Also serves Ingresses of the [class `nginx`](ingress-nginx.md).",
            "gateway.classes": "Further IngressClasses to serve like the class `nginx`, such as `internal`.",
            "gateway.default_certificate": (
                "The TLS Secret, as `namespace/name`, for hosts that have no certificate of their own."
            ),
            "gateway.external_names": (
                "Whether backends can be [ExternalName Services](ingress-nginx.md#externalname-services). "
                "If unset, only those of the classes `nginx` and `gateway.classes` can."
            ),
            "gateway.shared_client_cas": (
                "The Secrets, as `namespace/name`, that `auth-tls-secret` can name from any namespace."
            ),
            "gateway.trusted_proxies": (
                "The addresses and CIDRs of [proxies](ingress.md#behind-another-proxy) whose "
                "`X-Forwarded-For` and `X-Forwarded-Proto` headers are used."
            ),
            "gateway.proxy_protocol_sources": (
                "The addresses and CIDRs of load balancers that must send a PROXY protocol header."
            ),
            "gateway.access_log": "Logs each request to the journal of the unit `gateway-haproxy`.",
        },
        text=(
            "These settings configure the built-in controller for "
            "[Ingress](ingress.md#ingress) and the [Gateway "
            "API](ingress.md#gateway-api)."
        ),
    ),
    Section(
        "Each of `metal_load_balancer.pools`",
        {
            "name": "The pool's name. A Service selects it with the annotation `kubeforge.io/address-pool`.",
            "addresses": "The pool's addresses, in the format of `metal_load_balancer.addresses`.",
            "auto_assign": (
                "Also assigns these addresses to Services that name no pool, once the earlier pools are "
                "exhausted."
            ),
            "avoid_buggy_addresses": "Skips addresses that end in .0 or .255.",
        },
        metal.MetalPool,
    ),
    Section(
        "Volumes on the nodes' disks",
        {
            "node_storage.enabled": (
                "Enables local volumes. By default they are enabled with the providers `none`, "
                "`local` and `libvirt`, and disabled in a cloud. `false` is rejected while volumes exist."
            ),
            "node_storage.path": (
                "A dedicated directory for the volumes on every node. It cannot be changed while "
                "it has volumes."
            ),
            "node_storage.default": (
                "Makes this the default StorageClass for PVCs that name none. Another default "
                "StorageClass in the cluster takes precedence."
            ),
        },
        text=("These settings configure [local PersistentVolumes](storage.md#local-persistent-volumes)."),
    ),
    Section(
        "NFS and iSCSI",
        {
            "volume_tools": (
                "The packages to install on the nodes: any of `nfs`, `iscsi`, `lvm` and `cryptsetup`. "
                "Removing an entry does not uninstall its package."
            )
        },
        text="See [NFS and iSCSI volumes](storage.md#nfs-and-iscsi).",
    ),
    Section(
        "Security and certificates",
        {
            "hardening": (
                "The [hardening profile](hardening.md#hardening-profiles). `standard` encrypts Secrets, "
                "enables the audit log and seccomp, sets a PID limit for each pod, allows only GCM "
                "ciphers and disables profiling. `baseline` and `restricted` also set that Pod Security "
                "level for new namespaces. Defaults to `standard`, or to `none` for clusters that were "
                "created before this setting existed."
            ),
            "encryption_at_rest": (
                "How Secrets are encrypted in the datastore. Follows `hardening` by default. On a "
                "running cluster, `up` first distributes the key, and then starts encrypting. "
                "To encrypt existing Secrets, run `kubectl get secrets -A -o json \\| kubectl replace -f "
                "-`."
            ),
            "pki.algorithm": "The algorithm for new keys.",
            "pki.ca_lifetime": "The lifetime of the CAs, which the first `up` creates.",
            "pki.leaf_lifetime": "The lifetime of all other certificates.",
            "pki.renew_before": "A certificate is renewed when it has less than this time left.",
        },
    ),
    Section(
        "Backups",
        {
            "backup.schedule": (
                "When the control-plane machines take [scheduled backups](backup.md#scheduled-backups): "
                "a five-field cron expression in UTC (`30 3 * * *`), or an interval that divides an hour "
                "or a day evenly (`6h`). Disabled if empty. `kubeforge init` writes a nightly schedule."
            ),
            "backup.keep": (
                "How many backups to keep in object storage, in the admin host's directory, or on each "
                "machine."
            ),
            "backup.target": (
                "Where backups are stored: a directory on the machines, object storage "
                "(`s3://bucket/prefix`), or a directory on the admin host (`operator:backups`, next to "
                "the inventory)."
            ),
            "backup.s3.endpoint": "The URL of S3-compatible storage such as MinIO or Ceph. Defaults to AWS.",
            "backup.s3.region": "The bucket's region. With `provider: aws`, it defaults to `cloud.region`.",
            "backup.s3.path_style": (
                "Puts the bucket in the URL's path instead of the host name. Defaults to `true` with an "
                "`endpoint` or a bucket name that has dots."
            ),
            "backup.s3.access_key": (
                "The access key, used with `backup.s3.secret_key`. On the machines only root can read "
                "it. If it is empty, the machines use their IAM role on AWS."
            ),
            "backup.s3.secret_key": "The secret key. Keep it in an Ansible vault.",
            "backup.s3.ca": "The endpoint's CA certificate (PEM), if the system does not trust it.",
        },
    ),
    Section(
        "Logs",
        {
            "logs.store": "The kind of backend to which the nodes send container logs. Disabled if empty.",
            "logs.url": (
                "The backend's URL: `https://loki.example.com`, `https://search.example.com:9200`, "
                "`tls://syslog.example.com:6514` or `tcp://...`."
            ),
            "logs.username": (
                "The user name, used with `logs.password`. On the machines only root can read the "
                "credentials."
            ),
            "logs.password": "The password. Keep it in an Ansible vault.",
            "logs.token": "A bearer token or an Elasticsearch API key, instead of a user name and password.",
            "logs.ca": "The backend's CA certificate (PEM), if the system does not trust it.",
            "logs.tenant": "The tenant, for a multi-tenant Loki.",
            "logs.index": "The index or data stream. Defaults to `logs-kubernetes-default`.",
            "logs.labels": "Labels to add to every line: `{cluster: production}`.",
            "logs.pod_labels": "The pod labels to add to each pod's lines: `[app]`.",
            "logs.audit": "Also sends the API servers' audit log.",
            "logs.journal": "Also sends the journal of the cluster's systemd units on the nodes.",
            "logs.disk": "The disk space on each node for unsent logs that the kubelet has already deleted.",
        },
        text=(
            "See [log shipping](logs.md) for what is sent and what happens when the backend is unavailable."
        ),
    ),
    Section(
        "Add-ons",
        {"addons": "The [add-ons](#each-of-addons) to install, in order."},
        text="See [add-ons](addons.md) for how they are installed, updated and pruned.",
    ),
    Section(
        "Each of `addons`",
        {
            "name": "The name of the add-on, and of its Helm release if it is a chart.",
            "manifests": "Manifest files, directories and downloads: `{url: https://..., sha256: ...}`.",
            "kustomize": "A directory to build with Kustomize.",
            "chart.name": (
                "A Helm chart: a directory, an archive, an `oci://...` address, or the name of a chart "
                "in a repository."
            ),
            "chart.repository": (
                "The repository's URL. Leave it empty to use a repository from `helm repo add`, and "
                "write the name as `name/chart`."
            ),
            "chart.version": "The chart's version. Required for a remote chart.",
            "chart.values": "Values that override those in `value_files`.",
            "chart.value_files": "YAML files of values. Later files override earlier ones.",
            "namespace": (
                "The namespace for objects that name none. It is created if it is missing. Defaults to "
                "`default`."
            ),
            "wait": "Set it to `false` to continue without waiting for workloads to become ready.",
            "timeout": "The time limit for the whole add-on.",
        },
        addons.AddonSettings,
        text=(
            "Set exactly one of `manifests`, `kustomize` and `chart`. Paths are relative to the inventory."
        ),
    ),
    Section(
        "etcd, containerd, runc and CNI plugins",
        {
            "software.source": "Where they come from. `kubeforge init` writes `upstream`.",
            "software.mirror": "A directory or URL that has the release files.",
            "software.versions.etcd": "The etcd release, from 3.4 to 3.7.",
            "software.versions.containerd": "The containerd release.",
            "software.versions.runc": "The runc release.",
            "software.versions.cni_plugins": "The release of the reference CNI plugins.",
            "software.checksums": "SHA-256 or SHA-512 of other releases, by keys like `etcd-3.6.15-amd64`.",
        },
        text="See [etcd and containerd](software.md).",
    ),
    Section(
        "Upstream's binaries",
        {
            "upstream.version": "Their Kubernetes version, 1.33 or newer.",
            "upstream.path": "The directory that has them. Without it, the release archive is downloaded.",
            "upstream.components": "The components that run upstream's binary.",
            "upstream.machines": "The same list for single machines, by name. It replaces `components`.",
        },
        text="See [upstream's binaries](upstream.md).",
    ),
    Section(
        "Upgrades",
        {
            "upgrade.batch": (
                "How many workers an upgrade or a rollout changes at a time, as a number or a percentage "
                "of all workers."
            ),
            "upgrade.drain": "When to drain a node before changing it.",
            "upgrade.skip_checks": (
                "The [health checks](operate.md#health-checks) that rollouts, the verification and `status` "
                "leave out, because a deliberate setting breaks them."
            ),
        },
        text="See [upgrades](upgrade.md).",
    ),
    Section(
        "`kubeforge watch`",
        {
            "watch.scan_interval": "How often the cluster is checked.",
            "watch.drift_interval": (
                "How often the machines are compared with the inventory. `0s` disables drift detection."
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
                "Set it to `false` to also evict pods with `emptyDir` or `hostPath` volumes."
            ),
            "watch.skip_nodes_with_system_pods": (
                "Set it to `false` to evict `kube-system` pods like any others."
            ),
            "watch.expendable_pods_priority_cutoff": "The autoscaler ignores pods with a lower priority.",
        },
        text="See [continuous reconciliation and autoscaling](watch.md).",
    ),
    Section(
        "Images",
        {
            "images.pause": (
                "The pause image. If it is empty, KubeForge builds one, so no registry is needed."
            ),
            "images.test": (
                "The image of the pods with which `up` verifies the cluster. If it is empty, KubeForge "
                "builds one."
            ),
            "images.archives": (
                "[Image archives](images.md#preload-images-without-a-registry) that `up` imports on every "
                "node. Paths are relative to the inventory."
            ),
            "images.csi.driver": (
                "The image of the cloud's CSI driver. This and the sidecar images below default to "
                "upstream's."
            ),
            "images.csi.provisioner": "The sidecar that provisions disks for PVCs.",
            "images.csi.attacher": "The sidecar that attaches disks to machines.",
            "images.csi.resizer": "The sidecar that expands disks.",
            "images.csi.registrar": "The sidecar that registers the driver with the kubelet.",
            "images.csi.liveness_probe": "The sidecar that checks the driver's health.",
            "registries": (
                "[Mirrors and credentials](#each-of-registries) by registry name, such as `docker.io` or "
                "`registry.example.com:5000`. `*` matches all other registries."
            ),
        },
    ),
    Section(
        "Each of `registries`",
        {
            "mirrors": "Mirror URLs, which are tried in order before the registry.",
            "fallback": "Set it to `false` to use only the mirrors.",
            "username": "The user name for pods without an image pull secret.",
            "password": "The password. You can keep it in an Ansible vault.",
            "ca": "The registry's CA certificates (PEM): `\"{{ lookup('file', 'ca.crt') }}\"`.",
            "insecure": "Skips TLS verification and allows plain HTTP.",
        },
        registries.RegistrySettings,
        "A registry's settings also apply when it is used as a mirror, matched by its own name.",
    ),
    Section(
        "Container runtimes",
        {
            "runtimes": "[Additional runtimes](#each-of-runtimes), by the name of their RuntimeClass.",
            "container_runtime.endpoint": (
                "The CRI socket of an existing runtime, such as `unix:///run/crio/crio.sock`. If it is "
                "empty, KubeForge installs containerd."
            ),
        },
        text="See [other runtimes](nodes.md#other-runtimes).",
    ),
    Section(
        "Each of `runtimes`",
        {
            "path": (
                "The path on the machines of a runc-compatible program or a shim "
                "(`containerd-shim-...`). Leave it empty for `crun`, which is installed automatically."
            ),
            "config": "The shim's configuration file.",
            "annotations": (
                "Patterns of pod annotations that are passed to the runtime: `[io.katacontainers.*]`."
            ),
            "overhead": (
                "The pod overhead, in addition to the containers' resources: `{cpu: 250m, memory: 120Mi}`."
            ),
            "node_selector": "The labels of the nodes that have this runtime. Defaults to all nodes.",
        },
        runtimes.RuntimeSettings,
    ),
    Section(
        "Local machines",
        {
            "local.network": (
                "The machines' subnet. This computer gets its first address. You can add a subnet of the "
                "other IP family after a comma. For a dual-stack pod network, one is generated if you do "
                "not."
            ),
            "local.image": (
                "`full` has the service packages preinstalled. With `bare`, the roles install them."
            ),
            "local.release": "Debian `bookworm` or `trixie`, or Ubuntu `jammy`, `noble` or `resolute`.",
            "local.pools": (
                "[Pools of workers](#each-of-localpools), in addition to the machines in the inventory."
            ),
        },
        text="These settings apply to `provider: local`.",
    ),
    Section(
        "Each of `local.pools`",
        {
            "name": "The pool's name. Its machines are named `<name>-1`, `<name>-2` and so on.",
            "count": _POOL_COUNT_DESCRIPTION,
            "min": _POOL_MIN_DESCRIPTION,
            "max": _POOL_MAX_DESCRIPTION,
            "size": (
                "Each machine's resources: `cpu=1,memory=2Gi`. An omitted resource defaults to all that "
                "the computer has."
            ),
            "without": _POOL_WITHOUT_DESCRIPTION,
            "labels": "Node labels.",
            "taints": "Node taints: `[{key: dedicated, value: gpu, effect: NoSchedule}]`.",
            "kubelet": _POOL_KUBELET_DESCRIPTION,
        },
        local_machines.LocalPool,
    ),
    Section(
        "Virtual machines on libvirt",
        {
            "libvirt.uri": "The hypervisor. `qemu+ssh://USER@HOST/system` requires `bridge`.",
            "libvirt.image": (
                "A qcow2 cloud image: a URL, or a path on the admin host, relative to the inventory. "
                "Defaults to the latest Debian 13 image."
            ),
            "libvirt.image_checksum": (
                "`sha256:DIGEST`, `sha512:DIGEST` or the https URL of a checksum list. Required with a URL."
            ),
            "libvirt.storage_directory": "Where the cluster's storage pool is created on the hypervisor.",
            "libvirt.network": "The VMs' subnet. You can add one of the other IP family after a comma.",
            "libvirt.bridge": "An existing Linux bridge on the hypervisor, instead of a NAT network.",
            "libvirt.gateway": "The router of the bridge's network. Defaults to the subnet's first address.",
            "libvirt.dns_servers": "The DNS servers of new VMs. Defaults to the gateway.",
            "libvirt.sizes.control_plane": "The CPUs, memory and disk of each control-plane VM.",
            "libvirt.sizes.workers": "The size of each worker, and the default for pools.",
            "libvirt.sizes.etcd": "The size of each VM in the group `etcd`.",
            "libvirt.sizes.load_balancer": "The size of each load balancer.",
            "libvirt.pools": (
                "Pools of workers, with the [keys of local pools](#each-of-localpools). A pool's `size` "
                "overrides parts of `sizes.workers`."
            ),
            "libvirt.pool_addresses": (
                "The range or subnet from which pools get addresses. Required for pools on a bridge."
            ),
        },
        text="These settings apply to `provider: libvirt`. See [virtual machines](libvirt.md).",
    ),
    Section(
        "Machines in a cloud",
        {
            "cloud.region": "The region. Required.",
            "cloud.zones": "The availability zones. Defaults to the region's first three.",
            "cloud.project": "The project. Required in Google Cloud.",
            "cloud.subscription": (
                "The Azure subscription. Defaults to the one that `az account show` prints."
            ),
            "cloud.network": "The CIDR of the network to create, or of the existing network.",
            "cloud.existing.network": "The name or ID of an existing network to use instead of creating one.",
            "cloud.existing.vpc": "The AWS name for `cloud.existing.network`.",
            "cloud.existing.private": (
                "Existing subnets for the machines. AWS needs one for each of `cloud.zones`."
            ),
            "cloud.existing.public": (
                "Existing subnets for resources with a public address, in the same form."
            ),
            "cloud.existing.security_groups": (
                "Additional security groups for all machines. These are application security groups in "
                "Azure and network tags in Google Cloud."
            ),
            "cloud.control_plane.count": (
                "The number of control-plane machines. They are spread across the zones."
            ),
            "cloud.control_plane.size": (
                "The cloud's instance type. Defaults to a general-purpose type with 2 vCPUs and 8 GB."
            ),
            "cloud.control_plane.architecture": "The CPU architecture.",
            "cloud.control_plane.disk": "The disk size in GiB.",
            "cloud.control_plane.zones": "The control plane's zones. Defaults to all of the cluster's zones.",
            "cloud.pools": (
                "The [worker pools](#each-of-cloudpools). Defaults to one pool named `default` with 2 "
                "machines."
            ),
            "cloud.api_load_balancer": (
                "Puts the API behind the cloud's load balancer, or behind `haproxy` machines."
            ),
            "cloud.access.mode": (
                "How you reach the machines: through a bastion host, at `public` addresses, or only at "
                "`private` addresses, which also applies to the API and needs an existing network. `ssm` "
                "uses AWS Session Manager, and `iap` uses Google's Identity-Aware Proxy."
            ),
            "cloud.access.ssh_from": "The networks that may connect to SSH.",
            "cloud.access.api_from": "The networks that may connect to the API.",
            "cloud.access.metrics": "Opens the metrics ports between nodes. `monitoring.enabled` implies it.",
            "cloud.access.nodes_from": (
                "The networks of [your own machines](cloud.md#hybrid-clusters) that join as nodes."
            ),
            "cloud.dns.name": (
                "A DNS name for the API, such as `api.example.org`. Defaults to the load balancer's own name."
            ),
            "cloud.dns.zone": "The cloud's ID of the existing DNS zone in which the record is created.",
            "cloud.image": "The cloud's ID of the machine image. Defaults to the official Debian image.",
            "cloud.debian_release": (
                "The release of the official Debian image. By default, a new cluster gets 13 and an existing "
                "one keeps its release. A change applies only to machines that are created later."
            ),
            "cloud.tags": "Tags for all cloud resources.",
            "cloud.backend": "Any Pulumi backend, for Pulumi's state. Defaults to the state directory.",
            "cloud.csi": (
                "Installs the cloud's CSI driver (EBS, Persistent Disk or Azure Disk) and a default "
                "StorageClass with encrypted disks."
            ),
        },
        text="These settings apply to the providers `aws`, `gcp` and `azure`. See [clouds](cloud.md).",
    ),
    Section(
        "Each of `cloud.pools`",
        {
            "name": "The pool's name. Its machines are named `<name>-1`, `<name>-2` and so on.",
            "count": _POOL_COUNT_DESCRIPTION,
            "min": _POOL_MIN_DESCRIPTION,
            "max": _POOL_MAX_DESCRIPTION,
            "without": _POOL_WITHOUT_DESCRIPTION,
            "size": "The instance type, with the same default as `cloud.control_plane.size`.",
            "architecture": "The CPU architecture.",
            "zones": "The pool's zones. Defaults to all of the cluster's zones.",
            "disk": "The disk size in GiB.",
            "image": "The machine image. Defaults to `cloud.image`.",
            "spot": "Uses spot instances, which the cloud can reclaim.",
            "labels": "Node labels.",
            "taints": "Node taints: `[{key: dedicated, value: gpu, effect: NoSchedule}]`.",
            "kubelet": _POOL_KUBELET_DESCRIPTION,
        },
        cloud.NodePool,
    ),
    Section(
        "A machine's kubelet",
        {
            "max_pods": "The maximum number of pods. Defaults to 110.",
            "pod_pids_limit": (
                "The maximum number of processes in a pod. Defaults to 4096 in a hardened cluster."
            ),
            "system_reserved": (
                "Resources that are reserved for the system and unavailable to pods: `{cpu: 500m, "
                "memory: 1Gi}`."
            ),
            "kube_reserved": (
                "Resources that are reserved for the Kubernetes components. [Control-plane machines have "
                "a default](nodes.md#memory-reserved-for-the-control-plane)."
            ),
            "reserved_system_cpus": (
                "Specific CPUs to reserve for the system instead of a quantity, such as `0-1`."
            ),
            "reserved_memory": (
                "The reserved memory of each NUMA node, for `memory_manager_policy`: `{0: {memory: "
                "1Gi}}`. By default all of it is on node 0."
            ),
            "eviction_hard": (
                "Hard eviction thresholds: `{memory.available: 500Mi}`. Omitted signals keep their defaults."
            ),
            "eviction_soft": "Soft eviction thresholds, which give pods time to terminate.",
            "eviction_soft_grace_period": (
                "How long each soft threshold must be exceeded: `{memory.available: 1m}`."
            ),
            "cpu_manager_policy": "The CPU Manager policy. `static` gives containers exclusive CPUs.",
            "cpu_manager_policy_options": (
                'Upstream\'s CPU Manager options, such as `{full-pcpus-only: "true"}`.'
            ),
            "memory_manager_policy": (
                "The Memory Manager policy. `Static` allocates memory from as few NUMA nodes as possible."
            ),
            "topology_manager_policy": (
                "The Topology Manager policy, which aligns CPUs, memory and devices on NUMA nodes."
            ),
            "topology_manager_policy_options": "Upstream's Topology Manager options.",
            "topology_manager_scope": (
                "Whether resources are aligned for each container or for the whole pod."
            ),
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
        (
            "Set these in the variable `kubelet` of a machine or group, or under `kubelet` in a pool. "
            "See [node configuration](nodes.md)."
        ),
    ),
)
