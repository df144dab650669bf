"""A real containerd pulls from registries on loopback, with `registries` as the role writes it."""

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from control_plane.node.kubelet.cri import client
from kubeforge.config import registries
from kubeforge.software.bundle import cache, images, python_dependencies
from tests.component.apiserver.running_server import Authority
from tests.support.registry import Registry
from tests.support.waiting import eventually

ROOT = Path(__file__).parents[3]
ROLE = ROOT / "roles/containerd"
Settings = registries.RegistrySettings


def write(directory: Path, settings: dict[str, Settings]) -> Path:
    """Writes the role's registry configuration for a containerd in this directory, and returns it."""
    (directory / "templates").symlink_to(ROLE / "templates")
    version_output = subprocess.run(
        ["containerd", "--version"], capture_output=True, text=True, check=True
    ).stdout
    variables = {
        "__containerd_installed": {"versions": {"containerd": version_output.split()[2].removeprefix("v")}},
        **yaml.safe_load((ROLE / "defaults/main.yml").read_text()),
        "containerd_sandbox_image": images.PAUSE,
        "containerd_registry_config": f"{directory}/certs.d",
        "containerd_registries": registries.containerd_registries(settings),
        "containerd_registry_logins": registries.registry_credentials(settings),
        "configuration": {"dest": f"{directory}/config.toml"},
        "first": "{{ __containerd_written[0] | combine(configuration) }}",
    }
    written = "{{ [first] + __containerd_hosts + __containerd_authorities }}"
    task = {"name": "Write", "kubeforge.machine.files": {"files": written}}
    play = {"name": "Write", "hosts": "localhost", "connection": "local", "gather_facts": False}
    play |= {"vars": variables, "vars_files": [str(ROLE / "vars/main.yml")], "tasks": [task]}
    (directory / "write.yml").write_text(json.dumps([play]))
    command = [
        str(Path(sys.executable).with_name("ansible-playbook")),
        "--diff",
        str(directory / "write.yml"),
    ]
    environment = {**os.environ, "ANSIBLE_CONFIG": str(ROOT / "ansible.cfg"), "LC_ALL": "C.UTF-8"}
    result = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "secret" not in result.stdout
    return directory


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def origin(authority: Authority) -> Iterator[Registry]:
    """A registry that requires credentials and has a certificate from its own CA."""
    registry = Registry(certificate=authority.issue("registry", usage="server"))
    yield registry
    registry.close()


@pytest.fixture(scope="module")
def mirror() -> Iterator[Registry]:
    """A mirror without TLS."""
    registry = Registry()
    yield registry
    registry.close()


@pytest.fixture(scope="module")
def untrusted_registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    """A registry with an untrusted certificate."""
    unknown = Authority(tmp_path_factory.mktemp("stranger"))
    registry = Registry(certificate=unknown.issue("registry", usage="server"))
    yield registry
    registry.close()


@pytest.fixture(scope="module")
def runtime(
    tmp_path_factory: pytest.TempPathFactory,
    authority: Authority,
    origin: Registry,
    mirror: Registry,
    untrusted_registry: Registry,
) -> Iterator[str]:
    """The socket of a containerd that is configured for all these registries."""
    (image,) = [image for image in images.IMAGES if image.name == images.PAUSE]
    archive = images.cached_image_tar(
        image, python_dependencies.host_arch(), cache.Cache(ROOT / ".cache" / "bundle"), lambda _: None
    )
    origin.add("team/app", "1", archive)
    origin.credentials["team/app"] = ("me", 'se"cret')
    for registry in (mirror, untrusted_registry):
        registry.add("team/copy", "1", archive)
    settings = {
        mirror.host: Settings(insecure=True),
        untrusted_registry.host: Settings(insecure=True),
        origin.host: Settings(
            mirrors=(f"http://{mirror.host}",),
            username="me",
            password='se"cret',
            ca=authority.cafile.read_text(),
        ),
        "single.invalid": Settings(mirrors=(f"http://{mirror.host}",), fallback=False),
        "origin.invalid": Settings(
            mirrors=(f"https://{origin.host}", f"http://{mirror.host}"), fallback=False
        ),
    }
    directory = write(tmp_path_factory.mktemp("containerd"), settings)
    config = directory / "config.toml"
    assert config.stat().st_mode & 0o777 == 0o600
    assert {path.name for path in (directory / "certs.d").iterdir()} == set(settings)
    # This machine's own things stay out of it.
    text = config.read_text().replace('"overlayfs"', '"native"')
    config.write_text(f'{text}\n[plugins."io.containerd.internal.v1.opt"]\n  path = "{directory}/opt"\n')
    socket = f"{directory}/containerd.sock"
    command = ["containerd", f"--config={config}", f"--root={directory}/root", f"--state={directory}/state"]
    with (directory / "containerd.log").open("wb") as log:
        process = subprocess.Popen([*command, f"--address={socket}"], stdout=log, stderr=log)
    version = ["ctr", f"--address={socket}", "version"]
    eventually(
        lambda: subprocess.run(version, capture_output=True, check=False).returncode == 0,
        "containerd answers",
    )
    yield f"unix://{socket}"
    process.terminate()
    process.wait(60)


def pull_image(runtime: str, image: str) -> str:
    async def call_runtime() -> Any:
        runtime_client = client.RuntimeClient(runtime)
        try:
            return await runtime_client.pull_image(image, None, None)
        finally:
            await runtime_client.close()

    return str(asyncio.run(call_runtime()))


def test_pull_falls_back_from_mirror_to_registry_with_credentials_and_ca(
    runtime: str, origin: Registry, mirror: Registry
) -> None:
    assert pull_image(runtime, f"{origin.host}/team/app:1")
    assert "team/app" in mirror.requested_paths


def test_containerd_config_has_no_unknown_keys(runtime: str) -> None:
    log = Path(runtime.removeprefix("unix://")).with_name("containerd.log")
    assert "unknown key" not in log.read_text()


def test_mirror_is_tried_before_registry(runtime: str, origin: Registry, mirror: Registry) -> None:
    origin.requested_paths.clear()
    assert pull_image(runtime, f"{origin.host}/team/copy:1")
    assert not origin.requested_paths


def test_registry_without_fallback_is_served_only_by_mirrors(runtime: str) -> None:
    assert pull_image(runtime, "origin.invalid/team/copy:1")
    with pytest.raises(client.RuntimeCallError, match="team/none"):
        pull_image(runtime, "origin.invalid/team/none:1")


def test_a_single_mirror_replaces_its_registry(runtime: str) -> None:
    assert pull_image(runtime, "single.invalid/team/copy:1")
    assert (
        "failed to decode"
        not in Path(runtime.removeprefix("unix://")).with_name("containerd.log").read_text()
    )


def test_insecure_registries_allow_untrusted_tls_and_plain_http(
    runtime: str, mirror: Registry, untrusted_registry: Registry
) -> None:
    assert pull_image(runtime, f"{untrusted_registry.host}/team/copy:1")
    assert pull_image(runtime, f"{mirror.host}/team/copy:1")
