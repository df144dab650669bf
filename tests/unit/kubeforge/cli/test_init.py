"""`kubeforge init`: the layout that it writes, the comments in its templates, and the JSON schema."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import jsonschema
import msgspec
import pytest
import yaml

from kubeforge import errors
from kubeforge.cli import main, schema
from kubeforge.config import decode, providers
from kubeforge.config.schema import ClusterSettings
from kubeforge.inventory import example_addresses, load, model
from scripts import settings_schema

ROOT = Path(__file__).parents[4]
PROVIDERS = ("", "libvirt", *providers.CLOUDS)
VALIDATOR = jsonschema.Draft7Validator(json.loads(schema.schema_json()))
_COMMENTED_SETTING = re.compile(r"^( *)# (?= *(?:- )?[a-z_0-9.]+:(?: |$))")


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def _init(provider: str = "") -> Path:
    assert main.run(["init", *(["--provider", provider] if provider else [])]) == 0
    return Path("inventory.yml")


def test_init_says_where_to_find_an_inventory_for_local_machines(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["init", "--provider", "local"]) == 3
    assert "docs/tutorial.md" in capsys.readouterr().err


def _schema_errors(document: Any) -> list[str]:
    return [f"{error.json_path}: {error.message}" for error in VALIDATOR.iter_errors(document)]


@pytest.mark.parametrize("provider", PROVIDERS)
def test_init_writes_a_short_ha_inventory_with_backups_and_suggests_plan(
    provider: str, capsys: pytest.CaptureFixture[str]
) -> None:
    path = _init(provider)
    assert capsys.readouterr().out.endswith("then run: kubeforge plan -i inventory.yml\n")
    inventory, lines = load.load(path), path.read_text().splitlines()
    assert (len(inventory.control_plane), len(inventory.etcd), len(inventory.workers)) == (3, 3, 2)
    if provider in providers.CLOUDS:
        assert inventory.settings.cloud.api_load_balancer == "cloud"
    else:
        assert inventory.settings.api.vip and len(inventory.load_balancer) == 3
    assert inventory.settings.backup.schedule
    assert len(lines) < 60 and "control_plane:" in map(str.strip, lines[:12])
    reference = lines[0].removeprefix("# yaml-language-server: $schema=")
    assert (path.parent / reference).read_text() == schema.schema_json()
    assert _schema_errors(yaml.safe_load(path.read_text())) == []


def test_init_from_option_writes_machines_first_with_backups_and_schema(
    capsys: pytest.CaptureFixture[str],
) -> None:
    Path("hosts.ini").write_text("[kube_control_plane]\ncp1 ansible_host=192.0.2.11\n[etcd]\ncp1\n")
    target = Path("my site/[prod].yml")
    target.parent.mkdir()
    assert main.run(["init", "--from", "kubespray", "hosts.ini", "-o", str(target), "--provider", "aws"]) == 0
    output = capsys.readouterr()
    assert "kubeforge plan -i 'my site/[prod].yml'" in output.out
    assert "--provider has no effect with --from" in output.err
    document = yaml.safe_load(target.read_text())
    assert list(document["all"]) == ["children", "vars"] and _schema_errors(document) == []
    assert target.read_text().startswith(schema.MODELINE) and target.with_name(schema.FILE_NAME).exists()
    # Ansible must not read the schema as one of the directory's inventories.
    assert load.load(target.parent).settings.backup.schedule


def test_init_without_force_changes_neither_the_inventory_nor_the_schema() -> None:
    files = (_init(), Path(schema.FILE_NAME))
    for file in files:
        file.write_text("edited")
    assert main.run(["init"]) == 3
    assert [file.read_text() for file in files] == ["edited", "edited"]
    assert main.run(["init", "--force"]) == 0
    assert files[1].read_text() == schema.schema_json()


def test_example_virtual_ip_is_rejected_once_the_machines_have_real_addresses() -> None:
    path = _init()
    path.write_text(path.read_text().replace("ansible_host: 192.0.2.", "ansible_host: 10.0.0."))
    with pytest.raises(errors.ConfigError, match=r"api\.vip"):
        example_addresses.reject_example_addresses(load.load(path))


def _comments_that_are_not_defaults(text: str) -> list[str]:
    """Uncomment each setting in turn, and return those that change the cluster and are not examples.

    Examples must be valid too.
    """

    def load_inventory(lines: list[str]) -> model.Inventory:
        Path("variant.yml").write_text("\n".join(lines))
        assert _schema_errors(yaml.safe_load("\n".join(lines))) == []
        return load.load(Path("variant.yml"))

    lines = text.splitlines()
    original = load_inventory(lines)
    return [
        line.strip()
        for number, line in enumerate(lines)
        if _COMMENTED_SETTING.match(line)
        and load_inventory([*lines[:number], _COMMENTED_SETTING.sub(r"\1", line), *lines[number + 1 :]])
        != original
        and "  # example" not in line
    ]


@pytest.mark.parametrize("provider", PROVIDERS)
def test_commented_settings_of_init_are_defaults_or_marked_as_examples(provider: str) -> None:
    assert _comments_that_are_not_defaults(_init(provider).read_text()) == []


@pytest.mark.parametrize("path", sorted(ROOT.glob("inventories/*.yml")), ids=lambda path: path.name)
def test_shipped_inventories_match_the_schema_and_comment_only_defaults_or_examples(path: Path) -> None:
    assert _comments_that_are_not_defaults(path.read_text()) == []


def test_inventory_comment_check_detects_a_value_that_is_not_the_default() -> None:
    text = _init().read_text().replace('{target: "operator:backups"}  # example', "{keep: 3}  # a count")
    (line,) = _comments_that_are_not_defaults(text)
    assert line.startswith("# backup: {keep: 3}")


def test_schema_is_up_to_date_and_printed_by_the_schema_command(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.run(["schema"]) == 0
    assert capsys.readouterr().out == settings_schema.render(), "run: make docs"
    VALIDATOR.check_schema(VALIDATOR.schema)


def test_inventories_in_the_manual_and_examples_match_the_schema() -> None:
    texts = [path.read_text() for path in ROOT.glob("examples/**/*.y*ml")]
    for page in (*ROOT.glob("docs/*.md"), *ROOT.glob("examples/**/*.md")):
        texts += re.findall(r"^```yaml\n(.*?)^```", page.read_text(), re.DOTALL | re.MULTILINE)
        texts += re.findall(r"inventory.yml <<'END'\n(.*?)^END", page.read_text(), re.DOTALL | re.MULTILINE)
    documents = [
        yaml.safe_load(text) for text in texts if re.search(r"^(all|kubeforge):", text, re.MULTILINE)
    ]
    assert len(documents) > 10
    for document in documents:
        assert _schema_errors(document if "all" in document else {"all": {"vars": document}}) == []


def _defaults(group: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    for name, setting in group["properties"].items():
        assert setting["description"], name
        if "properties" in setting:
            yield name, dict(_defaults(setting))
        else:
            yield name, setting["default"]


def test_schema_has_the_real_default_of_every_setting() -> None:
    defaults = dict(_defaults(VALIDATOR.schema["definitions"]["variables"]["properties"]["kubeforge"]))
    problems: list[str] = []
    assert decode.decode(defaults, ClusterSettings, (), ".".join, problems) == ClusterSettings()
    assert problems == [] and list(defaults) == [
        field.name for field in msgspec.structs.fields(ClusterSettings)
    ]
    assert _schema_errors({"all": {"vars": {"kubeforge": defaults}}}) == []


def _inventory_with(variables: str) -> dict[str, Any]:
    hosts = {"cp1": {"ansible_host": "192.0.2.11"}}
    document = {"all": {"vars": yaml.safe_load(variables), "children": {"control_plane": {"hosts": hosts}}}}
    Path("inventory.yml").write_text(yaml.safe_dump(document))
    return document


@pytest.mark.parametrize(
    "variables",
    [
        "kubeforge: {pod_cdir: 10.1.0.0/16}",
        "kubeforge: {pod_cidr: everything}",
        "kubeforge: {name: My_Cluster}",
        "kubeforge: {proxy_mode: ebpf}",
        "kubeforge: {gateway: true}",
        "kubeforge: {gateway: {enabled: maybe}}",
        "kubeforge: {api: {port: 70000}}",
        "kubeforge: {api: {host: 'https://api.example.org'}}",
        "kubeforge: {api: {extra_sans: api.example.org}}",
        "kubeforge: {pki: {leaf_lifetime: 1y}}",
        "kubeforge: {addons: [{manifests: [app.yaml]}]}",
        "kubeforge: {registries: {docker.io: {mirror: []}}}",
        "kubeforge: {component_flags: {apiserver: {v: 2}}}",
        "kubeforge_node_label: {disk: fast}",
        "kubeforge_node_labels: {disk: very fast}",
        "kubeforge_node_taints: [dedicated=gpu]",
        "kubelet: {maxPods: 200}",
    ],
)
def test_json_schema_and_inventory_loader_both_reject_typical_mistakes(variables: str) -> None:
    assert _schema_errors(_inventory_with(variables))
    with pytest.raises(errors.ConfigError):
        load.load(Path("inventory.yml"))


@pytest.mark.parametrize(
    "variables",
    [
        "kubeforge: {api: {port: '6443', host: 'fd00::1'}, kube_proxy: 'yes', backup: null}",
        "kubeforge: {api: {port: '{{ 6000 + 443 }}'}, proxy_mode: '{{ \"ipvs\" }}', upgrade: {batch: 2}}",
        "kubeforge_node_labels: {a: 1, b: true, c: 1.5, d: null}",
        "kubeforge_node_taints: a:NoExecute\nmy_own_variable: 1",
    ],
)
def test_schema_accepts_the_alternative_spellings_that_the_loader_accepts(variables: str) -> None:
    assert _schema_errors(_inventory_with(variables)) == []
    assert load.load(Path("inventory.yml")).control_plane


@pytest.mark.parametrize("provider", PROVIDERS)
def test_init_selects_upstream_binaries(provider: str) -> None:
    for name in ("my bin: #1", "clusters"):
        Path(name).mkdir()
    options = ["--upstream", "v1.33.4", "--upstream-path", "my bin: #1", "-o", "clusters/a.yml"]
    assert main.run(["init", *options, *(["--provider", provider] if provider else [])]) == 0
    setting = load.load(Path("clusters/a.yml")).settings.upstream
    assert (setting.version, setting.path, setting.components) == ("1.33.4", "../my bin: #1", ("all",))


def test_init_gives_this_machine_etcd_for_upstream_api_server(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("kubeforge.inventory.this_computer.addresses", lambda: ["192.0.2.1"])
    assert main.run(["init", "--this-machine", "--upstream", "1.34.3"]) == 0
    settings = yaml.safe_load(Path("inventory.yml").read_text())["all"]["vars"]["kubeforge"]
    assert (settings["datastore"], settings["upstream"]["version"]) == ("etcd", "1.34.3")
    assert "software.checksums" in capsys.readouterr().out


@pytest.mark.parametrize(
    "options",
    [
        "--upstream 1.34",
        "--upstream 1.32.9",
        "--upstream-path .",
        "--upstream 1.34.3 --upstream-path missing",
    ],
)
def test_init_rejects_invalid_upstream_options(options: str) -> None:
    assert main.run(["init", *options.split()]) != 0
    assert not Path("inventory.yml").exists()
