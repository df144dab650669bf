"""Computes a pod's hostname and its /etc/hosts.

Source: kubernetes pkg/kubelet/kubelet_pods.go.
"""

from control_plane.api import meta, v1
from control_plane.node.kubelet import pod_util


def render_hosts_file(pod: v1.Pod, ips: tuple[str, ...], hostname: str, domain: str, node_hosts: str) -> str:
    """Renders the pod's /etc/hosts. A hostNetwork pod gets the node's file plus its hostAliases."""
    aliases = [
        f"{alias['ip']}\t" + "\t".join(alias.get("hostnames") or ())
        for alias in pod_util.spec_of(pod).get("hostAliases") or ()
    ]
    aliases_text = "\n# Entries added by HostAliases.\n" + "\n".join(aliases) + "\n" if aliases else ""
    if pod_util.is_host_network(pod):
        return f"# Kubernetes-managed hosts file (host network).\n{node_hosts}{aliases_text}"
    lines = [
        "# Kubernetes-managed hosts file.",
        "127.0.0.1\tlocalhost",
        "::1\tlocalhost ip6-localhost ip6-loopback",
        "fe00::0\tip6-localnet",
        "fe00::0\tip6-mcastprefix",
        "fe00::1\tip6-allnodes",
        "fe00::2\tip6-allrouters",
    ]
    for address in ips:
        names = f"{hostname}.{domain}\t{hostname}" if domain else hostname
        lines.append(f"{address}\t{names}")
    return "\n".join(lines) + "\n" + aliases_text


def hostname_and_domain(pod: v1.Pod, node_name: str, cluster_domain: str) -> tuple[str, str]:
    """The pod's host name and, with a subdomain, its domain.

    Source: pkg/kubelet/kubelet_pods.go (GeneratePodHostNameAndDomain).
    """
    spec = pod_util.spec_of(pod)
    if spec.get("hostnameOverride") and not spec.get("hostNetwork"):
        return str(spec["hostnameOverride"])[:63].rstrip("-."), ""
    if spec.get("hostNetwork"):
        return node_name, ""
    hostname = str(spec.get("hostname") or meta.name_of(pod))[:63].rstrip("-.")
    domain = ""
    if spec.get("subdomain"):
        domain = f"{spec['subdomain']}.{meta.namespace_of(pod)}.svc.{cluster_domain}"
        if spec.get("setHostnameAsFQDN"):
            return f"{hostname}.{domain}", domain
    return hostname, domain
