"""Free-text settings and host variables: invalid values are rejected without locking users out."""

import socket
from pathlib import Path

import pytest
import yaml

from control_plane.apiserver.admission.plugins import node_restriction
from kubeforge import errors
from kubeforge.cli import main
from kubeforge.inventory import labels_and_taints, load, members
from kubeforge.state import local as states

_LOKI = "store: loki, url: 'https://loki.example.org'"
_AWS = "provider: aws, cloud: {region: eu-central-1"


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


def _write(settings: str = "", host: str = "") -> Path:
    """Write an inventory with one machine. The arguments are the contents of YAML flow mappings."""
    variables = {"ansible_host": "127.0.0.1"} | yaml.safe_load(f"{{{host}}}")
    children = {} if "cloud:" in settings else {"control_plane": {"hosts": {"cp1": variables}}}
    document = {"all": {"vars": {"kubeforge": yaml.safe_load(f"{{{settings}}}")}, "children": children}}
    Path("inventory.yml").write_text(yaml.safe_dump(document))
    return Path("inventory.yml")


def _record_as_installed() -> None:
    inventory = load.load(_write())
    members.record_members(
        states.ClusterState.for_inventory(inventory.path, inventory.settings.name), inventory
    )


@pytest.mark.parametrize(
    ("settings", "name", "cause"),
    [
        ("api: {host: 'https://api.example.org'}", "api.host", "it is a URL"),
        ("api: {host: 'api.example.org:6443'}", "api.host", "it has a port"),
        ("api: {host: '[fd00::1]'}", "api.host", "without brackets"),
        ("api: {host: 192.0.2.300}", "api.host", "not a valid IP address"),
        ("api: {host: my api}", "api.host", "cannot contain ' '"),
        ("api: {host: '*.example.org'}", "api.host", "cannot contain '*'"),
        ("api: {host: api..example.org}", "api.host", "1 to 63 characters"),
        ("api: {extra_sans: [bücher.example]}", "api.extra_sans", "Punycode"),
        ("api: {extra_sans: [192.0.2.0/24]}", "api.extra_sans", "not a valid IP address"),
        ("api: {vip_interface: 'eth0:1'}", "api.vip_interface", "an interface name"),
        (f"cluster_domain: {'a' * 64}.local", "cluster_domain", "1 to 63 characters"),
        ("kubernetes_version: 1.37.latest", "kubernetes_version", "like 1.37.0"),
        ("images: {test: 'https://example.org/busybox'}", "images.test", "write an image like"),
        ("images: {archives: ['']}", "images.archives", "cannot be empty"),
        ("registries: {docker.io: {mirrors: ['https://m:99999']}}", "registries.docker.io.mirrors", "port"),
        ("registries: {docker.io: {mirror: []}}", "registries.docker.io.mirror", "did you mean mirrors?"),
        ("runtimes: {crun: {node_selector: {a: b c}}}", "runtimes.crun.node_selector.a", "63 letters"),
        (f"logs: {{{_LOKI}, pod_labels: [my app]}}", "logs.pod_labels", "a key has"),
        (f"logs: {{{_LOKI}, tenant: a/b}}", "logs.tenant", "a tenant has"),
        ("logs: {store: opensearch, url: 'https://s', index: Logs}", "logs.index", "lowercase"),
        ("logs: {store: loki, url: 'https://[fd00::1'}", "logs.url", "not a valid URL"),
        ("addons: [{name: a, chart: {name: 'oci://[x', version: v1}}]", "addons.1.chart.name", "valid host"),
        (f"{_AWS}, pools: [{{name: a, labels: {{b: c/d}}}}]}}", "cloud.pools.1.labels.b", "63 letters"),
        (f"{_AWS}, control_plane: {{size: m6i large}}}}", "cloud.control_plane.size", "no spaces"),
    ],
)
def test_invalid_setting_is_rejected_with_its_name_and_the_cause(
    settings: str, name: str, cause: str
) -> None:
    with pytest.raises(errors.ConfigError) as raised:
        load.load(_write(settings))
    assert f"kubeforge.{name}: " in raised.value.problems[0] and cause in raised.value.problems[0]


@pytest.mark.parametrize(
    ("host", "name", "cause"),
    [
        ("kubeforge_node_labels: {disk: very fast}", "kubeforge_node_labels.disk", "63 letters"),
        ("kubeforge_node_labels: {disk: [a, b]}", "kubeforge_node_labels.disk", "63 letters"),
        (f"kubeforge_node_labels: {{disk: {'a' * 64}}}", "kubeforge_node_labels.disk", "63 letters"),
        ("kubeforge_node_labels: {a/b/c: d}", "kubeforge_node_labels", "a key has"),
        ("kubeforge_node_taints: ['a=b c:NoSchedule']", "kubeforge_node_taints", "63 letters"),
        ("kubeforge_node_taints: ['a=b:NoExecute', 'a:NoExecute']", "kubeforge_node_taints", "listed twice"),
        ("kubelet: {allowed_unsafe_sysctls: [a=1]}", "kubelet.allowed_unsafe_sysctls", "write a sysctl"),
        ("ansible_host: 'cp1:22', kubeforge_address: 127.0.0.1", "ansible_host", "ansible_port"),
        ("ansible_user: 'root '", "ansible_user", "a user name"),
        ("ansible_port: 70000", "ansible_port", "1 to 65535"),
        ('ansible_ssh_common_args: "-o \'A=b"', "ansible_ssh_common_args", "no closing quotation"),
    ],
)
def test_invalid_host_variable_is_rejected_with_its_name_and_the_cause(
    host: str, name: str, cause: str
) -> None:
    with pytest.raises(errors.ConfigError) as raised:
        load.load(_write(host=host))
    (problem,) = raised.value.problems
    assert f"cp1.{name}: " in problem and cause in problem


@pytest.mark.parametrize(
    "name", ["API.Example.org.", "k8s_api", "fd00::1", "192.0.2.9", "xn--bcher-kva.example"]
)
def test_api_host_and_sans_accept_every_form_of_host(name: str) -> None:
    inventory = load.load(_write(f"api: {{host: '{name}', extra_sans: ['{name}', '*.example.org']}}"))
    assert inventory.api_host == name


def test_yaml_numbers_and_booleans_keep_their_label_values() -> None:
    path = _write(host="kubeforge_node_labels: {a: 1, b: true, c: 1.5, d: null, example.org/E: F_g}")
    assert load.load(path).machines[0].labels == {
        "a": "1",
        "b": "true",
        "c": "1.5",
        "d": "null",
        "example.org/E": "F_g",
    }


def test_harmless_invalid_inventory_values_are_tolerated_only_if_installed() -> None:
    _record_as_installed()
    path = _write(
        "api: {extra_sans: ['https://api.example.org']}", "kubeforge_node_taints: ['a b:NoSchedule']"
    )
    assert len(load.load(path).tolerated_values) == 2
    path.write_text(path.read_text().replace("cp1", "cp2"))
    with pytest.raises(errors.ConfigError, match=r"cp2\.kubeforge_node_taints"):
        load.load(path)


def test_invalid_label_stops_up_but_not_status_backup_or_down(capsys: pytest.CaptureFixture[str]) -> None:
    _record_as_installed()
    with socket.socket() as closed_port:
        closed_port.bind(("127.0.0.1", 0))
        _write(host=f"ansible_port: {closed_port.getsockname()[1]}, kubeforge_node_labels: {{a: b c}}")
        for command in ("up", "plan", "doctor"):
            assert main.run([command]) == 3
            assert "cp1.kubeforge_node_labels.a: 'b c' is not valid" in capsys.readouterr().err
        for arguments in (["status"], ["backup"], ["down", "--yes"]):
            assert main.run(arguments) == 9
            assert "cp1: cannot be reached" in capsys.readouterr().err


def test_kubelet_registers_only_with_labels_that_node_restriction_allows() -> None:
    prefixes = ("", "example.org/", "kubernetes.io/", "k8s.io/", "x.k8s.io/", "notkubernetes.io/")
    subdomains = ("node", "a.node", "kubelet", "node-role", "node-restriction", "beta", "topology")
    prefixes += tuple(f"{name}.kubernetes.io/" for name in (*subdomains, "failure-domain.beta"))
    names = ("role", "os", "arch", "hostname", "zone", "region", "instance-type")
    labels = {prefix + name: "" for prefix in prefixes for name in names}
    forbidden = sorted(label for label in labels if not labels_and_taints.can_kubelet_set_label(label))
    assert forbidden == node_restriction._forbidden_labels(labels, {})
