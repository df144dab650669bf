"""Drop-in files that override the cluster's settings are found with the containerd on the PATH."""

import json
import subprocess

import jinja2
import pytest
import yaml
from ansible_collections.kubeforge.machine.plugins.remote import containerd_config, service_checks

from kubeforge import resources

ROLE = resources.path("roles/containerd")
PASSWORD = "pä\"ss'\\word"


@pytest.fixture
def configure(tmp_path):
    version = subprocess.check_output(["containerd", "--version"], text=True).split()[2].removeprefix("v")
    environment = jinja2.Environment(
        loader=jinja2.FileSystemLoader(ROLE / "templates"), trim_blocks=True, lstrip_blocks=True
    )
    environment.filters["to_json"] = json.dumps
    (tmp_path / "conf.d").mkdir()

    def write(password=PASSWORD, **changes):
        values = yaml.safe_load((ROLE / "defaults/main.yml").read_text()) | {
            "__containerd_version": version,
            "containerd_sandbox_image": "pause:1",
            "containerd_imports": [f"{tmp_path}/conf.d/*.toml"],
            "containerd_registry_logins": [{"host": "r.example", "username": "me", "password": password}],
        }
        (tmp_path / "config.toml").write_text(
            environment.get_template("config.toml.j2").render(values | changes)
        )

    return write


def problem(directory):
    try:
        containerd_config.check_with("containerd", str(directory))
    except service_checks.Problem as error:
        return str(error)
    return ""


def test_dumped_drop_in_is_named_once_it_overrides_a_later_change(configure, tmp_path):
    configure()
    command = ["containerd", "--config", tmp_path / "config.toml", "config", "dump"]
    (tmp_path / "conf.d/99-nvidia.toml").write_bytes(subprocess.check_output(command))
    assert problem(tmp_path) == ""
    for change, subject in (
        ({"containerd_sandbox_image": "pause:2"}, "the pause image"),
        ({"containerd_systemd_cgroup": False}, "the cgroup driver"),
        ({"containerd_registry_config": "/etc/other"}, "the registries' mirrors"),
        ({"password": "new"}, "a registry's login"),
    ):
        configure(**change)
        assert f"99-nvidia.toml overrides {subject}" in (text := problem(tmp_path))
        assert PASSWORD not in text


def test_drop_in_with_which_containerd_cannot_start_is_named(configure, tmp_path):
    configure()
    (tmp_path / "conf.d/typo.toml").write_text("[plugins\n")
    assert "cannot start again with" in (text := problem(tmp_path)) and "typo.toml" in text
