"""Corners of what the kubelet sends to the runtime and reads from it: DNS, security, images and addresses."""

from types import SimpleNamespace

import pytest

from control_plane.lib.clock import FakeClock
from control_plane.node.kubelet import downward_api
from control_plane.node.kubelet.config_map_and_secret_watches import CacheTimeout
from control_plane.node.kubelet.cri import labels, replies
from control_plane.node.kubelet.cri.client import RuntimeCallError, RuntimeClient
from control_plane.node.kubelet.cri.proto import api_pb2 as cri
from control_plane.node.kubelet.pods.mirror import MirrorClient
from control_plane.node.kubelet.pods.references import References
from control_plane.node.kubelet.runtime import config_errors, cri_translation, dns, image_pulls
from control_plane.node.kubelet.runtime.termination_messages import termination_message

NODE = cri_translation.Node(name="n", memory_capacity=1 << 30, root_dir="/k", more_masked_paths=("/sys/x",))


def pod(annotations=None, **spec):
    metadata = {"name": "p", "namespace": "d", "uid": "u", "annotations": annotations or {}}
    return {"metadata": metadata, "spec": {"containers": [{"name": "c"}], **spec}}


def cri_security_context(pod_object, uid=1):
    inputs = cri_translation.Inputs(image=cri.Image(uid={"value": uid}), environment={}, mounts=())
    return cri_translation.build_container_config(
        pod_object, pod_object["spec"]["containers"][0], inputs, NODE
    ).linux.security_context


@pytest.mark.parametrize(
    ("written", "sent"),
    [("net/ipv4/conf/eth0.1/rp_filter", "net.ipv4.conf.eth0/1.rp_filter"), ("net.ipv4.conf.eth0/1.x",) * 2],
)
def test_sysctl_names_are_sent_to_runtime_with_dot_separators(written, sent):
    pod_object = pod(securityContext={"sysctls": [{"name": written, "value": "1"}]})
    assert list(
        cri_translation.build_sandbox_config(pod_object, 0, dns.Resolver(), "", NODE).linux.sysctls
    ) == [sent]


@pytest.mark.parametrize("uid", [-1, 1 << 32])
def test_run_as_non_root_rejects_image_uid_that_overflows(uid):
    with pytest.raises(config_errors.ContainerConfigError, match=r"invalid user id .*container: c\)$"):
        cri_security_context(pod(securityContext={"runAsNonRoot": True}), uid)


def test_the_apparmor_annotation_applies_and_machine_specific_paths_are_masked():
    context = cri_security_context(
        pod({"container.apparmor.security.beta.kubernetes.io/c": "localhost/strict"})
    )
    assert (context.apparmor.localhost_ref, context.apparmor_profile) == ("strict", "localhost/strict")
    assert "/sys/x" in context.masked_paths


def test_dns_search_domains_are_truncated_to_resolver_limits():
    longest_list = (*(letter * 253 for letter in "abcdefgh"), "i" * 16)
    assert len(" ".join(longest_list)) == 2048
    host = dns.Resolver(searches=("x" * 254, *longest_list, "j"))
    resolver, warnings = dns.pod_dns_config_with_warnings(pod(dnsPolicy="Default"), host, (), "")
    assert (resolver.searches, [reason for reason, _ in warnings]) == (longest_list, ["DNSConfigForming"])


def test_without_a_resolv_conf_pods_use_the_nodes_resolver():
    host = dns.read_host_resolv_conf("", ("192.0.2.1", "2001:db8::1"))
    assert dns.pod_dns_config(pod(dnsPolicy="Default"), host, (), "") == dns.Resolver(
        ("127.0.0.1", "::1"), (".",)
    )
    assert dns.pod_dns_config(pod(), host, ("10.96.0.10",), "c").searches == ("d.svc.c", "svc.c", "c")


@pytest.mark.parametrize(
    ("searches", "warning"),
    [
        (["a"] * 29, ""),
        (["a"] * 30, "29 domains!"),
        (["a" * 254], "253 chars!"),
        (["a" * 250] * 9, "2048 chars!"),
    ],
)
def test_node_search_domains_over_limits_produce_warning(tmp_path, searches, warning):
    (tmp_path / "resolv.conf").write_text(f"search {' '.join(searches)}\n")
    assert (
        dns.host_search_warning(str(tmp_path / "resolv.conf"), "cluster.local").split()[-2:]
        == warning.split()
    )


def test_pod_gets_one_canonical_ip_per_ip_family():
    network = {"ip": "10.0.0.1", "additional_ips": [{"ip": "10.0.0.2"}, {"ip": "FD00:0::1"}]}
    assert replies.sandbox_status(cri.PodSandboxStatus(network=network), ipv6_first=True).ips == (
        "fd00::1",
        "10.0.0.1",
    )


def test_termination_message_is_appended_to_runtime_message():
    status = cri.ContainerStatus(message="runtime", annotations={labels.RESTART_COUNT: "not a number"})
    assert replies.container_status(status, "s", runtime="r", message="own").message == "runtime: own"


def test_container_that_cannot_run_gets_no_termination_message_from_logs(tmp_path):
    (tmp_path / "0.log").write_text("2026-01-01T00:00:00Z stdout F text\n")
    policy = {labels.TERMINATION_MESSAGE_POLICY: "FallbackToLogsOnError"}
    status = cri.ContainerStatus(
        annotations=policy, exit_code=128, reason="ContainerCannotRun", log_path=str(tmp_path / "0.log")
    )
    assert termination_message(status) == ""


def test_downward_api_quotes_values_like_go():
    text = downward_api.resolve_field_ref(pod({"a": 'é"\x1b\x7f\u200b\n'}), "metadata.annotations", None)
    assert text == r'a="é\"\x1b\x7f\u200b\n"'


@pytest.mark.parametrize(
    ("errors", "reason", "message"),
    [
        (["denied", "denied"], "ErrImagePull", "denied"),
        (["denied", "expired"], "ErrImagePull", "[denied, expired]"),
        (
            ["RegistryUnavailable: x"],
            "RegistryUnavailable",
            "image pull failed for i because the registry is unavailable: x",
        ),
    ],
)
async def test_failed_image_pull_reports_errors_of_all_credentials(errors, reason, message):
    async def pull_image(_, auth, __):
        raise RuntimeCallError("PullImage", "UNKNOWN", auth.username)

    async def credentials(*_):
        return [SimpleNamespace(username=error, password="") for error in errors]

    records = SimpleNamespace(record_pull_intent=str, record_pull_result=str)
    runtime, keyring = SimpleNamespace(pull_image=pull_image), SimpleNamespace(lookup_credentials=credentials)
    manager = image_pulls.ImageManager(runtime, FakeClock(), keyring, records)
    with pytest.raises(image_pulls.ImageError) as raised:
        await manager.ensure(pod(), {"image": "i"}, (), None, lambda *_: None)
    assert (raised.value.reason, str(raised.value)) == (reason, message)


async def test_image_pull_request_includes_pod_annotations(monkeypatch):
    async def call(_, __, request, *___):
        return cri.PullImageResponse(image_ref=request.image.annotations["snapshotter"])

    monkeypatch.setattr(RuntimeClient, "_call", call)
    sandbox = cri.PodSandboxConfig(annotations={"snapshotter": "lazy"})
    assert await RuntimeClient("/none").pull_image("i", None, sandbox) == "lazy"


async def test_unreadable_pull_secret_does_not_hide_other_secrets():
    async def get(_, __, name, ___):
        if name == "slow":
            raise CacheTimeout
        return {"name": name}

    pod_object = pod(imagePullSecrets=[{"name": "slow"}, {"name": "quick"}])
    assert await References(None, SimpleNamespace(get=get), None).all(pod_object) == {
        ("Secret", "quick"): {"name": "quick"}
    }


@pytest.mark.parametrize(("metadata", "count"), [({}, 1), ({"deletionTimestamp": "2026-01-01T00:00:00Z"}, 0)])
async def test_a_node_that_is_being_deleted_gets_no_new_mirror_pods(metadata, count):
    created = []

    async def create(_, body):
        created.append(body)
        return body

    mirrors = MirrorClient(SimpleNamespace(create=create), "n", lambda: {"metadata": metadata})
    mirrors.set_node_uid("node-uid")
    await mirrors.ensure_mirror(pod({"kubernetes.io/config.hash": "u"}))
    assert len(created) == count


def test_name_servers_on_an_interface_of_the_node_are_left_out_of_the_pod_network():
    def servers(text, **spec):
        return dns.pod_dns_config(
            pod(dnsPolicy="Default", **spec), dns.parse_resolv_conf(text), (), ""
        ).servers

    router = "nameserver fe80::1%eth0\n"
    assert servers(f"{router}nameserver 192.0.2.1") == ("192.0.2.1",)
    assert servers(f"{router}nameserver 192.0.2.1", hostNetwork=True) == ("fe80::1%eth0", "192.0.2.1")
    assert servers(router) == ("fe80::1%eth0",)
