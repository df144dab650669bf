"""Additional container runtimes: settings → containerd's configuration and RuntimeClasses."""

import json
import tomllib
from pathlib import Path
from typing import Any

import jinja2
import msgspec
import pytest

from kubeforge import resources
from kubeforge.config import runtimes
from kubeforge.config.runtimes import ContainerRuntimeSettings, RuntimeSettings
from kubeforge.inventory import load
from kubeforge.objects import manifests

INVENTORY = load.load(Path(__file__).parents[4] / "inventories" / "local.yml")
RUNSC = "/opt/gvisor/containerd-shim-runsc-v1"
GIVEN = {
    "crun": RuntimeSettings(),
    "gvisor": RuntimeSettings(
        path=RUNSC,
        config="/etc/containerd/runsc.toml",
        annotations=("dev.gvisor.*",),
        overhead={"memory": "60Mi", "cpu": "0.25"},
        node_selector={"sandbox": "gvisor"},
    ),
}


def configuration(version: str, **extra: Any) -> dict[str, Any]:
    """The configuration that the role writes, parsed as containerd does."""
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(resources.path("roles") / "containerd/templates"),
        undefined=jinja2.StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters["to_json"] = json.dumps
    values = {
        "__containerd_version": version,
        "containerd_restrict_oom_score_adj": False,
        "containerd_disable_hugetlb_controller": True,
        "containerd_sandbox_image": "pause:1",
        "containerd_cni_bin_dir": "/usr/lib/cni",
        "containerd_cni_conf_dir": "/etc/cni/net.d",
        "containerd_imports": ["/etc/containerd/conf.d/*.toml"],
        "containerd_systemd_cgroup": True,
        "containerd_registry_config": "/etc/containerd/certs.d",
        "containerd_registry_logins": [{"host": "r.example", "username": "me", "password": 'a"b'}],
        "containerd_runtimes": runtimes.containerd_runtimes(GIVEN),
    }
    return tomllib.loads(environment.get_template("config.toml.j2").render({**values, **extra}))


@pytest.mark.parametrize(
    ("major", "runtime", "images"),
    [
        (1, "io.containerd.grpc.v1.cri", "io.containerd.grpc.v1.cri"),
        (2, "io.containerd.cri.v1.runtime", "io.containerd.cri.v1.images"),
    ],
)
def test_containerd_config_has_handler_for_each_runtime(major: int, runtime: str, images: str) -> None:
    config = configuration(f"{major}.7.0")
    assert config["version"] == (2 if major == 1 else 4)
    handlers = config["plugins"][runtime]["containerd"]["runtimes"]
    assert handlers["runc"]["options"] == {"SystemdCgroup": True}
    assert handlers["crun"]["runtime_type"] == "io.containerd.runc.v2"
    assert handlers["crun"]["options"] == {"BinaryName": "/usr/bin/crun", "SystemdCgroup": True}
    assert handlers["gvisor"]["runtime_type"] == RUNSC
    assert handlers["gvisor"]["pod_annotations"] == ["dev.gvisor.*"]
    assert handlers["gvisor"]["options"] == {
        "TypeUrl": "io.containerd.runsc.v1.options",
        "ConfigPath": "/etc/containerd/runsc.toml",
    }
    registry = config["plugins"][images]["registry"]
    assert registry["configs"]["r.example"]["auth"] == {"username": "me", "password": 'a"b'}
    pinned = config["plugins"][images]
    assert (pinned["sandbox_image"] if major == 1 else pinned["pinned_images"]["sandbox"]) == "pause:1"


@pytest.mark.parametrize(
    ("version", "found"),
    [
        ("2.0.5-0ubuntu1", {"bin_dir": "/usr/lib/cni"}),
        ("2.1.0-1", {"bin_dirs": ["/usr/lib/cni"]}),
        ("2.10.1-1~debian.12~bookworm", {"bin_dirs": ["/usr/lib/cni"]}),
    ],
)
def test_cni_bin_dir_setting_matches_containerd_version(version: str, found: Any) -> None:
    """containerd 2.4 ignores `bin_dir`, and then finds no CNI plugins."""
    cni = configuration(version)["plugins"]["io.containerd.cri.v1.runtime"]["cni"]
    assert cni == {"conf_dir": "/etc/cni/net.d", **found}


@pytest.mark.parametrize(("version", "newest"), [("1.7.24", 2), ("2.2.1", 3), ("2.3.0", 4), ("2.10.1", 4)])
def test_containerd_config_has_the_format_that_its_version_dumps(version: str, newest: int) -> None:
    assert configuration(version)["version"] == newest


@pytest.mark.parametrize("version", ["1.6.20", "2.3.4"])
def test_containerd_imports_the_drop_in_files_of_add_ons(version: str) -> None:
    assert configuration(version)["imports"] == ["/etc/containerd/conf.d/*.toml"]
    assert "imports" not in configuration(version, containerd_imports=[])


def test_each_runtime_gets_runtime_class_and_only_packaged_are_installed() -> None:
    settings = msgspec.structs.replace(INVENTORY.settings, runtimes=GIVEN)
    inventory = msgspec.structs.replace(INVENTORY, settings=settings)
    rendered = manifests.render(
        resources.path("templates/addons"), manifests.template_values(inventory, b"CA", "", "")
    )
    classes = {obj["metadata"]["name"]: obj for obj in rendered if obj["kind"] == "RuntimeClass"}
    assert (classes["crun"]["handler"], "overhead" in classes["crun"]) == ("crun", False)
    assert classes["gvisor"]["overhead"] == {"podFixed": {"memory": "60Mi", "cpu": "250m"}}
    assert classes["gvisor"]["scheduling"] == {"nodeSelector": {"sandbox": "gvisor"}}
    assert runtimes.runtime_packages(GIVEN) == ["crun"]


@pytest.mark.parametrize(
    ("name", "given", "problem"),
    [
        ("Crun", RuntimeSettings(), "is not a valid name"),
        ("runc", RuntimeSettings(), "runc is already the default"),
        ("kata", RuntimeSettings(), "set the runtime's path on the machines"),
        ("youki", RuntimeSettings(path="youki"), "is not an absolute path"),
        ("youki", RuntimeSettings(path="/bin/youki", config="/a"), "only shims"),
        ("crun", RuntimeSettings(overhead={"cpu": "much"}), "is not a quantity"),
    ],
)
def test_invalid_runtime_settings_are_reported(name: str, given: RuntimeSettings, problem: str) -> None:
    [(_, text)] = runtimes.validate_settings({name: given})
    assert problem in text


def test_external_container_runtime_requires_socket_and_images() -> None:
    def problems_for(endpoint: str, *, images: bool = True, containerd: str = "") -> list[str]:
        settings = ContainerRuntimeSettings(endpoint=endpoint)
        return [
            text
            for _, text in runtimes.validate_external_runtime(settings, images=images, containerd=containerd)
        ]

    assert not problems_for("")
    assert not problems_for("unix:///run/crio/crio.sock")
    assert "is not a socket address" in problems_for("/run/crio/crio.sock")[0]
    assert "images.test" in problems_for("unix:///run/crio/crio.sock", images=False)[0]
    assert "runtimes applies only to the containerd" in problems_for("unix:///a", containerd="runtimes")[0]


@pytest.mark.parametrize("disabled", [True, False])
@pytest.mark.parametrize(
    ("version", "plugin"),
    [("1.6.20", "io.containerd.grpc.v1.cri"), ("2.3.0", "io.containerd.cri.v1.runtime")],
)
def test_the_hugetlb_controller_can_be_enabled(version: str, plugin: str, disabled: bool) -> None:
    config = configuration(version, containerd_disable_hugetlb_controller=disabled)["plugins"][plugin]
    assert config["disable_hugetlb_controller"] is disabled
    assert config["tolerate_missing_hugetlb_controller"] is True
