"""Finding a pod's PodDisruptionBudgets."""

from control_plane.api import meta, selectors
from kubeforge.workloads import controllers


def pdb(name, selector, namespace="shop"):
    return {"metadata": {"name": name, "namespace": namespace}, "spec": {"selector": selector}}


def names_covering(pdbs, labels):
    pod = {"metadata": {"name": "pod", "namespace": "shop", "labels": labels}}
    return sorted(map(meta.name_of, controllers.PdbIndex(pdbs).covering(pod)))


def test_pdb_index_finds_every_form_of_selector():
    def expression(operator, *values):
        return {"matchExpressions": [{"key": "app", "operator": operator, "values": list(values)}]}

    pdbs = [
        pdb("all", {}),
        pdb("none", None),
        pdb("label", {"matchLabels": {"app": "web"}}),
        pdb("half", {"matchLabels": {"app": "web", "tier": "back"}}),
        pdb("in", expression("In", "db", "web")),
        pdb("not-in", expression("NotIn", "web")),
        pdb("exists", expression("Exists")),
        pdb("elsewhere", {}, "blog"),
    ]
    assert names_covering(pdbs, {"app": "web"}) == ["all", "exists", "in", "label"]
    assert names_covering(pdbs, {}) == ["all", "not-in"]


def test_pdb_index_tries_only_the_likely_pdbs(monkeypatch):
    tried, matches = [], selectors.LabelSelector.matches
    monkeypatch.setattr(selectors.LabelSelector, "matches", lambda *it: tried.append(it) or matches(*it))
    pdbs = [pdb(str(n), {"matchLabels": {"component": "server", "name": str(n)}}) for n in range(100)]
    assert names_covering(pdbs, {"component": "server", "name": "7"}) == ["7"] and len(tried) == 1
