"""The configuration file and the flags that override it."""

import json
from pathlib import Path

import pytest

from control_plane.component_base.ciphers import GCM_SUITES
from control_plane.component_base.flags import UsageError
from control_plane.node.kubelet import config, options

HEAD = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n"


def load(text: str) -> config.KubeletConfiguration:
    return config.load((HEAD + text).encode(), "config.yaml")


def test_kubelet_config_parses_upstream_durations_names_and_nested_keys() -> None:
    parsed = load(
        "clusterDNS: [10.96.0.10]\nsyncFrequency: 1m30s\ncgroupDriver: systemd\nserverTLSBootstrap: true\n"
        "authentication: {x509: {clientCAFile: /ca}, webhook: {cacheTTL: 0s}}\n"
        "evictionHard: {memory.available: 5%}\n"
    )
    assert (parsed.cluster_dns, parsed.sync_frequency, parsed.cgroup_driver) == (
        ("10.96.0.10",),
        90.0,
        "systemd",
    )
    assert (parsed.server_tls_bootstrap, parsed.authentication.x509.client_ca_file) == (True, "/ca")
    assert parsed.eviction_hard == {"memory.available": "5%"}


def test_zero_durations_in_kubelet_config_use_defaults() -> None:
    assert load("syncFrequency: 0s\nnodeStatusReportFrequency: 0s\n").sync_frequency == 60.0
    assert load("authentication: {webhook: {cacheTTL: 0s}}\n").authentication.webhook.cache_ttl == 120


def test_kubelet_config_derives_defaults_from_other_fields() -> None:
    assert load("maxParallelImagePulls: 4\n").serialize_image_pulls is False
    assert load("nodeStatusUpdateFrequency: 20s\n").node_status_report_frequency == 20
    assert load("").node_status_report_frequency == 300


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("clusterDns: [a]\n", "config.yaml: unknown field 'clusterDns' (did you mean clusterDNS?)"),
        ("maxPods: many\n", "config.yaml: Expected `int`, got `str` - at `$.maxPods`"),
        (
            "cpuManagerPolicy: dynamic\n",
            "config.yaml: Invalid enum value 'dynamic' - at `$.cpuManagerPolicy`",
        ),
        (
            "tlsCipherSuites: [TLS_X]\n",
            "config.yaml: --tls-cipher-suites: cipher suite TLS_X not supported or doesn't exist",
        ),
        (
            "tlsMinVersion: VersionTLS11\n",
            "config.yaml: tlsMinVersion: 'VersionTLS11' is not supported by KubeForge",
        ),
        (
            "enableControllerAttachDetach: false\n",
            "config.yaml: enableControllerAttachDetach: False is not supported by KubeForge",
        ),
        (
            "imageMaximumGCAge: 1m\n",
            "config.yaml: imageMaximumGCAge must be greater than imageMinimumGCAge",
        ),
        (
            "userNamespaces: {idsPerPod: 1000}\n",
            "config.yaml: userNamespaces.idsPerPod: 1000 must be a multiple of 65536 below 4294967296",
        ),
        (
            "podLogsDir: logs\n",
            "config.yaml: podLogsDir: 'logs' must be an absolute path of ASCII characters",
        ),
        (
            "enableSystemLogHandler: false\nenableSystemLogQuery: true\n",
            "config.yaml: enableSystemLogHandler is required for enableSystemLogQuery",
        ),
        ("port: 0\n", "config.yaml: port: 0 must be between 1 and 65535"),
        ("containerLogMaxFiles: 1\n", "config.yaml: containerLogMaxFiles: 1 must be 2 or greater"),
        (
            "crashLoopBackOff: {maxContainerRestartPeriod: 10m}\n",
            "config.yaml: crashLoopBackOff.maxContainerRestartPeriod: 600 must be between 1 and 300",
        ),
        (
            "imageGCHighThresholdPercent: 80\n",
            "config.yaml: imageGCLowThresholdPercent must be less than imageGCHighThresholdPercent",
        ),
        (
            "maxParallelImagePulls: 4\nserializeImagePulls: true\n",
            "config.yaml: maxParallelImagePulls cannot be larger than 1 unless serializeImagePulls is false",
        ),
        (
            "defaultPodSysctls: {net.ipv4.ip_forward: '1'}\n",
            "config.yaml: defaultPodSysctls: {'net.ipv4.ip_forward': '1'} is not supported by KubeForge",
        ),
        ("syncFrequency: soon\n", 'config.yaml: time: invalid duration "soon" - at `$.syncFrequency`'),
    ],
)
def test_invalid_kubelet_config_gives_one_line_error(text: str, message: str) -> None:
    with pytest.raises(UsageError) as caught:
        load(text)
    assert str(caught.value) == message


def test_merge_default_eviction_settings_keeps_other_defaults() -> None:
    parsed = load("evictionHard: {memory.available: 5%}\nmergeDefaultEvictionSettings: true\n")
    assert (parsed.eviction_hard["memory.available"], parsed.eviction_hard["nodefs.available"]) == (
        "5%",
        "10%",
    )


def test_ineffective_settings_are_reported_but_not_kubeadm_defaults() -> None:
    assert config.ineffective_setting_warnings(load("registryPullQPS: 50\nkubeAPIQPS: 50\n")) == [
        "registryPullQPS has no effect: the runtime limits the rate of image pulls"
    ]
    assert config.ineffective_setting_warnings(load("volumeStatsAggPeriod: 5s\n")) == []
    kubeadm = "logging: {flushFrequency: 0, options: {json: {infoBufferSize: '0'}}, verbosity: 0}\n"
    assert config.ineffective_setting_warnings(load(kubeadm)) == []


def test_config_file_of_other_kind_is_rejected() -> None:
    with pytest.raises(UsageError, match="expected apiVersion"):
        config.load(b"kind: Pod\napiVersion: v1\n", "x")


def test_flags_override_config_file(tmp_path: Path) -> None:
    path = tmp_path / "config.yaml"
    path.write_text(HEAD + "maxPods: 7\nport: 1000\n")
    values = options.FLAGS.parse(
        [
            f"--config={path}",
            "--port=2000",
            "--hostname-override=Node-A",
            "--node-labels=a=b",
            "--register-with-taints=x=y:NoSchedule,z:NoExecute",
            "--client-ca-file=/ca",
        ]
    )
    parsed = options.build_options(values)
    assert (parsed.config.max_pods, parsed.config.port, parsed.node_name) == (7, 2000, "node-a")
    assert parsed.taints == (
        {"key": "x", "value": "y", "effect": "NoSchedule"},
        {"key": "z", "effect": "NoExecute"},
    )
    assert parsed.config.authentication.x509.client_ca_file == "/ca"


@pytest.mark.parametrize("argument", ["--register-with-taints=nonsense", "--cgroup-driver=other"])
def test_invalid_flag_values_are_rejected(argument: str) -> None:
    with pytest.raises(UsageError):
        options.build_options(options.FLAGS.parse([argument]))


def test_tracing_is_off_by_default_and_sampling_rate_is_validated() -> None:
    assert load("").tracing is None
    assert config.to_configz_object(load("tracing: {}\n"))["tracing"] == {
        "endpoint": "localhost:4317",
        "samplingRatePerMillion": 0,
    }
    with pytest.raises(UsageError, match="samplingRatePerMillion: 1000001 must be between 0 and 1000000"):
        load("tracing: {samplingRatePerMillion: 1000001}\n")


def test_config_is_serialized_with_upstream_field_names() -> None:
    serialized = config.to_configz_object(load("clusterDNS: [10.96.0.10]\n"))
    assert serialized["clusterDNS"] == ["10.96.0.10"]
    assert serialized["authorization"]["webhook"]["cacheAuthorizedTTL"] == "5m0s"


def test_pod_max_pids_and_seccomp_flags_override_config_file(tmp_path: Path) -> None:
    file = tmp_path / "config.yaml"
    suites = ", ".join(GCM_SUITES)
    file.write_text(f"{HEAD}podPidsLimit: 4096\nseccompDefault: true\ntlsCipherSuites: [{suites}]\n")

    def build_config(*flags: str) -> config.KubeletConfiguration:
        return options.build_options(options.FLAGS.parse([f"--config={file}", *flags])).config

    assert (build_config().pod_pids_limit, build_config().seccomp_default) == (4096, True)
    overridden = build_config("--pod-max-pids=-1", "--seccomp-default=false")
    assert (overridden.pod_pids_limit, overridden.seccomp_default) == (-1, False)


def test_map_flag_replaces_map_from_config_file(tmp_path: Path) -> None:
    """Otherwise a flag could not remove an entry that is set in the file."""
    path = tmp_path / "config.yaml"
    path.write_text(HEAD + "kubeReserved: {cpu: 100m, memory: 1Gi}\nevictionHard: {pid.available: 5%}\n")
    arguments = [f"--config={path}", "--kube-reserved=memory=2Gi", "--eviction-hard=memory.available<1Gi"]
    parsed = options.build_options(options.FLAGS.parse(arguments)).config
    assert parsed.kube_reserved == {"memory": "2Gi"}
    assert parsed.eviction_hard == {"memory.available": "1Gi"}


def test_every_config_key_can_be_set_by_flag(tmp_path: Path) -> None:
    (tmp_path / "config.yaml").write_text(f"{HEAD}evictionHard: {{memory.available: 5%}}\nmaxPods: 7\n")
    directory = tmp_path / "config.d"
    directory.mkdir()
    (directory / "20.conf").write_text(f"{HEAD}maxPods: 9\nauthentication: {{x509: {{clientCAFile: /ca}}}}\n")
    (directory / "10.conf").write_text(f"{HEAD}maxPods: 8\n")
    arguments = [
        f"--config={tmp_path}/config.yaml",
        f"--config-dir={directory}",
        "--eviction-hard=memory.available<200Mi,nodefs.available<10%",
        "--kube-reserved=cpu=99500u",
        "--authentication-token-webhook-cache-ttl=1m",
        "--reserved-memory=0:memory=1Gi,hugepages-2Mi=4Mi",
    ]
    parsed = options.build_options(options.FLAGS.parse(arguments)).config
    assert (parsed.max_pods, parsed.kube_reserved) == (9, {"cpu": "100m"})
    assert parsed.eviction_hard == {"memory.available": "200Mi", "nodefs.available": "10%"}
    assert (parsed.authentication.x509.client_ca_file, parsed.authentication.webhook.cache_ttl) == (
        "/ca",
        60.0,
    )
    assert parsed.reserved_memory[0].limits == {"memory": "1Gi", "hugepages-2Mi": "4Mi"}


def test_manifest_url_headers_are_hidden_from_configz_and_errors() -> None:
    arguments = [
        "--manifest-url=http://x/",
        "--manifest-url-header=A:0123,B:1",
        "--manifest-url-header=A:2:3",
    ]
    parsed = options.build_options(options.FLAGS.parse(arguments))
    assert parsed.config.static_pod_url_header == {"A": ("0123", "2:3"), "B": ("1",)}
    serialized = config.to_configz_object(parsed.config)
    assert serialized["staticPodURLHeader"] == {"A": ("<masked>",), "B": ("<masked>",)}
    assert parsed.flags["manifest-url-header"] == "<masked>"
    with pytest.raises(UsageError) as caught:
        options.build_options(options.FLAGS.parse(["--manifest-url-header=0123"]))
    assert "0123" not in str(caught.value)


@pytest.mark.parametrize(
    ("flag", "complaint"),
    [
        ("--runonce", "kubelet: flags: runOnce: True is not supported by KubeForge"),
        ("--read-only-port=65536", "kubelet: flags: readOnlyPort: 65536 must be between 0 and 65535"),
        ("--eviction-hard=memory.available=5%", "is not of the form NAME<VALUE"),
        ("--system-reserved=cpu=lots", "invalid reserved CPU 'lots'"),
        ("--reserved-memory=x:memory=1Gi", "'x' is not a NUMA node number"),
        ("--feature-gates=NodeSwop=true", "there is no such feature (did you mean NodeSwap?)"),
        ("--system-cgroups=/system", "cannot be / and needs cgroupRoot (--cgroup-root)"),
        ("--config-dir=/nowhere", "cannot read /nowhere (--config-dir): No such file or directory"),
    ],
)
def test_unsupported_flags_are_rejected_with_reason(flag: str, complaint: str) -> None:
    with pytest.raises(UsageError) as caught:
        options.build_options(options.FLAGS.parse([flag]))
    assert complaint in str(caught.value)


@pytest.mark.parametrize(
    ("text", "addresses"),
    [
        ("192.0.2.1, 2001:DB8:0::1", ("192.0.2.1", "2001:db8::1")),
        ("192.000.002.010", ("192.0.2.10",)),
        ("::ffff:192.0.2.1", ("192.0.2.1",)),
        ("0:0::0", ("::",)),
        ("eth0,192.0.2.1", ("192.0.2.1",)),
        ("192.0.2.1/24", ()),
    ],
)
def test_node_ip_is_normalized_and_invalid_entries_are_skipped(text: str, addresses: tuple[str, ...]) -> None:
    assert options.build_options(options.FLAGS.parse([f"--node-ip={text}"])).node_ips == addresses


@pytest.mark.parametrize("text", ["192.0.2.1,192.0.2.2", "192.0.2.1,2001:db8::1,2001:db8::2", "192.0.2.1,::"])
def test_node_ip_must_be_one_address_or_a_dual_stack_pair(text: str) -> None:
    with pytest.raises(UsageError, match="bad --node-ip"):
        options.build_options(options.FLAGS.parse([f"--node-ip={text}"]))


def test_effective_configuration_with_nested_lists_is_plain_json() -> None:
    reserved = [{"numaNode": 0, "limits": {"memory": "1Gi"}}]
    parsed = load(f"reservedMemory: {json.dumps(reserved)}\n")
    assert json.loads(json.dumps(config.to_configz_object(parsed)))["reservedMemory"] == reserved
