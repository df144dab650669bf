"""uv gets pip's index settings, and the bundle is built without HOME."""

import os
import pwd
import zipfile

import pytest

from kubeforge import paths
from kubeforge.software.bundle import pip_settings, python_dependencies


@pytest.mark.parametrize(
    ("configuration", "variables"),
    [
        ("[global]\nindex-url = file://{root}", {}),
        ("[global]\nindex-url = file:///missing\n[install]\nindex_url = file://{root}", {}),
        ("[global]\nindex-url = file:///missing", {"PIP_INDEX_URL": "file://{root}"}),
        ("[global]\nindex-url = file://{root}/sample\nextra-index-url = file://{root}", {}),
        ("[global]\nno-index = true\nfind-links =\n  /missing\n  {root}/sample", {}),
    ],
)
def test_packages_are_resolved_with_pips_settings(tmp_path, monkeypatch, configuration, variables):
    wheel = tmp_path / "sample/sample-1.0-py3-none-any.whl"
    wheel.parent.mkdir()
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr(
            "sample-1.0.dist-info/METADATA", "Metadata-Version: 2.1\nName: sample\nVersion: 1.0\n"
        )
    (wheel.parent / "index.html").write_text(f'<a href="{wheel.name}">{wheel.name}</a>')
    (tmp_path / "lock.txt").write_text(lock := f"sample==1.0 \\\n    --hash=sha256:{'0' * 64}\n")
    (tmp_path / "pip.conf").write_text(configuration.format(root=tmp_path))
    environment = {"HOME": str(tmp_path), "PIP_CONFIG_FILE": f"{tmp_path}/pip.conf", "UV_OFFLINE": "1"}
    environment |= {name: value.format(root=tmp_path) for name, value in variables.items()}
    monkeypatch.setattr(os, "environ", environment)
    assert python_dependencies.resolve_requirements(["sample"], "x86_64", tmp_path / "lock.txt") == lock


def test_users_pip_conf_is_read_and_uvs_own_index_takes_precedence(tmp_path):
    (tmp_path / ".config/pip").mkdir(parents=True)
    (tmp_path / ".config/pip/pip.conf").write_text("[global]\nindex-url = https://a:b%40@mirror.example/\n")
    home, command = {"HOME": str(tmp_path)}, ["uv", "pip", "install"]
    assert pip_settings.for_uv(command, home)[1]["UV_DEFAULT_INDEX"] == "https://a:b%40@mirror.example/"
    assert "UV_DEFAULT_INDEX" not in pip_settings.for_uv(command, home | {"UV_INDEX_URL": "file:///own"})[1]


def test_home_comes_from_the_account_if_the_variable_is_missing(monkeypatch):
    monkeypatch.delenv("HOME")
    assert paths.home() == pwd.getpwuid(os.getuid()).pw_dir
