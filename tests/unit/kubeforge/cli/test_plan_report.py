"""What `kubeforge plan` prints: the summary, the long form, and the comment for a pull request."""

import json

import markdown_it
import pytest

from kubeforge import vault_values
from kubeforge.change.plan import Plan, Planned
from kubeforge.change.step import Action, Change, Item
from kubeforge.cli import plan_markdown, plan_settings
from kubeforge.cli.plan_report import Report
from kubeforge.commands.plan import Preview
from kubeforge.commands.steps import objects
from kubeforge.converge import firewall
from kubeforge.effects.model import Effects, Ref, WorkloadEffect
from kubeforge.inventory import applied, load
from kubeforge.objects import builtin_objects
from kubeforge.state import local as states

WORKERS = [f"w{number}" for number in range(1, 31)]


@pytest.fixture
def inventory_with(tmp_path):
    def read(worker_variables=None, **settings):
        workers = {name: {"ansible_host": f"10.0.1.{name[1:]}"} for name in WORKERS}
        groups = {
            "control_plane": {"hosts": {"cp1": {"ansible_host": "10.0.0.1"}}},
            "workers": {"hosts": workers, "vars": worker_variables or {}},
        }
        content = {"all": {"children": groups, "vars": {"kubeforge": {"name": "shop", **settings}}}}
        (tmp_path / "inventory.yml").write_text(json.dumps(content))
        return load.load(tmp_path / "inventory.yml")

    return read


def report_of(inventory, items, effects=Effects(), **fields):  # noqa: B008
    changes = (Planned(Action("converge", print), Change(items=tuple(items))),)
    plan = Plan(inventory=inventory, changes=changes).with_effects(effects)
    return Report(found=Preview(plan), inventory=inventory, **fields)


def text_of(report, diffs=None):
    return "\n".join(line.text for line in report.lines(diffs))


def test_summary_groups_machines_counts_objects_and_names_deletions_and_failures(inventory_with):
    items = [
        Item("add-on", f"web: create ConfigMap shop/c{number}", action="create", subject="web")
        for number in range(50)
    ]
    items += [
        Item("add-on", f"web: delete {kind} shop/old{number}", "", "", "delete", "web", kind)
        for number, kind in enumerate(["Secret", *["Service"] * 20])
    ]
    items.append(Item("add-on", "db: upgrade Release shop/db", "", "! no such chart", "upgrade", "db"))
    for name in ("cp1", *WORKERS):
        items.append(Item("file", "/var/lib/kubelet/config.yaml", name, f"+name: {name}"))
        items += [Item("service", f"restart {it}", name, "", "restart", it) for it in ("kubelet", "gateway")]
    report = report_of(inventory_with(), [*items, Item("package", "reboot", "w2")])
    text = text_of(report)
    assert "all 31 machines\n  file        config.yaml\n  service     restart kubelet, gateway\n" in text
    for expected in ("web: create 50 objects", "delete Secret shop/old", "! no such chart", "w2\n  package"):
        assert expected in text
    assert "web: delete 20 objects: Service (20)" in text and len(text.splitlines()) < 25
    assert "+name: w7" in text_of(report, True) and "shop/c49" in text_of(report, False)
    assert "+name" not in text_of(report, False)


def test_first_plan_counts_its_certificates_also_in_the_long_form(inventory_with):
    items = [Item("certificate", f"create pki/{number}.crt (missing)", "cp1") for number in range(36)]
    text = text_of(report_of(inventory_with(), items, is_installed=False), True)
    assert "36 certificates" in text and "pki/" not in text


def harmed(name):
    workload = Ref("Deployment", "shop", name)
    fields = {"uid": "", "pods": ("a",), "total": 1, "nodes": (), "cause": "why", "blocks": True}
    return Effects(workloads=(WorkloadEffect(workload=workload, outcome="down", reason=name, **fields),))


def test_refused_plan_ends_with_the_remedy_and_not_with_the_flag(inventory_with):
    lines = text_of(report_of(inventory_with(), [Item("other", "x")], harmed("web"))).splitlines()
    assert lines[-1].endswith("First fix those workloads, and then apply them with: kubeforge up")
    assert next(line for line in lines if "stops before" in line).endswith("fix those workloads.")


@pytest.mark.parametrize("name", ["```\n# Safe @all <img src=x>", "\r```\r</details>[a](b)", "`" * 70_000])
def test_names_stay_text_in_markdown(inventory_with, name):
    items = [Item("object", name, diff=f"{name}\n{name}")]
    comment = plan_markdown.render(report_of(inventory_with(), items, harmed(name)), True)
    tokens = markdown_it.MarkdownIt().parse(comment)
    outside = "".join(token.content for token in tokens if token.type != "fence")
    assert [token.type for token in tokens].count("fence") == 2 and len(comment) < 65_536
    assert outside.count("</details>") == 1 and not {"@", "("} & set(outside)


def test_settings_show_safe_values_and_never_an_old_or_new_password(inventory_with, tmp_path):
    def settings(password, number):
        chart = {"name": "web", "repository": "https://charts.example.com", "version": f"1.{number}.0"}
        return {
            "registries": {"registry.example.com": {"username": f"{password}-user", "password": password}},
            "addons": [{"name": "web", "chart": chart | {"values": {"pin": 1230 + number, "a": password}}}],
            "component_flags": {"kubelet": {"v": number}},
        }

    state = states.ClusterState(tmp_path / "state")
    applied.begin(state, inventory_with(**settings("old-secret", 2)))
    edited = inventory_with(
        {"kubelet": {"max_pods": 50}, "kubeforge_node_labels": {"tier": "web"}},
        gateway={"enabled": True},
        pod_cidr="10.9.0.0/16",
        **settings("new-secret", 3),
    )
    vault_values.add(["new-secret-user"])
    text = "\n".join(plan_settings.changes(edited, state))
    for line in (
        "gateway.enabled: false -> true",
        "pod_cidr: 10.244.0.0/16 -> 10.9.0.0/16",
        "component_flags.kubelet.v: 2 -> 3",
        "addons.web.chart.version: 1.2.0 -> 1.3.0",
        "addons.web.chart.values.pin: changed",
        "registries.registry.example.com.password: changed",
        "labels.tier: web (new) (w1, w2,",
        "-> 50 (w1, w2, w3, w4, w5, w6, w7, w8 and 22 more)",
    ):
        assert line in text
    assert "secret" not in text and "123" not in text and "variables" not in text


def test_password_in_a_key_of_chart_values_is_not_shown(inventory_with, tmp_path):
    def with_upstreams(*urls):
        chart = {"name": "web", "repository": "https://charts.example.com", "version": "1.0.0"}
        values = {"upstreams": dict.fromkeys(urls, 1)}
        return inventory_with(addons=[{"name": "web", "chart": chart | {"values": values}}])

    state = states.ClusterState(tmp_path / "state")
    applied.begin(state, with_upstreams("amqp://app:old-secret@mq"))
    assert plan_settings.changes(with_upstreams("amqp://app:new-secret@mq"), state) == [
        "addons.web.chart.values.upstreams.amqp://REDACTED@mq: removed",
        "addons.web.chart.values.upstreams.amqp://REDACTED@mq: added",
    ]


def test_firewall_shows_only_the_rules_that_change(inventory_with):
    inventory = inventory_with()

    def configuration(*ports):
        rule = {"purpose": "web", "protocol": "tcp", "sources": ["machines"]}
        return json.dumps({"rules": [rule | {"ports": port} for port in ports]})

    def describe(old):
        return firewall.describe_rule_changes(inventory, inventory.machines[0], old, configuration("1", "3"))

    assert describe(configuration("1", "2")) == [
        "allow 3/tcp from the cluster's machines (web)",
        "no longer allow 2/tcp from the cluster's machines (web)",
    ]
    assert describe("") == list(firewall.describe_firewall_rules(inventory, inventory.machines[0]))


def test_built_in_object_shows_both_sides_and_a_config_maps_text_as_lines():
    before = {"kind": "ConfigMap", "metadata": {"name": "dns"}, "data": {"Corefile": "a \n\tcache 30\nb\n"}}
    patch = {"data": {"Corefile": "a \n\tcache 60\nb\n"}}
    change = builtin_objects.Change(name="ConfigMap dns", action="update", patch=patch, before=before)
    changed = [line for line in objects._describe(change).diff.splitlines() if line[0] in "+-"]
    assert changed == ["-    \\tcache 30", "+    \\tcache 60"]
