"""Templates have the same results as with Ansible's own wrapping of variables."""

import pytest
from ansible._internal._templating import _jinja_bits
from ansible.errors import AnsibleUndefinedVariable
from ansible.template import Templar, trust_as_template
from ansible_collections.kubeforge.machine.plugins.plugin_utils import template_variables


@pytest.fixture(params=["ansible", "ours"])
def render(request, monkeypatch, tmp_path):
    monkeypatch.setattr(_jinja_bits, "_flatten_and_lazify_vars", _jinja_bits._flatten_and_lazify_vars)
    if request.param == "ours":
        template_variables.wrap_on_first_use()
    (tmp_path / "included.j2").write_text("{{ item }}{{ nested.next }}")
    variables = {
        "number": 1,
        "numbers": [1],
        "nested": {"next": trust_as_template("{{ number + 1 }}")},
        "text": "{{ number }}",
        "broken": trust_as_template("{{ missing }}"),
    }
    templar = Templar(variables=variables).copy_with_new_env(searchpath=[str(tmp_path)])
    yield lambda text: templar.template(trust_as_template(text))
    assert variables["numbers"] == [1]


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ("{{ nested }}", {"next": 2}),
        ("{{ text }}", "{{ number }}"),
        ("{% set number = 5 %}{{ number }}", 5),
        ("{% set _ = numbers.append(2) %}{{ numbers }}", [1, 2]),
        ("{% for item in range(2) %}{% include 'included.j2' %}{% endfor %}", "0212"),
    ],
)
def test_variables_are_evaluated_only_if_they_are_trusted(render, template, expected):
    assert render(template) == expected


@pytest.mark.parametrize("name", ["missing", "broken"])
def test_undefined_variable_is_named(render, name):
    with pytest.raises(AnsibleUndefinedVariable, match="'missing' is undefined"):
        render(f"{{{{ {name} }}}}")
