"""What `adopt --plan` reads, carries over and refuses. tests/upstream adopts real clusters."""

import base64
import datetime
import subprocess

import pytest
import yaml
from msgspec.structs import replace

from control_plane.lib.tls import certificates
from kubeforge.inventory import load, model
from kubeforge.operations.adoption import assessment, machines, objects, storage_version_migration
from kubeforge.stages.pki import encryption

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
        "--tls-cert-file=/m/api.crt --service-cluster-ip-range=10.233.0.0/18"
    ),
    "kube-controller-manager": "--cluster-signing-cert-file=/m/ca.crt --root-ca-file=/m/ca.crt",
    "kube-scheduler": "--leader-elect",
    "etcd": (
        "--trusted-ca-file=/m/ca.crt --peer-trusted-ca-file=/m/ca.crt --data-dir=/var/lib/etcd "
        f"--initial-advertise-peer-urls=https://{ADDRESS}:2380"
    ),
}


@pytest.fixture
def survey(tmp_path, monkeypatch):
    """Reads static pods whose mount /m is `tmp_path`."""
    validity = ("ecdsa-p256", datetime.timedelta(days=1), datetime.datetime.now(datetime.UTC))
    ca = certificates.make_authority("ca", *validity)
    serving = certificates.issue(certificates.Subject(common_name="api", sans=("api.test",)), ca, *validity)
    for name, content in (
        ("ca.crt", ca.pair.certificate),
        ("ca.key", ca.pair.key),
        ("api.crt", serving.certificate),
    ):
        (tmp_path / name).write_bytes(content)
    (tmp_path / "manifests").mkdir()
    monkeypatch.setattr(machines, "MANIFESTS", str(tmp_path / "manifests"))
    monkeypatch.setattr(machines, "ADMIN_KUBECONFIG", str(tmp_path / "admin.conf"))

    def shell(script):
        return "" if "systemctl" in script else subprocess.check_output(["sh", "-c", script], text=True)

    def read(api="", etcd="", version="1.34.3", etcd_version="3.6.5", kubelet="{}"):
        for name, flags in FLAGS.items():
            container = {
                "image": f"192.0.2.1:5000/{name}:{etcd_version if name == 'etcd' else version}",
                "command": [
                    name,
                    *flags.split(),
                    *{"kube-apiserver": api, "etcd": etcd}.get(name, "").split(),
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
        found = machines.read(machine, shell)
        flags = {"config": ["/config"], "max-pods": ["50"]}
        found.programs["kubelet"] = machines.Program(
            version=version, flags=flags, files={"/config": kubelet.encode()}
        )
        return found

    return read


def assess(*surveys, **more):
    return assessment.assess(surveys, objects.Objects(nodes=(NODE,), **more))


def loaded(found, tmp_path):
    assert found.blockers == []
    (tmp_path / "inventory.yml").write_text(found.inventory)
    return load.load(tmp_path / "inventory.yml")


def test_the_inventory_describes_the_running_cluster(survey, tmp_path):
    kubelet = "{clusterDNS: [169.254.25.10], maxPods: 9, syncFrequency: 0s, serializeImagePulls: false}"
    found = assess(
        survey("--service-account-issuer=https://a --service-account-issuer=https://b", kubelet=kubelet),
        kubeadm={"controlPlaneEndpoint": "api.test:8443", "clusterName": "cluster.local"},
        proxy={"mode": "", "iptables": {"masqueradeAll": True, "syncPeriod": "0s"}},
    )
    inventory = loaded(found, tmp_path)
    settings, node = inventory.settings, inventory.machines[0].kubelet
    assert (inventory.api_url, str(settings.dns.address)) == ("https://api.test:8443", "169.254.25.10")
    assert settings.component_flags == {
        "kube-apiserver": {"service-account-issuer": "https://a,https://b"},
        "kube-controller-manager": {"allocate-node-cidrs": "false"},
    }
    assert (node.max_pods, node.config) == (50, {"serializeImagePulls": False})
    assert settings.proxy_config == {"iptables": {"masqueradeAll": True}, "clusterCIDR": ""}
    assert found.pki["ca.key"] == (tmp_path / "ca.key").read_bytes() and "hidden" not in found.inventory


def test_configuration_files_move_with_the_files_that_they_name(survey, tmp_path):
    (tmp_path / "admission.yaml").write_text("plugins: [{path: /m/a.yaml}, {path: b.yaml}]")
    (tmp_path / "a.yaml").write_text("path: /m/admission.yaml")
    (tmp_path / "b.yaml").write_text("b")
    pki = assess(survey("--admission-control-config-file=/m/admission.yaml")).pki
    assert (
        pki["adopted/m/admission.yaml"]
        == b"plugins: [{path: /etc/kubernetes/pki/adopted/m/a.yaml}, {path: b.yaml}]"
    )
    assert pki["adopted/m/b.yaml"] == b"b"


@pytest.mark.parametrize(
    ("provider", "size", "setting"),
    [("aescbc", 32, "aescbc"), ("aescbc", 16, "none"), ("aesgcm", 32, "none")],
)
def test_encryption_keys_are_kept_in_any_case(survey, tmp_path, provider, size, setting):
    key = {"name": "prod", "secret": base64.b64encode(b"k" * size).decode()}
    config = {"resources": [{"resources": ["secrets"], "providers": [{provider: {"keys": [key]}}]}]}
    (tmp_path / "keys.yaml").write_text(yaml.safe_dump(config))
    found = assess(survey("--encryption-provider-config=/m/keys.yaml"))
    assert (
        loaded(found, tmp_path).settings.encryption_at_rest == setting
        and key["secret"] not in found.inventory
    )
    if setting == "none":
        assert yaml.safe_load(found.pki["adopted/m/keys.yaml"]) == config
    else:
        (kept,) = encryption.read(found.pki["encryption.key"].decode())
        assert (kept, kept.number) == (encryption.Key(**key), 0)


@pytest.mark.parametrize(
    ("machine", "cluster", "reason"),
    [
        ({"version": "1.33.5"}, {}, "only 1.34 to 1.37"),
        ({"version": "latest"}, {}, "version unknown"),
        ({"api": "--feature-gates=CBORServingAndStorage=true"}, {}, "CBORServingAndStorage"),
        ({"api": "--egress-selector-config-file=/m/egress.yaml"}, {}, "not supported"),
        ({"api": "--service-account-key-file=/m/api.crt"}, {}, "one service account key"),
        ({"api": "--client-ca-file=/m/api.crt"}, {}, "no machine has a usable key"),
        ({"etcd": "--data-dir=/data/etcd"}, {}, "needs /var/lib/etcd"),
        ({"kubelet": "enableControllerAttachDetach: false"}, {}, "not supported"),
        ({}, {"unserved": ("leasecandidates.v1beta1.coordination.k8s.io",)}, "does not serve"),
        ({}, {"volumes": {"fc": "PersistentVolume data"}}, "in-tree fc volume"),
    ],
)
def test_what_would_be_unsafe_is_refused_with_the_reason(survey, machine, cluster, reason):
    assert reason in "\n".join(assess(survey(**machine), **cluster).blockers)


def test_a_flag_of_only_one_machine_is_not_dropped_or_spread(survey):
    assert (
        "--anonymous-auth or its file differs"
        in assess(survey(), survey("--anonymous-auth=false")).blockers[0]
    )


def test_etcd_keeps_its_minor_version_and_is_never_downgraded(survey, tmp_path):
    inventory = loaded(assess(survey(etcd_version="3.5.21")), tmp_path)
    assert not list(assessment.differences(inventory, inventory, "3.5.21"))
    assert "is newer than" in next(assessment.differences(inventory, inventory, "3.5.99"))
    assert "--undo impossible" in next(assessment.differences(inventory, inventory, "3.4.30"))
    edited = replace(inventory, settings=replace(inventory.settings, cgroup_driver="systemd"))
    assert "cgroup_driver must stay" in next(assessment.differences(edited, inventory, "3.5.21"))


def test_objects_in_old_storage_versions_are_found():
    entries = {
        "/registry/ingress/shop/old": b"k8s\0\n\x1d\n\x12extensions/v1beta1\x12\x07Ingress\x12\0",
        "/registry/ingress/shop/new": b'{"kind":"Ingress","apiVersion":"networking.k8s.io/v1"}',
        "/registry/csidrivers/encrypted": b"k8s:enc:aescbc:v1:key:...",
        "/registry/secrets/shop/encrypted": b"k8s:enc:aescbc:v1:key:...",
        "/registry/example.com/things/shop/custom": b'{"apiVersion":"example.com/v1beta1"}',
    }
    found = [
        (one.resource, *rest)
        for one, *rest in storage_version_migration.outdated(entries.items(), "/registry")
    ]
    assert found == [("ingresses", "shop", "old"), ("csidrivers", "", "encrypted")]
