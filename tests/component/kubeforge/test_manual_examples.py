"""Every YAML example in the manual is valid.

Inventories and their fragments go through the real loader, and manifests through an API server with strict
field validation. Any other YAML has to be listed in `_OTHER_YAML`, so that no example is skipped unnoticed.
"""

import ipaddress
import json
import os
import re
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import jinja2
import pytest
import yaml

from kubeforge import errors
from kubeforge.dev.check import run
from kubeforge.inventory import load
from kubeforge.inventory.reader import KUBEFORGE_VARIABLES
from kubeforge.objects.gateway_api import crds
from tests.support import certs

ROOT = Path(__file__).parents[3]
_FENCED = re.compile(r"^( *)```(\w*)\n(.*?)^\1```$", re.DOTALL | re.MULTILINE)
_INDENTED = re.compile(r"(?<=\n\n)(?:    .*\n)+")
_HERE_DOCUMENT = re.compile(r"^([^\n]*)<<-? ?'?(\w+)'?\n(.*?)^\2$", re.DOTALL | re.MULTILINE)
_YAML_START = re.compile(r"(?:#.*\n)*(?:- )?[\w.-]+:(?: |\n)")
#: Languages of code blocks that are not YAML. `text` is a program's output.
_OTHER_LANGUAGES = ("console", "go", "java", "js", "python", "text", "toml")
#: YAML that is neither an inventory nor a manifest, by its page and its first key.
_OTHER_YAML = {
    ("ansible-collection.md", "- name"): "a playbook, which tests/support/collection.py runs",
    ("develop.md", "pools"): "a file for `kubeforge dev --nodes-file`",
    ("develop.md", "seed"): "a file for `kubeforge dev --faults`",
    ("nodes.md", "deviceListStrategy"): "values for the chart of NVIDIA's device plugin",
}
#: Only an installed cert-manager has these CRDs, so tests/platform_stack applies their objects.
_ADDON_KINDS = 'in version "cert-manager.io/v1": add its CustomResourceDefinition'


class Example(NamedTuple):
    page: str
    line: int
    text: str

    def __str__(self) -> str:
        return f"{self.page}:{self.line}"

    @property
    def first_key(self) -> str:
        return re.sub(r"\A(?:#.*\n)*", "", self.text).partition(":")[0]

    @property
    def kind(self) -> str:
        if self.first_key == "apiVersion":
            return "manifest"
        if self.first_key in ("all", "kubeforge", *KUBEFORGE_VARIABLES):
            return "inventory"
        return "other" if (self.page, self.first_key) in _OTHER_YAML else "unknown"


def _examples(page: Path) -> Iterator[Example]:
    """Yield the YAML in a page's code blocks, however they are marked up."""
    text = page.read_text()
    files: dict[str, str] = {}
    for match in _FENCED.finditer(text):
        line, language, block = text.count("\n", 0, match.start()) + 1, match[2], textwrap.dedent(match[3])
        if language == "sh":
            for command, _, content in _HERE_DOCUMENT.findall(block):
                name = command.split()[-1]
                files[name] = (files[name] if ">>" in command else "") + content
                yield Example(page.name, line, files[name])
        elif language not in _OTHER_LANGUAGES:
            yield Example(page.name, line, block)
    prose = _FENCED.sub(lambda match: "\n" * match[0].count("\n"), text)
    for match in _INDENTED.finditer(prose):
        if _YAML_START.match(block := textwrap.dedent(match[0])):
            yield Example(page.name, prose.count("\n", 0, match.start()) + 1, block)


_EXAMPLES = [
    item for page in (ROOT / "README.md", *sorted(ROOT.glob("docs/*.md"))) for item in _examples(page)
]


def _complete_inventory(variables: dict[str, Any]) -> dict[str, Any]:
    """Return an inventory with these variables and, unless a cloud creates it, a control plane."""
    settings = variables.get("kubeforge", {})
    provider = settings.get("provider", "none")
    if provider in ("aws", "azure", "gcp"):
        return {"all": {"vars": variables}}
    network = ipaddress.ip_network(settings.get(provider, {}).get("network", "192.0.2.0/24").split(",")[0])
    if provider != "none":
        settings.setdefault(provider, {}).setdefault("network", str(network))
    count = 3 if "vip" in settings.get("api", {}) else 1
    hosts = {"hosts": {f"cp{n}": {"ansible_host": str(network[10 + n])} for n in range(1, count + 1)}}
    return {"all": {"vars": variables, "children": {"control_plane": hosts}}}


def _load_inventory(example: Example, directory: Path) -> None:
    (directory / "ca.crt").write_bytes(certs.pem(certs.certificate("CA", certs.new_key(), ca=True)))
    (directory / "id_ed25519").touch()
    text = example.text.replace("~/.ssh/", f"{directory}/").replace("ca.crt", f"{directory}/ca.crt")
    content = yaml.safe_load(text)
    if "all" not in content:
        content = _complete_inventory(content)
    variables = content["all"].setdefault("vars", {})
    assert [name for name in variables if not name.startswith(("ansible_", "kubeforge", "kubelet"))] == []
    variables |= dict.fromkeys(re.findall(r"\bvault_\w+", text), "secret")
    (directory / "inventory.yml").write_text(yaml.safe_dump(content))
    inventory = load.load(directory / "inventory.yml")
    assert not inventory.tolerated_values and not inventory.others


def test_every_yaml_example_is_an_inventory_a_manifest_or_listed() -> None:
    """Start a fragment with `kubeforge:` or a host variable, and a manifest with `apiVersion:`."""
    assert [str(item) for item in _EXAMPLES if item.kind == "unknown"] == []
    assert {(item.page, item.first_key) for item in _EXAMPLES if item.kind == "other"} == _OTHER_YAML.keys()


@pytest.mark.parametrize("example", [item for item in _EXAMPLES if item.kind == "inventory"], ids=str)
def test_inventory_example_loads(example: Example, tmp_path: Path) -> None:
    _load_inventory(example, tmp_path)


def test_api_server_accepts_every_manifest_without_a_warning(tmp_path: Path) -> None:
    manifests = [item for item in _EXAMPLES if item.kind == "manifest"]
    misspelled = Example(
        "misspelled.md", 1, "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\ndate: {}\n"
    )
    for item in (*manifests, misspelled):
        (tmp_path / f"{item}.yaml").write_text(item.text)
    (tmp_path / "crds.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": _crds()}))
    report = run.check([tmp_path])
    findings = [finding for finding in report.findings if _ADDON_KINDS not in finding.message]
    assert [(Path(finding.path).name, finding.message) for finding in findings] == [
        (f"{misspelled}.yaml", 'unknown field "date"')
    ]
    checked = [*(path for path, _ in report.objects), *(finding.path for finding in report.findings)]
    assert {f"{item}.yaml" for item in manifests} <= {Path(path).name for path in checked}


def _crds() -> list[Any]:
    """Return the CRDs that `up` installs."""
    template = jinja2.Template((ROOT / "templates/addons/64-snapshots.yaml.j2").read_text())
    return [*crds.build_crds(), *filter(None, yaml.safe_load_all(template.render(node_storage=True)))]


def test_yaml_is_found_in_every_kind_of_code_block(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(
        "1. A step\n\n   ```yaml\n   kubeforge: {}\n   ```\n\n"
        "```\ngateway: {}\n```\n\n"
        "    pools: []\n\n"
        "    kubeforge up\n\n"
        "```text\nwarning: none\n```\n\n"
        "```sh\nkubectl apply -f - <<'END'\napiVersion: v1\nEND\n```\n"
    )
    assert sorted((item.line, item.kind) for item in _examples(page)) == [
        (3, "inventory"),
        (7, "unknown"),
        (11, "unknown"),
        (19, "manifest"),
    ]


@pytest.mark.parametrize(
    "text",
    [
        "kubeforge: {gateway: {enable: true}}",
        "kubeforge: {pod_cidr: 10.96.0.0/16}",
        "kubeforge: {provider: aws, cloud: {region: eu-central-1, control_plane: {count: 2}}}",
        "kubelet: {max_pod: 5}",
    ],
)
def test_wrong_inventory_example_is_rejected(text: str, tmp_path: Path) -> None:
    with pytest.raises(errors.ConfigError):
        _load_inventory(Example("page.md", 1, text), tmp_path)


def test_commands_of_the_vault_page_give_the_inventory_its_password(tmp_path, monkeypatch) -> None:
    page = ROOT / "docs/vault.md"
    commands = textwrap.dedent(_INDENTED.findall(page.read_text())[0])
    variables, settings = (match[3] for match in _FENCED.finditer(page.read_text()))
    (tmp_path / "typed").write_text(variables)
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = {"HOME": str(tmp_path), "PATH": path, "EDITOR": f"cp {tmp_path}/typed", "LANG": "C.UTF-8"}
    # ansible-vault opens an editor only on a terminal.
    subprocess.run(["script", "-qec", commands, os.devnull], cwd=tmp_path, env=environment, check=True)
    assert "the-password" not in (tmp_path / "group_vars/all/vault.yml").read_text()
    (tmp_path / "inventory.yml").write_text(yaml.safe_dump(_complete_inventory(yaml.safe_load(settings))))
    monkeypatch.setenv("ANSIBLE_VAULT_PASSWORD_FILE", str(tmp_path / ".vault-password"))
    (registry,) = load.load(tmp_path / "inventory.yml").settings.registries.values()
    assert registry.password == "the-password-of-the-registry"
