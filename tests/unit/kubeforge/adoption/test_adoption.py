"""What `adopt --plan` reads, carries over and refuses. tests/upstream adopts real clusters."""

import base64
import copy
import datetime
import re
import subprocess

import pytest
import yaml
from msgspec.structs import replace

from control_plane.lib.tls import certificates
from kubeforge import errors
from kubeforge.adoption import assessment, inspection, machines, objects, steps, storage_version_migration
from kubeforge.config import hardening
from kubeforge.inventory import load, model
from kubeforge.pki import encryption, rotation
from kubeforge.pki import issuing as pki
from kubeforge.ssh.shell import render
from kubeforge.state import local as states

ADDRESS = "192.0.2.11"
NODE = {
    "metadata": {"name": "cp1"},
    "spec": {},
    "status": {
        "addresses": [{"type": "InternalIP", "address": ADDRESS}],
        "conditions": [{"type": "Ready", "status": "True"}],
    },
}
FLAGS = {
    "kube-apiserver": (
        f"--advertise-address {ADDRESS} --client-ca-file=/m/ca.crt --requestheader-client-ca-file=/m/ca.crt "
        "--service-account-signing-key-file=/m/ca.key --service-account-key-file=/m/ca.key "
        "--tls-cert-file=/m/api.crt"
    ),
    "kube-controller-manager": "--cluster-signing-cert-file=/m/ca.crt --root-ca-file=/m/ca.crt",
    "kube-scheduler": "--leader-elect",
    "etcd": (
        "--trusted-ca-file=/m/ca.crt --peer-trusted-ca-file=/m/ca.crt --data-dir=/m/etcd "
        f"--initial-advertise-peer-urls=https://{ADDRESS}:2380"
    ),
}


@pytest.fixture
def read_static_pods(tmp_path, monkeypatch):
    """Reads static pods whose mount /m is `tmp_path`."""
    validity = ("ecdsa-p256", datetime.timedelta(days=1), datetime.datetime.now(datetime.UTC))
    ca = certificates.create_ca("ca", *validity)
    serving = certificates.issue_key_pair(
        certificates.Subject(common_name="api", sans=("api.test",)), ca, *validity
    )
    for name, content in (
        ("ca.crt", ca.pair.certificate),
        ("ca.key", ca.pair.key),
        ("api.crt", serving.certificate),
    ):
        (tmp_path / name).write_bytes(content)
    (tmp_path / "manifests").mkdir()
    monkeypatch.setattr(machines, "MANIFESTS", str(tmp_path / "manifests"))
    monkeypatch.setattr(machines, "ETCD_DATA", str(tmp_path / "etcd"))
    monkeypatch.setattr(machines, "UNITS", str(tmp_path))
    monkeypatch.setattr(machines, "ADMIN_KUBECONFIG", str(tmp_path / "admin.conf"))

    def shell(script):
        text = render(script)
        return "" if "systemctl" in text else subprocess.check_output(["sh", "-c", text], text=True)

    def read_survey(
        api="",
        etcd="",
        controllers="",
        version="1.34.3",
        etcd_version="3.6.5",
        kubelet="{}",
        kubelet_flags="",
    ):
        for name, flags in FLAGS.items():
            container = {
                "image": f"192.0.2.1:5000/{name}:{etcd_version if name == 'etcd' else version}",
                "command": [
                    name,
                    *flags.split(),
                    *{"kube-apiserver": api, "etcd": etcd, "kube-controller-manager": controllers}.get(
                        name, ""
                    ).split(),
                ],
                "volumeMounts": [{"name": "m", "mountPath": "/m"}],
            }
            spec = {
                "containers": [container],
                "volumes": [{"name": "m", "hostPath": {"path": str(tmp_path)}}],
            }
            (tmp_path / f"manifests/{name}.yaml").write_text(yaml.safe_dump({"spec": spec}))
        machine = model.Machine(
            name="cp1", address=ADDRESS, groups=(), variables={"ansible_password": "hidden"}
        )
        result = machines.read(machine, shell)
        flags = machines.parse_flags(["--config=/config", "--max-pods=50", *kubelet_flags.split()])
        result.programs["kubelet"] = machines.Program(
            version=version, flags=flags, files={"/config": kubelet.encode()}
        )
        return result

    return read_survey


def assess(*surveys, **extra):
    return assessment.assess_cluster(surveys, objects.Objects(nodes=(NODE,), **extra))


def blockers(assessed, tmp_path, edited_inventory=None):
    return assessed.blockers + inspection.inventory_problems(assessed, edited_inventory, tmp_path)[1]


def edit_inventory(assessed, tmp_path, **settings):
    content = yaml.safe_load(assessed.inventory)
    content["all"]["vars"]["kubeforge"] |= settings
    (tmp_path / "edited.yml").write_text(yaml.safe_dump(content))
    return load.load(tmp_path / "edited.yml")


def load_derived_inventory(assessed, tmp_path):
    assert assessed.blockers == []
    (tmp_path / "inventory.yml").write_text(assessed.inventory)
    return load.load(tmp_path / "inventory.yml")


def test_derived_inventory_describes_running_cluster(read_static_pods, tmp_path):
    kubelet = "{clusterDNS: [169.254.25.10], maxPods: 9, syncFrequency: 0s, serializeImagePulls: false}"
    assessed = assess(
        read_static_pods(
            "--service-account-issuer=https://a --service-account-issuer=https://b", kubelet=kubelet
        ),
        kubeadm={"controlPlaneEndpoint": "api.test:8443", "clusterName": "cluster.local"},
        proxy={"mode": "", "iptables": {"masqueradeAll": True, "syncPeriod": "0s"}},
    )
    inventory = load_derived_inventory(assessed, tmp_path)
    settings, node = inventory.settings, inventory.machines[0].kubelet
    assert (inventory.api_url, str(settings.dns.address)) == ("https://api.test:8443", "169.254.25.10")
    assert settings.component_flags == {
        "kube-apiserver": {"service-account-issuer": "https://a,https://b"},
        "kube-controller-manager": {"allocate-node-cidrs": "false"},
    }
    assert (node.max_pods, node.config) == (50, {"serializeImagePulls": False})
    assert settings.proxy_config == {"iptables": {"masqueradeAll": True}, "clusterCIDR": ""}
    assert assessed.pki["ca.key"] == (tmp_path / "ca.key").read_bytes() and "hidden" not in assessed.inventory


def test_adoption_copies_config_files_and_files_they_reference(read_static_pods, tmp_path):
    (tmp_path / "admission.yaml").write_text("plugins: [{path: /m/a.yaml}, {path: b.yaml}]")
    (tmp_path / "a.yaml").write_text("path: /m/admission.yaml")
    (tmp_path / "b.yaml").write_text("b")
    files = assess(read_static_pods("--admission-control-config-file=/m/admission.yaml")).pki
    assert (
        files["adopted/m/admission.yaml"]
        == b"plugins: [{path: /etc/kubernetes/pki/adopted/m/a.yaml}, {path: b.yaml}]"
    )
    assert files["adopted/m/b.yaml"] == b"b"


@pytest.mark.parametrize(
    ("provider", "size", "setting"),
    [("aescbc", 32, "aescbc"), ("aescbc", 16, "none"), ("aesgcm", 32, "none")],
)
def test_adoption_always_keeps_encryption_keys(read_static_pods, tmp_path, provider, size, setting):
    key = {"name": "prod", "secret": base64.b64encode(b"k" * size).decode()}
    config = {"resources": [{"resources": ["secrets"], "providers": [{provider: {"keys": [key]}}]}]}
    (tmp_path / "keys.yaml").write_text(yaml.safe_dump(config))
    assessed = assess(read_static_pods("--encryption-provider-config=/m/keys.yaml"))
    assert (
        load_derived_inventory(assessed, tmp_path).settings.encryption_at_rest == setting
        and key["secret"] not in assessed.inventory
    )
    if setting == "none":
        assert yaml.safe_load(assessed.pki["adopted/m/keys.yaml"]) == config
    else:
        (adopted_key,) = encryption.read(assessed.pki["encryption.key"].decode())
        assert (adopted_key, adopted_key.rotation_number) == (encryption.Key(**key), 0)


@pytest.mark.parametrize(
    ("machine", "cluster", "reason", "remedy"),
    [
        ({"version": "1.33.5"}, {}, "only 1.34 to 1.37", "upgrade the cluster"),
        ({"version": "latest"}, {}, "only 1.34 to 1.37", "upgrade the cluster"),
        (
            {"api": "--feature-gates=CBORServingAndStorage=true"},
            {},
            "CBOR",
            "remove or change --feature-gates",
        ),
        (
            {"api": "--egress-selector-config-file=/m/egress.yaml"},
            {},
            "not supported",
            "remove or change --egress",
        ),
        (
            {"api": "--etcd-servers-overrides=/events#https://a"},
            {},
            "second etcd",
            "remove --etcd-servers-overrides",
        ),
        ({"api": "--service-account-signing-key-file=/m/none"}, {}, "not readable", "set --service-account"),
        ({"api": "--client-ca-file=/m/api.crt"}, {}, "no machine has a usable key", "put the key next to"),
        ({"controllers": "--root-ca-file=/m/api.crt"}, {}, "separate CA", "kube-apiserver --client-ca-file"),
        ({"etcd": "--wal-dir=/wal"}, {}, "--wal-dir", "move that to member/wal"),
        ({"etcd": "--initial-advertise-peer-urls=https://a:2380"}, {}, "peer-urls", "etcdctl member update"),
        ({"etcd": "--listen-client-urls=https://127.0.0.1:2379"}, {}, f"{ADDRESS}:2379", "add that to"),
        (
            {
                "api": "--advertise-address=192.0.2.9",
                "etcd": "--initial-advertise-peer-urls=https://192.0.2.9:2380",
            },
            {},
            "advertises 192.0.2.9",
            "--node-ip",
        ),
        ({"api": "--tls-cipher-suites=TLS_RSA_WITH_RC4_128_SHA"}, {}, "RC4", "remove or change"),
        ({}, {"proxy": {"featureGates": {"AllAlpha": True}}}, "AllAlpha", "ConfigMap kube-proxy"),
        ({"etcd_version": "3.3.25"}, {}, "supports 3.4 to 3.7", "upgrade etcd"),
        ({"etcd_version": "3.8.0"}, {}, "supports 3.4 to 3.7", "use a newer KubeForge"),
        ({"kubelet": "enableControllerAttachDetach: false"}, {}, "not supported", "restart the kubelet"),
        ({"kubelet": "port: 1"}, {}, "port has no counterpart", "change it to 10250"),
        ({}, {"unserved": ("leasecandidates.v1beta1.coordination.k8s.io",)}, "does not serve", "turn it off"),
        ({}, {"volumes": {"fc": "PersistentVolume data"}}, "in-tree fc volume", "move it to a CSI driver"),
    ],
)
def test_each_adoption_blocker_has_one_reason_and_remedy(
    read_static_pods, tmp_path, machine, cluster, reason, remedy
):
    lines = blockers(assess(read_static_pods(**machine), **cluster), tmp_path)
    assert lines and all(reason in line and remedy in line for line in lines), lines


@pytest.mark.parametrize(
    ("machine", "cluster"),
    [
        pytest.param({"version": "1.37.0", "etcd_version": "3.7.0"}, {}, id="kubeadm-1.37"),
        pytest.param({"kubelet": "containerRuntimeEndpoint: unix:///var/run/crio/crio.sock"}, {}, id="cri-o"),
        pytest.param(
            {"kubelet_flags": "--container-runtime-endpoint=/run/cri-dockerd.sock"}, {}, id="docker"
        ),
        pytest.param({"api": "--feature-gates=TopologyAwareHints=true"}, {}, id="gate-removed-after-1.34"),
        pytest.param({"controllers": "--cluster-cidr=10.244.0.1/16"}, {}, id="host-bits"),
        pytest.param({}, {"volumes": {"iscsi": "PersistentVolume data"}}, id="iscsi"),
        pytest.param({"controllers": "--cluster-cidr=192.0.0.0/16"}, {}, id="nodes-inside-the-pod-cidr"),
        pytest.param({"controllers": "--cluster-cidr=10.0.0.0/8"}, {}, id="services-inside-the-pod-cidr"),
        pytest.param({"controllers": "--cluster-cidr=10.1.0.0/16,fd01::/56"}, {}, id="dual-stack-pods-only"),
        pytest.param({"api": "--service-cluster-ip-range=10.96.0.0/16,fd00::/112"}, {}, id="no-pod-subnet"),
    ],
)
def test_common_cluster_configurations_can_be_adopted(read_static_pods, tmp_path, machine, cluster):
    assert blockers(assess(read_static_pods(**machine), **cluster), tmp_path) == []


@pytest.mark.parametrize("version", ["3.5.99", "3.6.99", "3.7.99"])
def test_newer_etcd_adoption_blocker_is_resolved_by_suggested_setting(read_static_pods, tmp_path, version):
    assessed = assess(read_static_pods(etcd_version=version))
    (hint,) = blockers(assessed, tmp_path)
    etcd_release, key = re.search(r"versions.etcd to (\S+), and software.checksums.(\S+)", hint).groups()
    software = {"source": "upstream", "versions": {"etcd": etcd_release}, "checksums": {key: "0" * 64}}
    assert blockers(assessed, tmp_path, edit_inventory(assessed, tmp_path, software=software)) == []


def test_edited_setting_adoption_blocker_is_resolved_by_suggested_value(read_static_pods, tmp_path):
    assessed = assess(read_static_pods())
    (hint,) = blockers(assessed, tmp_path, edit_inventory(assessed, tmp_path, service_cidr="10.1.0.0/16"))
    value = yaml.safe_load(hint.partition("set it to ")[2])
    assert blockers(assessed, tmp_path, edit_inventory(assessed, tmp_path, service_cidr=value)) == []


def test_adopted_cluster_is_hardened_once_the_adoption_cannot_be_undone(read_static_pods, tmp_path):
    assessed, state = assess(read_static_pods()), states.ClusterState(tmp_path / "state")
    settings = load_derived_inventory(assessed, tmp_path).settings
    states.write_atomic(state.adoption_file, "{}")
    assert hardening.effective_hardening_level(settings, state) == "none"
    assert hardening.encryption_provider(settings, state) == "none"
    state.adoption_file.unlink()
    assert hardening.effective_hardening_level(settings, state) == "standard"
    assert hardening.encryption_provider(settings, state) == "secretbox"
    opted_out = edit_inventory(assessed, tmp_path, hardening="none", encryption_at_rest="none")
    assert blockers(assessed, tmp_path, opted_out) == []
    (hint,) = blockers(assessed, tmp_path, edit_inventory(assessed, tmp_path, hardening="standard"))
    assert "until --finish" in hint


def test_editing_derived_inventory_resolves_its_adoption_blocker(read_static_pods, tmp_path):
    assessed = assess(read_static_pods(controllers="--cluster-cidr=10.1.0.0/25 --allocate-node-cidrs"))
    assert "node_cidr_mask_size" in blockers(assessed, tmp_path)[0]
    assert blockers(assessed, tmp_path, edit_inventory(assessed, tmp_path, node_cidr_mask_size=26)) == []


def test_adoption_links_custom_etcd_data_dir_unless_default_dir_is_in_use(read_static_pods, tmp_path):
    (tmp_path / "etcd/member").mkdir(parents=True)
    (hint,) = assess(read_static_pods(etcd="--data-dir=/data/etcd")).blockers
    assert "move away" in hint
    (tmp_path / "etcd").rename(tmp_path / "old")
    assessed = assess(read_static_pods(etcd="--data-dir=/data/etcd"))
    assert (assessed.blockers, assessed.etcd_directories) == ([], {"cp1": "/data/etcd"})


def test_adoption_is_blocked_if_our_etcd_could_not_see_its_data(read_static_pods):
    (hint,) = assess(read_static_pods(etcd="--data-dir=/home/etcd")).blockers
    assert "systemd hides /home from our etcd" in hint


def test_adopted_extra_service_account_keys_stay_trusted_until_rotation(read_static_pods, tmp_path):
    extra_key = certificates.public_key_pem(certificates.generate_key("ecdsa-p256"))
    (tmp_path / "old.pub").write_bytes(extra_key)
    assessed = assess(read_static_pods("--service-account-key-file=/m/old.pub"))
    inventory, state = load_derived_inventory(assessed, tmp_path), states.ClusterState(tmp_path / "state")
    now = datetime.datetime.now(datetime.UTC)
    steps.begin_adoption(inventory, state, assessed.pki, now)
    pki.run(inventory, state, now)
    assert (state.pki_dir / "sa.pub").read_bytes().count(b"BEGIN") == 2
    assert extra_key in (state.pki_dir / "sa.pub").read_bytes()
    rotation.ServiceAccountKeyRotation(state).remove_old_key()
    pki.run(inventory, state, now)
    assert extra_key not in (state.pki_dir / "sa.pub").read_bytes()


def assess_with_worker(first, second):
    worker = replace(second.machine, name="w1", address="192.0.2.21")
    second = replace(second, machine=worker, programs={"kubelet": second.programs["kubelet"]})
    node = {**NODE, "metadata": {"name": "w1"}, "status": copy.deepcopy(NODE["status"])}
    node["status"]["addresses"][0]["address"] = worker.address
    return assessment.assess_cluster([first, second], objects.Objects(nodes=(NODE, node)))


def test_adopted_flag_of_one_kubelet_stays_on_that_machine(read_static_pods, tmp_path):
    first, second = (
        read_static_pods(kubelet_flags="--v=2"),
        read_static_pods(kubelet_flags="--v=2 --cloud-provider=external"),
    )
    inventory = load_derived_inventory(assess_with_worker(first, second), tmp_path)
    assert inventory.settings.component_flags["kubelet"] == {"v": "2"}
    assert [machine.kubelet.flags for machine in inventory.machines] == [{}, {"cloud-provider": "external"}]
    inventory = load_derived_inventory(assess_with_worker(second, first), tmp_path)
    assert [machine.kubelet.flags for machine in inventory.machines] == [{"cloud-provider": "external"}, {}]


def test_adoption_disables_allocate_node_cidrs_if_pod_subnet_is_too_small(read_static_pods, tmp_path):
    machine = read_static_pods(controllers="--cluster-cidr=10.244.0.0/24 --allocate-node-cidrs=true")
    assert "allocate-node-cidrs" not in assess(machine).inventory
    flags = load_derived_inventory(assess_with_worker(machine, machine), tmp_path).settings.component_flags
    assert flags["kube-controller-manager"] == {"allocate-node-cidrs": "false"}


def test_adoption_keeps_kubelet_config_fields_as_flags_if_same_on_all_nodes(read_static_pods, tmp_path):
    suite = "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
    config = {
        "clusterDNS": ["10.0.0.3", "10.0.0.4"],
        "resolvConf": "",
        "tlsCipherSuites": [suite],
        "tlsMinVersion": "VersionTLS13",
    }
    machine = read_static_pods(kubelet=yaml.safe_dump(config))
    assert load_derived_inventory(assess(machine), tmp_path).settings.component_flags["kubelet"] == {
        "cluster-dns": "10.0.0.3,10.0.0.4",
        "resolv-conf": "",
        "tls-cipher-suites": suite,
        "tls-min-version": "VersionTLS13",
    }
    mixed = assess_with_worker(machine, read_static_pods(kubelet="clusterDNS: [10.0.0.3]"))
    assert "kubelet" not in load_derived_inventory(mixed, tmp_path).settings.component_flags
    assert any(note.startswith("cp1: the kubelet's resolvConf") for note in mixed.notes)


def test_adoption_keeps_empty_kubelet_values_that_disable_features(read_static_pods, tmp_path):
    assessed = assess(read_static_pods(kubelet="{evictionHard: {}, enforceNodeAllocatable: []}"))
    kubelet = load_derived_inventory(assessed, tmp_path).machines[0].kubelet
    assert set(kubelet.eviction_hard.values()) == {"0%"}
    assert kubelet.config == {"enforceNodeAllocatable": []}


def test_adoption_keeps_non_default_false_and_zero_kube_proxy_values(read_static_pods, tmp_path):
    expected = {
        "conntrack": {"min": 0, "tcpEstablishedTimeout": "0s"},
        "iptables": {"localhostNodePorts": False},
        "ipvs": {"strictARP": False},
        "oomScoreAdj": 0,
    }
    proxy = expected | {"mode": "ipvs", "clusterCIDR": "10.1.0.1/16", "nftables": {"masqueradeBit": None}}
    assessed = assess(read_static_pods(controllers="--cluster-cidr=10.1.0.0/16"), proxy=proxy)
    assert load_derived_inventory(assessed, tmp_path).settings.proxy_config == expected


def test_adoption_configures_ipv6_kube_proxy_without_pod_subnet(read_static_pods, tmp_path):
    machine = read_static_pods("--service-cluster-ip-range=10.96.0.0/16,fd00::/112")
    settings = load_derived_inventory(assess(machine, proxy={"bindAddress": "0.0.0.0"}), tmp_path).settings
    assert settings.proxy_config == {"bindAddress": "::", "clusterCIDR": ""}


def test_adoption_updates_apiserver_flags_for_moved_or_reissued_certs(read_static_pods, tmp_path):
    (tmp_path / "sni.key").write_text("key")
    assessed = assess(
        read_static_pods(
            "--tls-sni-cert-key=/m/api.crt,/m/sni.key:a.test,b.test "
            "--kubelet-certificate-authority=/m/ca.crt --requestheader-allowed-names=aggregator"
        )
    )
    moved = "/etc/kubernetes/pki/adopted/m"
    assert load_derived_inventory(assessed, tmp_path).settings.component_flags["kube-apiserver"] == {
        "tls-sni-cert-key": f"{moved}/api.crt,{moved}/sni.key:a.test,b.test",
        "kubelet-certificate-authority": "/etc/kubernetes/pki/ca.crt",
        "requestheader-allowed-names": "aggregator,front-proxy-client",
    }
    assert assessed.pki["adopted/m/sni.key"] == b"key"


def test_adoption_reports_unit_hardening_timers_and_gates_it_does_not_keep(read_static_pods, tmp_path):
    (tmp_path / "kubelet.service").write_text("[Service]\nIPAddressDeny=any\n")
    (tmp_path / "timers.target.wants").mkdir()
    (tmp_path / "timers.target.wants/k8s-certs-renew.timer").write_text("[Timer]")
    machine = read_static_pods("--bind-address=127.0.0.1", kubelet="featureGates: {NodeSwap: false}")
    text = "\n".join(assess(machine).notes)
    for subject in ("IPAddressDeny", "k8s-certs-renew.timer", "only on localhost", "NodeSwap=false"):
        assert subject in text


@pytest.mark.parametrize(
    ("version", "expected"), [("etcd Version: 3.5.33", ["3.5.33"]), ("GNU bash, version 5.2.15(1)", [])]
)
def test_docker_etcd_wrapper_script_is_not_mistaken_for_etcd(version, expected):
    def shell(script):
        return f"ZXRjZAA=\nQT1iAA==\n{version}\n" if "--value etcd" in render(script) else ""

    machine = model.Machine(name="cp1", address=ADDRESS, groups=(), variables={})
    assert [program.version for program in machines.read(machine, shell).programs.values()] == expected


def test_adoption_reports_missing_etcd_once(read_static_pods):
    machine = read_static_pods()
    del machine.programs["etcd"]
    (blocker,) = assess(machine).blockers
    assert "etcd_deployment_type: host" in blocker


def test_adoption_uses_registry_test_image_when_images_are_always_pulled(read_static_pods, tmp_path):
    assessed = assess(read_static_pods("--enable-admission-plugins=NodeRestriction,AlwaysPullImages"))
    assert "busybox" in load_derived_inventory(assessed, tmp_path).settings.images.test


@pytest.mark.parametrize("endpoint", ["localhost:8443", "127.0.0.2:6443", "[::1]:6443"])
def test_adoption_replaces_localhost_control_plane_endpoint(read_static_pods, tmp_path, endpoint):
    inventory = load_derived_inventory(
        assess(read_static_pods(), kubeadm={"controlPlaneEndpoint": endpoint}), tmp_path
    )
    assert inventory.api_url == f"https://{ADDRESS}:6443"


def test_adoption_disables_firewall_management(read_static_pods, tmp_path):
    assert not load_derived_inventory(assess(read_static_pods()), tmp_path).settings.manage_firewall


def test_apiserver_flag_that_differs_between_machines_blocks_adoption(read_static_pods):
    assert (
        "--anonymous-auth or its file differs"
        in assess(read_static_pods(), read_static_pods("--anonymous-auth=false")).blockers[0]
    )


def test_adoption_keeps_etcd_minor_version_and_never_downgrades(read_static_pods, tmp_path):
    inventory = load_derived_inventory(assess(read_static_pods(etcd_version="3.5.21")), tmp_path)
    assert not list(assessment.unsafe_inventory_differences(inventory, inventory, "3.5.21"))
    assert "is older than" in next(assessment.unsafe_inventory_differences(inventory, inventory, "3.5.99"))
    assert "--undo impossible" in next(
        assessment.unsafe_inventory_differences(inventory, inventory, "3.4.30")
    )
    edited = replace(inventory, settings=replace(inventory.settings, cgroup_driver="systemd"))
    assert "cgroup_driver must stay" in next(
        assessment.unsafe_inventory_differences(edited, inventory, "3.5.21")
    )


def test_objects_in_old_storage_versions_are_found():
    entries = {
        "/registry/ingress/shop/old": b"k8s\0\n\x1d\n\x12extensions/v1beta1\x12\x07Ingress\x12\0",
        "/registry/ingress/shop/new": b'{"kind":"Ingress","apiVersion":"networking.k8s.io/v1"}',
        "/registry/csidrivers/encrypted": b"k8s:enc:aescbc:v1:key:...",
        "/registry/secrets/shop/encrypted": b"k8s:enc:aescbc:v1:key:...",
        "/registry/example.com/things/shop/custom": b'{"apiVersion":"example.com/v1beta1"}',
    }
    outdated = [
        (kind.resource, *location)
        for kind, *location in storage_version_migration.find_outdated_objects(entries.items(), "/registry")
    ]
    assert outdated == [("ingresses", "shop", "old"), ("csidrivers", "", "encrypted")]


def test_adoption_can_keep_the_version_of_upstream_binaries(read_static_pods, tmp_path):
    survey = read_static_pods(version="1.33.4")
    assert "or pass --keep-upstream" in assess(survey).blockers[0]
    assessed = assessment.assess_cluster([survey], objects.Objects(nodes=(NODE,)), "bin")
    setting = load_derived_inventory(assessed, tmp_path).settings.upstream
    assert (setting.version, setting.path, setting.components) == ("1.33.4", "bin", ("all",))
    assert (assessed.risks, blockers(assessed, tmp_path)) == ([], [])
    for edited, expected in (
        ({"version": "1.33.7", "components": ["all"]}, ""),
        ({"version": "1.34.3", "components": ["all"]}, "set it to 1.33.4"),
        ({"version": "1.33.4", "components": ["kubelet"]}, "must be [all]"),
    ):
        problems = blockers(assessed, tmp_path, edit_inventory(assessed, tmp_path, upstream=edited))
        assert len(problems) == bool(expected) and expected in "".join(problems)


def test_cluster_in_the_middle_of_an_upgrade_cannot_keep_its_version(read_static_pods):
    survey = read_static_pods(version="1.34.3")
    survey.programs["kubelet"] = read_static_pods(version="1.33.4").programs["kubelet"]
    (blocker,) = assessment.assess_cluster([survey], objects.Objects(nodes=(NODE,)), "").blockers
    assert "1.33 and 1.34; finish its upgrade" in blocker


def assess_worker_programs(server, *programs):
    machine = model.Machine(name="w1", address="192.0.2.21", groups=(), variables={})
    worker = machines.Survey(
        machine=machine, programs={"kubelet": server.programs["kubelet"], **dict(programs)}
    )
    status = NODE["status"] | {"addresses": [{"type": "InternalIP", "address": machine.address}]}
    node = NODE | {"metadata": {"name": "w1"}, "status": status}
    return assessment.assess_cluster((server, worker), objects.Objects(nodes=(NODE, node)))


JINJA_HEADER = "#jinja2:variable_start_string:'<<',variable_end_string:'>>'\n"


@pytest.mark.parametrize("form", ["{{ %s }}", JINJA_HEADER + "<< %s >>", JINJA_HEADER + "<< %s >> endraw"])
def test_worker_configuration_is_not_evaluated_as_a_template(read_static_pods, tmp_path, form):
    server, template = read_static_pods(), form % f"lookup('pipe', 'touch {tmp_path}/ran')"
    config = yaml.safe_dump({"volumePluginDir": template}).encode()
    kubelet = replace(server.programs["kubelet"], files={"/config": config})
    derived, _ = inspection.inventory_problems(
        assess_worker_programs(server, ("kubelet", kubelet)), None, tmp_path
    )
    assert not (tmp_path / "ran").exists()
    assert derived.find_machine("w1").kubelet.config == {"volumePluginDir": template}


@pytest.mark.parametrize(("server_address", "is_member"), [(ADDRESS, False), ("192.0.2.21", True)])
def test_worker_is_an_etcd_member_only_if_an_api_server_uses_it(read_static_pods, server_address, is_member):
    server = read_static_pods(f"--etcd-servers=https://{server_address}:2379")
    etcd = server.programs["etcd"]
    etcd = replace(etcd, flags=etcd.flags | {"initial-advertise-peer-urls": ["https://192.0.2.21:2380"]})
    lines = assess_worker_programs(server, ("etcd", etcd)).blockers
    assert [("w1" in line, "--etcd-servers" in line) for line in lines] == (
        [] if is_member else [(True, True)]
    )


@pytest.mark.parametrize("output", ["a", "YQ==", "/w==\n/w==\n"])
@pytest.mark.parametrize("script_text", ["for file in", "systemctl"])
def test_malformed_survey_names_the_machine(output, script_text):
    machine = model.Machine(name="w1", address="192.0.2.21", groups=(), variables={})
    try:
        machines.read(machine, lambda script: output if script_text in render(script) else "")
    except errors.MachineError as error:
        assert "w1" in error.message


@pytest.mark.parametrize("address", ["-oOption=value", "host.test", "fd00::1%text", ""])
def test_internal_address_must_be_an_ip_address(address):
    addresses = [{"type": "InternalIP", "address": text} for text in (address, ADDRESS)]
    assert assessment.internal_addresses({"status": {"addresses": addresses}}) == [ADDRESS]
