"""A machine cannot make its survey endless."""

import base64
import itertools

import pytest

from kubeforge import errors
from kubeforge.adoption import machines
from kubeforge.inventory import model
from kubeforge.ssh.shell import render


def encode(text):
    return base64.b64encode(text.encode()).decode()


def test_aliases_that_expand_to_gigabytes_give_an_empty_configuration():
    lines = ["a0: &a0 x", *(f"a{n + 1}: &a{n + 1} [{f'*a{n}, ' * 9}]" for n in range(12))]
    assert not machines.parse_mapping("\n".join(lines))
    assert machines.parse_mapping("a: &a [1]\nb: *a") == {"a": [1], "b": [1]}


def test_endless_chain_of_referenced_files_names_the_machine():
    numbers = itertools.count()

    def shell(template):
        script = render(template)
        if "= kubelet ]" in script:
            return f"{encode('kubelet' + chr(0) + '--config=/0')}\n{encode('')}\nKubernetes v1.34.3"
        if not script.lstrip().startswith("for file in /") or "/etc/" in script:
            return ""
        number = next(numbers)
        assert number < 1000
        return f"{encode(f'path: /{number + 1}')} /{number}"

    with pytest.raises(errors.MachineError, match=r"w1: .* more than 200 files"):
        machines.read(model.Machine(name="w1", address="192.0.2.1", groups=("workers",)), shell)
