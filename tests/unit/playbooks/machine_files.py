"""The reset playbook, and the files of a machine in a temporary directory."""

from pathlib import Path

import yaml


def files_below(top):
    return {str(path.relative_to(top)): path.read_text() for path in top.rglob("*") if path.is_file()}


PLAYBOOK = yaml.safe_load((Path(__file__).parents[3] / "playbooks/reset.yml").read_text())


def create(top, files):
    for name, text in files.items():
        (top / name).parent.mkdir(parents=True, exist_ok=True)
        (top / name).write_text(text)
