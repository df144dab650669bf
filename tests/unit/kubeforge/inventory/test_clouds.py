"""Cloud machines: planned from the settings, completed from stack outputs, and validated."""

import shlex
import textwrap
from pathlib import Path

import msgspec
import pytest
import yaml

from kubeforge import errors
from kubeforge.cli import main
from kubeforge.config import backups, cloud, providers
from kubeforge.converge import clouds as cloud_variables
from kubeforge.converge import variables
from kubeforge.inventory import clouds, connection, hybrid, load, members, model
from kubeforge.membership import removal_plan
from kubeforge.objects import node_labeling
from kubeforge.providers import provisioning
from kubeforge.state import local as states

USUAL = """
name: prod
provider: aws
cloud:
  region: eu-central-1
  pools:
    - name: general
      count: 2
      labels: {tier: web}
    - name: cheap
      count: 1
      spot: true
      taints: [{key: spot, effect: NoSchedule}]
"""


def write(directory: Path, settings: str = USUAL, children: str = "") -> Path:
    text = f"all:\n  vars:\n    kubeforge:\n{textwrap.indent(settings.strip(), ' ' * 6)}\n"
    if children:
        text += f"  children:\n{textwrap.indent(children, ' ' * 4)}\n"
    path = directory / "cloud.yml"
    path.write_text(text)
    return path


def cloud_outputs(names: tuple[str, ...], *, bastion: bool = True, **extra: str) -> cloud.CloudOutputs:
    machines = [
        cloud.CloudMachine(
            name=name,
            group="control_plane" if name.startswith("cp") else "workers",
            address=f"10.80.128.{number}",
            public_address="" if bastion else f"192.0.2.{number}",
            provider_id=f"aws:///eu-central-1a/i-{number}",
            zone="eu-central-1a",
            size="m6i.large",
            pool="" if name.startswith("cp") else name.partition("-")[0],
            spot=name.startswith("cheap"),
        )
        for number, name in enumerate(names, start=1)
    ]
    if bastion:
        machines.append(
            cloud.CloudMachine(
                name="bastion", group="bastion", address="10.80.0.9", public_address="192.0.2.9"
            )
        )
    return cloud.CloudOutputs(machines=tuple(machines), api_host="api.example", ssh_user="admin")


NAMES = ("cp1", "cp2", "cp3", "general-1", "general-2", "cheap-1")


def write_outputs(path: Path, stack_outputs: cloud.CloudOutputs) -> states.ClusterState:
    state = states.ClusterState.for_inventory(path, "prod")
    states.write_atomic(clouds.outputs_file(state), msgspec.json.encode(stack_outputs))
    return state


def test_cloud_machines_are_planned_before_any_is_created(tmp_path: Path) -> None:
    inventory = load.load(write(tmp_path))
    assert [machine.name for machine in inventory.machines] == list(NAMES)
    assert [machine.name for machine in inventory.control_plane] == ["cp1", "cp2", "cp3"]
    assert all(machine.address == "" for machine in inventory.machines)
    assert inventory.settings.network.mode == "vxlan"
    assert inventory.node_taints(inventory.control_plane[0]) == (model.CONTROL_PLANE_TAINT,)


def test_stack_outputs_fill_in_machine_and_api_addresses(tmp_path: Path) -> None:
    path = write(tmp_path)
    state = write_outputs(path, cloud_outputs(NAMES))
    inventory = load.load(path)
    assert inventory.api_url == "https://api.example:6443"
    worker = inventory.find_machine("general-2")
    assert worker is not None
    assert (worker.address, worker.ssh_host, worker.ssh_user) == ("10.80.128.5", "10.80.128.5", "admin")
    assert worker.ssh_key == clouds.ssh_key_path(state)
    assert worker.variables["kubeforge_provider_id"] == "aws:///eu-central-1a/i-5"
    assert worker.labels == {
        "kubeforge.io/pool": "general",
        "tier": "web",
        "topology.kubernetes.io/region": "eu-central-1",
        "topology.kubernetes.io/zone": "eu-central-1a",
        "node.kubernetes.io/instance-type": "m6i.large",
    }
    spot_machine = inventory.find_machine("cheap-1")
    assert spot_machine is not None and spot_machine.taints == ({"key": "spot", "effect": "NoSchedule"},)


def test_private_machines_use_bastion_with_cluster_ssh_key(tmp_path: Path) -> None:
    path = write(tmp_path)
    state = write_outputs(path, cloud_outputs(NAMES))
    machine = load.load(path).machines[0]
    command = connection.proxy_command(machine)
    argv = shlex.split(command)
    assert argv[:4] == ["ssh", "-W", "10.80.128.1:22", "-q"] and argv[-1] == "admin@192.0.2.9"
    assert f'IdentityFile="{clouds.ssh_key_path(state)}"' in argv
    assert f'UserKnownHostsFile="{state.known_hosts}"' in argv


def test_public_machines_are_reached_directly(tmp_path: Path) -> None:
    path = write(
        tmp_path, USUAL.replace("  pools", "  access: {mode: public, ssh_from: [192.0.2.0/24]}\n  pools")
    )
    write_outputs(path, cloud_outputs(NAMES, bastion=False))
    machine = load.load(path).machines[0]
    assert (machine.address, machine.ssh_host) == ("10.80.128.1", "192.0.2.1")
    assert "ProxyCommand" not in machine.variables["ansible_ssh_common_args"]


def test_new_machine_of_grown_pool_has_no_address_yet(tmp_path: Path) -> None:
    path = write(tmp_path)
    write_outputs(path, cloud_outputs(NAMES[:-1]))
    assert [machine.name for machine in load.load(path).machines if not machine.address] == ["cheap-1"]


def test_corrupt_stack_outputs_give_one_line_error(tmp_path: Path) -> None:
    path = write(tmp_path)
    state = write_outputs(path, cloud_outputs(NAMES))
    clouds.outputs_file(state).write_text("{")
    with pytest.raises(errors.StateError, match=r"outputs\.json cannot be read"):
        load.load(path)


@pytest.mark.parametrize("damaged", ["", "{", None])
def test_machines_are_read_from_stack_state_without_outputs_file(tmp_path: Path, damaged: str | None) -> None:
    path = write(tmp_path)
    state = write_outputs(path, cloud_outputs(NAMES))
    before = load.load(path).machines
    saved = msgspec.json.decode(clouds.outputs_file(state).read_bytes())
    stack = {"type": "pulumi:pulumi:Stack", "outputs": {"cluster": saved}}
    checkpoint = clouds.cloud_directory(state) / "backend/.pulumi/stacks/kubeforge/prod.json"
    checkpoint.parent.mkdir(parents=True)
    checkpoint.write_bytes(msgspec.json.encode({"checkpoint": {"latest": {"resources": [stack]}}}))
    if damaged is None:
        clouds.outputs_file(state).unlink()
    else:
        clouds.outputs_file(state).write_text(damaged)
    assert load.load(path).machines == before


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        pytest.param("  region: eu-central-1\n", "", "aws needs a region; set cloud.region", id="region"),
        pytest.param("provider: aws", "provider: gcp", "gcp needs a project", id="project"),
        pytest.param("name: cheap", "name: general", "the pool name general is used twice", id="names"),
        pytest.param("count: 2", "count: 2\n      min: 3", "count 2 is not within min 3", id="min"),
        pytest.param("count: 2", "count: 9\n      max: 3", "count 9 is not within min 0 and max 3", id="max"),
        pytest.param("count: 2", "zones: [mars]", "zone mars is not one of the cluster's", id="zone"),
        pytest.param("effect: NoSchedule", "effect: Never", "the effect Never is not one of", id="effect"),
        pytest.param("key: spot, ", "", "a taint has the keys key, effect and optionally value", id="taint"),
        pytest.param("  pools", "  tags: {aws:x: y}\n  pools", "do not begin with aws:", id="tag"),
        pytest.param("  pools", "  dns: {name: api.example.org}\n  pools", "needs both", id="dns"),
        pytest.param(
            "  pools", "  dns: {name: api, zone: Z1}\n  pools", "api is not a DNS name such as", id="host"
        ),
        pytest.param(
            "provider: aws\ncloud:\n",
            "provider: azure\ncloud:\n  dns: {name: api.example.org, zone: example.org}\n",
            "zone example.org: expected /subscriptions/",
            id="azures-zone",
        ),
        pytest.param(
            "provider: aws\ncloud:\n",
            "provider: azure\ncloud:\n  image: ami-1\n",
            "image ami-1: expected publisher:offer:sku:version",
            id="image",
        ),
        pytest.param("  pools", "  network: 10.244.0.0/16\n  pools", "overlaps pod_cidr", id="overlap"),
        pytest.param("  pools", "  network: 10.80.0.0/28\n  pools", "use a /24 or larger", id="small"),
        pytest.param(
            "provider: aws", "provider: aws\nnetwork: {mode: routes}", "set network.mode: vxlan", id="mode"
        ),
        pytest.param(
            "provider: aws", "provider: aws\napi: {vip: 10.80.0.4}", "do not support a virtual IP", id="vip"
        ),
        pytest.param("name: prod", "name: a-very-long-name-indeed", "use at most 20 characters", id="name"),
        pytest.param("spot: true", "spott: true", "did you mean spot?", id="unknown-key"),
        pytest.param("- name: cheap\n      count", "- count", "expected a mapping with name", id="nameless"),
        pytest.param("  pools", "  access: {ssh_from: []}\n  pools", "nobody could connect", id="closed"),
        pytest.param(
            "  pools", "  access: {ssh_from: [10.0.0.1/8]}\n  pools", "host bits are set", id="host-bits"
        ),
        pytest.param(
            "  pools",
            "  access: {mode: private}\n  pools",
            "cannot be reached with private addresses",
            id="private",
        ),
        pytest.param("  pools", "  access: {mode: iap}\n  pools", "in aws use ssm or bastion", id="iap"),
        pytest.param(
            "  pools",
            "  access: {mode: ssm, ssh_from: [192.0.2.0/24]}\n  pools",
            "the account's permissions control SSH access",
            id="nobody-from-outside",
        ),
        pytest.param("  pools", "  existing: {vpc: vpc-1}\n  pools", "name the zones", id="places"),
        pytest.param(
            "  pools",
            "  zones: [a, b]\n  access: {mode: private}\n"
            "  existing: {vpc: vpc-1, private: [subnet-1]}\n  pools",
            "needs one for each of the 2 zones, and there are 1",
            id="subnets",
        ),
        pytest.param(
            "  pools",
            "  existing: {security_groups: [sg-1]}\n  pools",
            "security groups belong to a network; name it",
            id="groups-of-nothing",
        ),
        pytest.param(
            "  pools",
            "  zones: [a]\n  access: {mode: private}\n"
            "  existing: {vpc: vpc-1, private: [subnet-1], security_groups: [office]}\n  pools",
            "office: expected sg-0123456789abcdef0",
            id="groups",
        ),
        pytest.param(
            "provider: aws\ncloud:\n",
            "provider: azure\ncloud:\n  existing: {vpc: vpc-1, private: [nodes]}\n",
            "network vpc-1: expected /subscriptions/<id>/resourceGroups/",
            id="others-network",
        ),
        pytest.param(
            "provider: aws\ncloud:\n",
            "provider: gcp\ncloud:\n  project: mine\n  existing: {network: shared}\n",
            "machines need a subnet",
            id="no-subnet",
        ),
        pytest.param(
            "provider: aws\ncloud:\n",
            "provider: gcp\ncloud:\n  project: mine\n  existing: {network: shared, private: [a, b]}\n",
            "takes one subnet, because in gcp a subnet spans all zones",
            id="subnets-of-a-region",
        ),
        pytest.param(
            "provider: aws\ncloud:\n",
            "provider: azure\ncloud:\n  access: {mode: private}\n  existing: {private: [nodes], network: "
            "/subscriptions/1/resourceGroups/hub/providers/Microsoft.Network/virtualNetworks/shared}\n",
            "set api_load_balancer: haproxy",
            id="azures-internal-balancer",
        ),
        pytest.param("  pools", "  control_plane: {count: 2}\n  pools", "count", id="even"),
    ],
)
def test_invalid_cloud_settings_give_one_line_error(
    tmp_path: Path, old: str, new: str, expected: str
) -> None:
    assert old in USUAL
    with pytest.raises(errors.ConfigError) as raised:
        load.load(write(tmp_path, USUAL.replace(old, new, 1)))
    (problem,) = raised.value.problems
    assert expected in problem
    assert "\n" not in problem


HYBRID = USUAL.replace("  pools", "  access: {nodes_from: [192.0.2.0/24]}\n  pools")
OWN = "workers: {hosts: {w1: {ansible_host: 192.0.2.1, kubeforge_node_labels: {rack: a}}}}"


def test_hybrid_inventory_combines_existing_workers_with_cloud_machines(tmp_path: Path) -> None:
    path = write(tmp_path, HYBRID, OWN)
    state = write_outputs(path, cloud_outputs(NAMES))
    inventory = load.load(path)
    own_worker = inventory.find_machine("w1")
    assert own_worker is not None and own_worker in inventory.workers
    assert own_worker.labels == hybrid.LABELS | {"rack": "a"}
    assert "ProxyCommand" not in str(own_worker.variables)
    assert [spec.name for spec in provisioning.machine_specs(inventory)] == list(NAMES)
    hosts = variables.build_ansible_inventory(inventory, state, {})["all"]["hosts"]
    assert hosts["w1"]["kubeforge_provider_id"] == "kubeforge://prod/w1"
    # Only a cloud's kubelets wait for its controllers.
    assert [name for name, host in hosts.items() if "kubelet_cloud_provider" in host] == ["w1"]
    sources = variables.cluster_variables(inventory, state)["kubeforge_machine_sources"]
    assert sources == ["10.80.0.0/16", "192.0.2.0/24"]

    # It leaves as any machine of one's own, and is never deleted; workers of pools are the provider's.
    members.record_members(state, inventory)
    moved = load.load(write(tmp_path, HYBRID, OWN.replace("192.0.2.1", "192.0.2.2")))
    assert [machine.name for machine in removal_plan.find_moves(moved, members.read(state))] == ["w1"]
    without_worker = load.load(write(tmp_path, HYBRID.replace("count: 2", "count: 1")))
    assert [
        machine.name
        for machine in removal_plan.find_removals(without_worker, members.read(state)).all_members
    ] == ["w1"]


@pytest.mark.parametrize(
    ("children", "expected"),
    [
        pytest.param(
            "control_plane: {hosts: {c1: {ansible_host: 192.0.2.1}}}",
            "your own machines can only be workers; remove c1 from control_plane",
            id="control-plane",
        ),
        pytest.param(
            "workers: {hosts: {general-7: {ansible_host: 192.0.2.1}}}",
            "general-7 is reserved for a machine that aws creates",
            id="name",
        ),
        pytest.param(
            "workers: {hosts: {w1: {ansible_host: 198.51.100.1}}}",
            "the cloud's firewall does not allow 198.51.100.1; add its network to cloud.access.nodes_from",
            id="network",
        ),
        pytest.param(
            "workers: {hosts: {w1: {ansible_host: '2001:db8::1'}}}", "not in the IP family", id="ipv6"
        ),
    ],
)
def test_unsupported_hybrid_inventory_is_rejected(tmp_path: Path, children: str, expected: str) -> None:
    with pytest.raises(errors.ConfigError) as raised:
        load.load(write(tmp_path, HYBRID, children))
    (problem,) = raised.value.problems
    assert expected in problem


def test_all_and_group_variables_reach_cloud_machines(tmp_path: Path) -> None:
    path = write(tmp_path, children="workers: {vars: {color: blue}}")
    path.write_text(
        path.read_text().replace("  vars:\n", "  vars:\n    ansible_user: root\n    size: 1\n", 1)
    )
    write_outputs(path, cloud_outputs(NAMES))
    inventory = load.load(path)
    worker, control = inventory.find_machine("general-1"), inventory.find_machine("cp1")
    assert worker is not None and control is not None
    assert (worker.variables["color"], worker.variables["size"], worker.ssh_user) == ("blue", 1, "admin")
    assert "color" not in control.variables


def test_bare_metal_only_variables_are_rejected_for_cloud_machines(tmp_path: Path) -> None:
    path = write(tmp_path)
    path.write_text(path.read_text().replace("  vars:\n", "  vars:\n    kubeforge_address: 1.2.3.4\n", 1))
    with pytest.raises(
        errors.ConfigError, match="kubeforge_address applies only to machines that you provide"
    ):
        load.load(path)


def test_ansible_inventory_has_cloud_groups_ssh_zones_and_provider_ids(tmp_path: Path) -> None:
    path = write(tmp_path)
    state = write_outputs(path, cloud_outputs(NAMES))
    written = yaml.safe_load(
        variables.dump_yaml(variables.build_ansible_inventory(load.load(path), state, {}))
    )["all"]
    members = {group: sorted(content["hosts"]) for group, content in written["children"].items()}
    assert members == {
        "etcd": ["cp1", "cp2", "cp3"],
        "control_plane": ["cp1", "cp2", "cp3"],
        "workers": ["cheap-1", "general-1", "general-2"],
        "load_balancer": [],
        "cluster": sorted(NAMES),
        "api_address": [],
        "cloud_controllers": ["cp1", "cp2", "cp3"],
        "backups": ["cp1", "cp2", "cp3"],
        "volume_backups": [],
        "notifiers": [],
        "gateways": [],
        "foreign_network": [],
        "log_shippers": [],
        "metrics_relays": [],
        "upstream": [],
        "node_storage": [],
    }
    assert written["vars"]["kubeforge_api_host"] == "api.example"
    assert written["vars"]["kubeforge_network_mode"] == "vxlan"
    host = written["hosts"]["cheap-1"]
    assert (host["ansible_host"], host["ansible_user"], host["ansible_become"]) == (
        "10.80.128.6",
        "admin",
        True,
    )
    assert "admin@192.0.2.9" in host["ansible_ssh_common_args"]
    assert (host["kubeforge_address"], host["kubeforge_zone"]) == ("10.80.128.6", "eu-central-1a")
    assert host["kubeforge_provider_id"] == "aws:///eu-central-1a/i-6"
    assert host["kubeforge_node_taints"] == [{"key": "spot", "effect": "NoSchedule"}]
    assert host["kubeforge_node_labels"]["kubeforge.io/pool"] == "cheap"


@pytest.mark.parametrize("provider", providers.CLOUDS)
def test_init_writes_an_inventory_for_each_cloud(tmp_path: Path, provider: str) -> None:
    file = tmp_path / "new.yml"
    assert main.run(["init", str(file), "--provider", provider]) == 0
    inventory = load.load(file)
    assert inventory.settings.provider == provider
    assert [machine.name for machine in inventory.machines] == ["cp1", "cp2", "cp3", "general-1", "general-2"]


def test_init_rejects_unknown_provider(tmp_path: Path) -> None:
    assert main.run(["init", str(tmp_path / "new.yml"), "--provider", "moon"]) == 3
    assert not (tmp_path / "new.yml").exists()


@pytest.mark.parametrize(("pools", "backends"), [("[]", "cp1"), ("[{name: work, count: 1}]", "work-1")])
def test_load_balancers_have_a_backend_when_other_workers_are_outside_the_cloud(
    tmp_path: Path, pools: str, backends: str
) -> None:
    settings = (
        "provider: aws\ncloud: {region: eu-central-1, control_plane: {count: 1}, "
        f"pools: {pools}, access: {{nodes_from: [192.0.2.0/24]}}}}"
    )
    inventory = load.load(write(tmp_path, settings, "workers: {hosts: {rack1: {ansible_host: 192.0.2.10}}}"))
    assert [backends] == [
        machine.name
        for machine in inventory.cluster
        if not node_labeling.DEDICATED_LABELS.keys() & node_labeling.node_labels(inventory, machine).keys()
    ]


@pytest.mark.parametrize(
    ("provider", "s3", "region"),
    [
        ("aws", "{}", "eu-central-1"),
        ("aws", "{region: us-east-1}", "us-east-1"),
        ("aws", "{endpoint: 'https://minio.example.org', access_key: a, secret_key: b}", "us-east-1"),
        ("azure", "{access_key: a, secret_key: b}", "us-east-1"),
    ],
)
def test_backup_bucket_in_aws_defaults_to_the_region_of_the_cluster(
    tmp_path: Path, provider: str, s3: str, region: str
) -> None:
    settings = (
        f"provider: {provider}\ncloud: {{region: eu-central-1}}\nbackup: {{target: 's3://one', s3: {s3}}}"
    )
    location = backups.object_storage_location(load.load(write(tmp_path, settings)).settings.backup)
    assert location is not None and location.region == region


def test_haproxy_machine_without_a_public_address_is_certified_by_its_private_one(tmp_path: Path) -> None:
    path, outputs = write(tmp_path), cloud_outputs(NAMES)
    balancer = cloud.CloudMachine(name="lb1", group="load_balancer", address="10.80.128.20")
    write_outputs(path, msgspec.structs.replace(outputs, machines=(*outputs.machines, balancer)))
    assert load.load(path).settings.api.extra_sans == ("10.80.128.20",)


@pytest.mark.parametrize("has_own_mirror", [False, True])
def test_mirror_of_all_registries_is_not_offered_the_clouds_token(
    tmp_path: Path, has_own_mirror: bool
) -> None:
    """containerd sends the credentials of a pull to every host that it asks for the image."""
    host = "123456789012.dkr.ecr.eu-central-1.amazonaws.com"
    settings = f"{USUAL}  registries: [{host}]\nregistries:\n"
    settings += "  '*': {mirrors: ['https://all.example'], insecure: true}\n"
    if has_own_mirror:
        settings += f"  {host}: {{mirrors: ['https://own.example']}}\n"
    inventory = load.load(write(tmp_path, settings))
    entries = variables.cluster_variables(inventory, states.ClusterState(tmp_path))["kubeforge_registries"]
    (entry,) = (entry for entry in entries if entry["name"] == host)
    assert (entry["server"]["url"], entry["server"]["skip_verify"]) == (f"https://{host}", False)
    assert [mirror["url"] for mirror in entry["hosts"][:1]] == ["https://own.example"] * has_own_mirror


@pytest.mark.parametrize("registries", [[], ["123456789012.dkr.ecr.eu-central-1.amazonaws.com"]])
def test_kubelet_gets_a_credential_provider_only_for_the_listed_registries(
    tmp_path: Path, registries: list[str]
) -> None:
    settings = load.load(write(tmp_path, f"{USUAL}  registries: {registries}\n")).settings
    entries = cloud_variables.credential_providers(settings)
    assert [(entry["args"], entry["matchImages"]) for entry in entries] == [
        (["aws"], [host]) for host in registries
    ]
