"""The CIS Kubernetes Benchmark 1.12 for a machine: what kube-bench looks at, and what it wants there.

What a machine tells is gathered by one script; the judgement is pure. Checks that are not here do not apply,
for reasons that docs/hardening.md gives.

Source: CIS Kubernetes Benchmark 1.12; kube-bench's cfg/cis-1.12 for where each check looks.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

import yaml

from control_plane.component_base.ciphers import GCM_SUITES

type Accept = Callable[[str | None], bool]
PROCESSES = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "etcd", "kubelet")
CONFIGURATIONS = {"kubelet": "/var/lib/kubelet/config.yaml", "kube-proxy": "/etc/kubernetes/kube-proxy.yaml"}
SCRIPT = f"""
for name in {" ".join(PROCESSES)}; do
  ps -ww -eo args= | grep "bin/$name " | grep -v grep | head -n 1 | sed "s/^/process $name /"
done
sed -n '/providers:/{{n; s/[^a-z]//gp; q}}' /etc/kubernetes/pki/encryption.yaml 2>/dev/null |
  sed 's/^/process encryption --first-provider=/'
find /etc/kubernetes /etc/systemd/system/kubelet.service /etc/cni/net.d /var/lib/kubelet/config.yaml \\
  /var/lib/etcd -maxdepth 3 -printf 'file %m %u:%g %p\\n' 2>/dev/null
"""


class Facts(NamedTuple):
    """Flags by process, the components' configuration files, and (mode, owner) by path."""

    flags: Mapping[str, Mapping[str, str]]
    configurations: Mapping[str, Mapping[str, Any]]
    files: Mapping[str, tuple[int, str]]


def parse(text: str, configurations: Mapping[str, str]) -> Facts:
    flags: dict[str, dict[str, str]] = {}
    files: dict[str, tuple[int, str]] = {}
    for line in text.splitlines():
        kind, _, remainder = line.partition(" ")
        if kind == "process":
            name, _, arguments = remainder.partition(" ")
            flags[name] = dict(re.findall(r"--([a-z0-9-]+)=(\S*)", arguments))
        elif kind == "file":
            mode, owner, path = remainder.split(" ", 2)
            files[path] = int(mode, 8), owner
    return Facts(flags, {name: yaml.safe_load(content) for name, content in configurations.items()}, files)


def is_set(value: str | None) -> bool:
    return bool(value)


def is_absent(value: str | None) -> bool:
    return value is None


def equals(expected: str) -> Accept:
    return lambda value: value == expected


def not_equals(expected: str) -> Accept:
    return lambda value: value != expected


def contains_item(word: str) -> Accept:
    return lambda value: word in (value or "").split(",")


def lacks_item(word: str) -> Accept:
    return lambda value: not contains_item(word)(value)


def at_least(number: int) -> Accept:
    return lambda value: int(value or 0) >= number


def has_only_strong_ciphers(value: str | None) -> bool:
    return bool(value) and set(re.findall(r"TLS_\w+", value or "")) <= set(GCM_SUITES)


FLAGS: dict[str, tuple[str, tuple[str, ...], Accept]] = {
    "1.2.2": ("kube-apiserver", ("token-auth-file",), is_absent),
    "1.2.4": ("kube-apiserver", ("kubelet-client-certificate", "kubelet-client-key"), is_set),
    "1.2.5": ("kube-apiserver", ("kubelet-certificate-authority",), is_set),
    "1.2.6": ("kube-apiserver", ("authorization-mode",), lacks_item("AlwaysAllow")),
    "1.2.7": ("kube-apiserver", ("authorization-mode",), contains_item("Node")),
    "1.2.8": ("kube-apiserver", ("authorization-mode",), contains_item("RBAC")),
    "1.2.10": ("kube-apiserver", ("enable-admission-plugins",), lacks_item("AlwaysAdmit")),
    "1.2.12": ("kube-apiserver", ("disable-admission-plugins",), lacks_item("ServiceAccount")),
    "1.2.13": ("kube-apiserver", ("disable-admission-plugins",), lacks_item("NamespaceLifecycle")),
    "1.2.14": ("kube-apiserver", ("enable-admission-plugins",), contains_item("NodeRestriction")),
    "1.2.15": ("kube-apiserver", ("profiling",), equals("false")),
    "1.2.16": ("kube-apiserver", ("audit-log-path",), is_set),
    "1.2.17": ("kube-apiserver", ("audit-log-maxage",), at_least(30)),
    "1.2.18": ("kube-apiserver", ("audit-log-maxbackup",), at_least(10)),
    "1.2.19": ("kube-apiserver", ("audit-log-maxsize",), at_least(100)),
    "1.2.21": ("kube-apiserver", ("service-account-lookup",), not_equals("false")),
    "1.2.22": ("kube-apiserver", ("service-account-key-file",), is_set),
    "1.2.23": ("kube-apiserver", ("etcd-certfile", "etcd-keyfile"), is_set),
    "1.2.24": ("kube-apiserver", ("tls-cert-file", "tls-private-key-file"), is_set),
    "1.2.25": ("kube-apiserver", ("client-ca-file",), is_set),
    "1.2.26": ("kube-apiserver", ("etcd-cafile",), is_set),
    "1.2.27": ("kube-apiserver", ("encryption-provider-config",), is_set),
    "1.2.28": ("encryption", ("first-provider",), lambda value: value in ("aescbc", "kms", "secretbox")),
    "1.2.29": ("kube-apiserver", ("tls-cipher-suites",), has_only_strong_ciphers),
    "1.3.1": ("kube-controller-manager", ("terminated-pod-gc-threshold",), is_set),
    "1.3.2": ("kube-controller-manager", ("profiling",), equals("false")),
    "1.3.3": ("kube-controller-manager", ("use-service-account-credentials",), equals("true")),
    "1.3.4": ("kube-controller-manager", ("service-account-private-key-file",), is_set),
    "1.3.5": ("kube-controller-manager", ("root-ca-file",), is_set),
    "1.3.6": (
        "kube-controller-manager",
        ("feature-gates",),
        lacks_item("RotateKubeletServerCertificate=false"),
    ),
    "1.3.7": ("kube-controller-manager", ("bind-address",), equals("127.0.0.1")),
    "1.4.1": ("kube-scheduler", ("profiling",), equals("false")),
    "1.4.2": ("kube-scheduler", ("bind-address",), equals("127.0.0.1")),
    "2.1": ("etcd", ("cert-file", "key-file"), is_set),
    "2.2": ("etcd", ("client-cert-auth",), equals("true")),
    "2.3": ("etcd", ("auto-tls",), not_equals("true")),
    "2.4": ("etcd", ("peer-cert-file", "peer-key-file"), is_set),
    "2.5": ("etcd", ("peer-client-cert-auth",), equals("true")),
    "2.6": ("etcd", ("peer-auto-tls",), not_equals("true")),
    "2.7": ("etcd", ("trusted-ca-file",), equals("/etc/kubernetes/pki/etcd/ca.crt")),
    "3.2.1": ("kube-apiserver", ("audit-policy-file",), is_set),
}
SETTINGS: dict[str, tuple[str, str, Accept]] = {
    "4.2.1": ("kubelet", "authentication.anonymous.enabled", equals("False")),
    "4.2.2": ("kubelet", "authorization.mode", equals("Webhook")),
    "4.2.3": ("kubelet", "authentication.x509.clientCAFile", is_set),
    "4.2.4": ("kubelet", "readOnlyPort", lambda value: value in (None, "0")),
    "4.2.5": ("kubelet", "streamingConnectionIdleTimeout", not_equals("0")),
    "4.2.6": ("kubelet", "makeIPTablesUtilChains", not_equals("False")),
    "4.2.8": ("kubelet", "eventRecordQPS", is_absent),
    "4.2.10": ("kubelet", "rotateCertificates", equals("True")),
    "4.2.11": ("kubelet", "serverTLSBootstrap", equals("True")),
    "4.2.12": ("kubelet", "tlsCipherSuites", has_only_strong_ciphers),
    "4.2.13": ("kubelet", "podPidsLimit", at_least(1)),
    "4.2.14": ("kubelet", "seccompDefault", equals("True")),
    "4.3.1": ("kube-proxy", "metricsBindAddress", equals("127.0.0.1:10249")),
}
#: A pattern of paths with the most that their mode may be, and whose they are; "": not looked at.
FILES: dict[str, tuple[str, int, str]] = {
    "1.1.10": (r"/etc/cni/net\.d/.*", 0o777, "root:root"),
    "1.1.11": (r"/var/lib/etcd", 0o700, ""),
    "1.1.12": (r"/var/lib/etcd", 0o777, "etcd:etcd"),
    "1.1.13": (r"/etc/kubernetes/(super-)?admin\.conf", 0o600, ""),
    "1.1.14": (r"/etc/kubernetes/(super-)?admin\.conf", 0o777, "root:root"),
    "1.1.15": (r"/etc/kubernetes/scheduler\.conf", 0o600, ""),
    "1.1.17": (r"/etc/kubernetes/controller-manager\.conf", 0o600, ""),
    "1.1.20": (r"/etc/kubernetes/pki/.*\.crt", 0o644, ""),
    "1.1.21": (r"/etc/kubernetes/pki/.*\.key", 0o600, ""),
    "4.1.1": (r"/etc/systemd/system/kubelet\.service", 0o600, ""),
    "4.1.2": (r"/etc/systemd/system/kubelet\.service", 0o777, "root:root"),
    "4.1.3": (r"/etc/kubernetes/kube-proxy\.conf", 0o600, ""),
    "4.1.4": (r"/etc/kubernetes/kube-proxy\.conf", 0o777, "root:root"),
    "4.1.5": (r"/etc/kubernetes/kubelet\.conf", 0o600, ""),
    "4.1.6": (r"/etc/kubernetes/kubelet\.conf", 0o777, "root:root"),
    "4.1.7": (r"/etc/kubernetes/pki/ca\.crt", 0o644, ""),
    "4.1.8": (r"/etc/kubernetes/pki/ca\.crt", 0o777, "root:root"),
    "4.1.9": (r"/var/lib/kubelet/config\.yaml", 0o600, ""),
    "4.1.10": (r"/var/lib/kubelet/config\.yaml", 0o777, "root:root"),
}
WORKER = "4."
"""Checks whose number begins so are for all nodes, the others for the control plane."""


def failed_checks(facts: Facts, *, control_plane: bool) -> Iterator[str]:
    """Report each failed check with what was found."""
    for number, (process, names, accept) in FLAGS.items():
        values = {name: facts.flags.get(process, {}).get(name) for name in names}
        if control_plane and (process not in facts.flags or not all(map(accept, values.values()))):
            yield f"{number} {process}: {values}"
    for number, (component, path, accept) in SETTINGS.items():
        value: Any = facts.configurations[component]
        for key in path.split("."):
            value = value.get(key) if value else None
        if not accept(None if value is None else str(value)):
            yield f"{number} {component}: {path}={value}"
    for number, (pattern, mode, owner) in FILES.items():
        if not control_plane and not number.startswith(WORKER):
            continue
        matching = {path: info for path, info in facts.files.items() if re.fullmatch(pattern, path)}
        violations = {
            p: info for p, info in matching.items() if info[0] & ~mode or owner not in ("", info[1])
        }
        if violations or not matching:
            yield f"{number} {pattern}: {violations or 'not there'}"
