"""`kubeforge schema`: the JSON schema of the inventory, for editors."""

from kubeforge import resources
from kubeforge.cli import output

FILE_NAME = ".kubeforge.schema.json"
"""The copy next to an inventory. It is hidden, or Ansible would read it as part of an inventory directory."""
MODELINE = f"# yaml-language-server: $schema=./{FILE_NAME}\n"


def schema_json() -> str:
    """Return the schema, which scripts/settings_schema.py generates."""
    return resources.path("templates/inventory.schema.json").read_text(encoding="utf-8")


def schema() -> None:
    """Print the inventory's JSON schema, for completion and validation in editors."""
    output.echo(schema_json(), nl=False)
