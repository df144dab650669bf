"""The Pod Security Standards, with upstream's messages."""

from typing import Any, cast

import pytest

from control_plane.api.errors import StatusError
from control_plane.apiserver.admission import objects
from control_plane.apiserver.admission.interface import AdmissionAttributes
from control_plane.apiserver.admission.plugins import pod_security
from control_plane.apiserver.admission.pod_security import checks, policy
from control_plane.apiserver.request import UserInfo
from control_plane.apiserver.storage.interface import Store
from control_plane.component_base.flags import UsageError
from tests.unit.control_plane.apiserver.admission.chain_server import Server, admission_attributes

_LOWAT = "net.ipv4.tcp_notsent_lowat"
_APPARMOR = "container.apparmor.security.beta.kubernetes.io"
GOOD = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}


def pod(container: dict[str, Any] | None = None, **spec: Any) -> dict[str, Any]:
    containers = [{"name": "c", "image": "i", **(container or {})}]
    return {"metadata": {"name": "web", "namespace": "shop"}, "spec": {"containers": containers, **spec}}


def hardened_pod(**spec: Any) -> dict[str, Any]:
    context = {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}}
    return pod({"securityContext": GOOD}, securityContext=context, **spec)


@pytest.mark.parametrize(
    ("level", "subject", "expected"),
    [
        pytest.param("baseline", pod(), "", id="plain pod"),
        pytest.param("restricted", hardened_pod(), "", id="hardened pod"),
        pytest.param(
            "restricted",
            pod(),
            'allowPrivilegeEscalation != false (container "c" must set '
            'securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (container "c" '
            "must set "
            'securityContext.capabilities.drop=["ALL"]), runAsNonRoot != true (pod or container "c" must set '
            'securityContext.runAsNonRoot=true), seccompProfile (pod or container "c" must set '
            'securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost")',
            id="plain pod, restricted",
        ),
        pytest.param(
            "baseline",
            pod(hostNetwork=True, hostPID=True),
            "host namespaces (hostNetwork=true, hostPID=true)",
            id="host namespaces",
        ),
        pytest.param(
            "baseline",
            pod({"securityContext": {"privileged": True}}),
            'privileged (container "c" must not set securityContext.privileged=true)',
            id="privileged",
        ),
        pytest.param(
            "baseline",
            pod(volumes=[{"name": "a", "hostPath": {"path": "/"}}, {"name": "b", "hostPath": {"path": "/"}}]),
            'hostPath volumes (volumes "a", "b")',
            id="host paths",
        ),
        pytest.param(
            "restricted",
            hardened_pod(volumes=[{"name": "a", "hostPath": {"path": "/"}}]),
            'restricted volume types (volume "a" uses restricted volume type "hostPath")',
            id="host path, restricted",
        ),
        pytest.param(
            "baseline",
            pod({"ports": [{"hostPort": 80}, {"hostPort": 443}]}),
            'hostPort (container "c" uses hostPorts 443, 80)',
            id="host ports",
        ),
        pytest.param(
            "baseline",
            pod({"securityContext": {"capabilities": {"add": ["SYS_ADMIN", "CHOWN"]}}}),
            'non-default capabilities (container "c" must not include "SYS_ADMIN" in '
            "securityContext.capabilities.add)",
            id="capabilities",
        ),
        pytest.param(
            "baseline",
            pod(securityContext={"sysctls": [{"name": "kernel.msgmax", "value": "1"}]}),
            "forbidden sysctls (kernel.msgmax)",
            id="sysctls",
        ),
        pytest.param(
            "baseline",
            pod(securityContext={"seccompProfile": {"type": "Unconfined"}}),
            'seccompProfile (pod must not set securityContext.seccompProfile.type to "Unconfined")',
            id="seccomp",
        ),
        pytest.param(
            "baseline",
            {
                "metadata": {"name": "web", "annotations": {f"{_APPARMOR}/c": "unconfined"}},
                "spec": pod({"securityContext": {"appArmorProfile": {"type": "Unconfined"}}})["spec"],
            },
            'forbidden AppArmor profiles (container "c" and annotation must not set AppArmor profile type to '
            f'"Unconfined", "{_APPARMOR}/c="unconfined"")',
            id="apparmor",
        ),
    ],
)
def test_pod_security_violations_have_upstream_messages(
    level: str, subject: dict[str, Any], expected: str
) -> None:
    assert ", ".join(map(str, checks.evaluate(level, 37, subject))) == expected


async def test_enforce_level_rejects_and_warn_level_warns(server: Server) -> None:
    labels = {
        "pod-security.kubernetes.io/enforce": "baseline",
        "pod-security.kubernetes.io/warn": "restricted",
        "pod-security.kubernetes.io/warn-version": "v1.30",
    }
    server.store.put("namespaces", {"metadata": {"name": "shop", "labels": labels}})
    with pytest.raises(StatusError) as caught:
        await server.send("CREATE", "pods", pod(hostNetwork=True))
    assert caught.value.message == (
        'pods "web" is forbidden: violates PodSecurity "baseline:latest": host namespaces (hostNetwork=true)'
    )
    await server.send("CREATE", "pods", pod())
    assert server.context is not None
    (warning,) = server.context.warnings
    assert warning.startswith(
        'would violate PodSecurity "restricted:v1.30": allowPrivilegeEscalation != false'
    )
    deployment = {"metadata": {"name": "d"}, "spec": {"template": pod(hostNetwork=True)}}
    await server.send("CREATE", "deployments", deployment, group="apps")
    assert len(server.context.warnings) == 1


async def test_pod_security_rejects_invalid_label_and_warns_about_existing_pods(server: Server) -> None:
    def namespace(level: str) -> dict[str, Any]:
        return {"metadata": {"name": "shop", "labels": {"pod-security.kubernetes.io/enforce": level}}}

    with pytest.raises(StatusError) as caught:
        await server.send("CREATE", "namespaces", namespace("strict"), namespace="shop")
    assert caught.value.code == 422
    server.store.put("pods", pod(hostNetwork=True))
    await server.send(
        "UPDATE", "namespaces", namespace("baseline"), {"metadata": {"name": "shop"}}, namespace="shop"
    )
    assert server.context is not None
    assert server.context.warnings == [
        'existing pods in namespace "shop" violate the new PodSecurity enforce level "baseline:latest"',
        "web: host namespaces",
    ]


@pytest.mark.parametrize(
    ("level", "minor", "spec", "annotations", "allowed"),
    [
        pytest.param("baseline", 26, {"securityContext": {"sysctls": [{"name": "net.ipv4.tcp_rmem"}]}}, {},
                     False, id="sysctl-before-1.32"),
        pytest.param("baseline", 32, {"securityContext": {"sysctls": [{"name": "net.ipv4.tcp_rmem"}]}}, {},
                     True, id="sysctl-since-1.32"),
        pytest.param("baseline", 36, {"securityContext": {"sysctls": [{"name": _LOWAT}]}},
                     {}, False, id="sysctl-before-1.37"),
        pytest.param("baseline", 37, {"securityContext": {"sysctls": [{"name": _LOWAT}]}},
                     {}, True, id="sysctl-since-1.37"),
        pytest.param("baseline", 30, {"securityContext": {"seLinuxOptions": {"type": "container_engine_t"}}},
                     {}, False, id="selinux-type-before-1.31"),
        pytest.param("baseline", 18, {}, {"seccomp.security.alpha.kubernetes.io/pod": "unconfined"}, False,
                     id="seccomp-annotation-before-1.19"),
        pytest.param("baseline", 19, {}, {"seccomp.security.alpha.kubernetes.io/pod": "unconfined"}, True,
                     id="seccomp-annotation-since-1.19"),
        pytest.param("baseline", 34, {"hostUsers": False, "unmasked": True}, {}, False,
                     id="user-namespace-before-1.35"),
        pytest.param("baseline", 35, {"hostUsers": False, "unmasked": True}, {}, True,
                     id="user-namespace-since-1.35"),
        pytest.param("restricted", 35, {"hostUsers": False, "unmasked": True}, {}, False,
                     id="unmasked-is-never-restricted"),
        pytest.param("restricted", 24, {"os": {"name": "windows"}, "securityContext": {"runAsNonRoot": True}},
                     {}, False, id="windows-before-1.25"),
        pytest.param("restricted", 25, {"os": {"name": "windows"}, "securityContext": {"runAsNonRoot": True}},
                     {}, True, id="windows-since-1.25"),
    ],
)  # fmt: skip
def test_pod_security_checks_depend_on_policy_version(
    level: str, minor: int, spec: dict[str, Any], annotations: dict[str, str], allowed: bool
) -> None:
    container: dict[str, Any] = {"name": "c", "image": "i"}
    if spec.pop("unmasked", False):
        container["securityContext"] = {"procMount": "Unmasked"}
    subject = {"metadata": {"annotations": annotations}, "spec": {"containers": [container], **spec}}
    assert (not checks.evaluate(level, minor, subject)) is allowed


async def test_pod_security_configuration_sets_defaults_and_exemptions() -> None:
    server = Server()
    document = {
        "apiVersion": "pod-security.admission.config.k8s.io/v1",
        "kind": "PodSecurityConfiguration",
        "defaults": {"enforce": "baseline", "warn": "restricted", "warn-version": "v1.30"},
        "exemptions": {"usernames": ["jane"], "namespaces": ["kube-system"], "runtimeClasses": ["kata"]},
    }
    plugin = pod_security.PodSecurity(objects.Objects(cast(Store, server.store)), document)

    async def send(user: str = "joe", namespace: str = "shop", **spec: Any) -> AdmissionAttributes:
        subject = {"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}], **spec}}
        attributes = admission_attributes("CREATE", "pods", subject, user=UserInfo(user), namespace=namespace)
        await plugin.validate(attributes)
        return attributes

    with pytest.raises(StatusError, match='violates PodSecurity "baseline:latest": host namespaces'):
        await send(hostNetwork=True)
    for exempt, attributes in (
        ("user", await send(user="jane", hostNetwork=True)),
        ("namespace", await send(namespace="kube-system", hostNetwork=True)),
        ("runtimeClass", await send(runtimeClassName="kata", hostNetwork=True)),
    ):
        assert attributes.context.audit_annotations == {"pod-security.kubernetes.io/exempt": exempt}
    warned = await send()
    assert warned.context.warnings[0].startswith('would violate PodSecurity "restricted:v1.30": ')
    # An exempt namespace gets a warning only when its enforce level is raised.
    for mode, warning_count in (("enforce", 1), ("audit", 0)):
        old = {"metadata": {"name": "kube-system"}}
        new = {"metadata": {"name": "kube-system", "labels": {policy.PREFIX + mode: "restricted"}}}
        attributes = admission_attributes("UPDATE", "namespaces", new, old, namespace="")
        await plugin.validate(attributes)
        assert len(attributes.context.warnings) == warning_count


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"defaults": {"enforce": "strict"}}, 'defaults.enforce: Invalid value: "strict": must be one of'),
        ({"defaults": {"audit-version": "1.3"}}, 'must be "latest" or "v1.x"'),
        ({"default": {}}, "unknown field 'default' (did you mean 'defaults'?)"),
    ],
)
def test_invalid_pod_security_configuration_is_rejected(changes: dict[str, Any], message: str) -> None:
    head = {"apiVersion": policy.API_VERSIONS[0], "kind": "PodSecurityConfiguration"}
    with pytest.raises((ValueError, UsageError)) as caught:
        policy.read_configuration({**head, **changes})
    assert message in str(caught.value)


def test_baseline_before_1_19_rejects_an_empty_seccomp_annotation() -> None:
    pod_key, container_key = (
        "seccomp.security.alpha.kubernetes.io/pod",
        "container.seccomp.security.alpha.kubernetes.io/c",
    )
    pod = {
        "metadata": {"annotations": {pod_key: "", container_key: ""}},
        "spec": {"containers": [{"name": "c"}]},
    }
    (violation,) = checks.evaluate("baseline", 18, pod)
    assert violation.detail == f'forbidden annotations {container_key}="", {pod_key}=""'


def test_containers_with_probe_hosts_are_listed_by_name() -> None:
    containers = [{"name": name, "livenessProbe": {"tcpSocket": {"host": "h"}}} for name in "ba"]
    (violation,) = checks.evaluate("baseline", 34, {"spec": {"containers": containers}})
    assert violation.detail.startswith('containers "a", "b" use')


async def test_one_pod_of_each_controller_is_checked_before_replicas(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pod_security, "MAX_EXISTING_PODS_CHECKED", 3)
    for name in ("a1", "a2", "a3", "a4", "z1"):
        subject = pod(hostPID=name == "z1")
        subject["metadata"] |= {"name": name, "ownerReferences": [{"uid": name[0], "controller": True}]}
        server.store.put("pods", subject)
    new = {"metadata": {"name": "shop", "labels": {policy.PREFIX + "enforce": "baseline"}}}
    await server.send("UPDATE", "namespaces", new, {"metadata": {"name": "shop"}})
    assert server.context is not None
    assert server.context.warnings[0].endswith("the first 3 of 5 existing pods")
    assert server.context.warnings[2:] == ["z1: host namespaces"]
