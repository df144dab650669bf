"""The commands of the workflows in `examples/environments/` work from a clean clone."""

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml
from ansible.parsing import vault

from tests.interruptions import effects, installer, operations, processes, sites

EXAMPLE = Path(__file__).parents[2] / "examples/environments"
VALUES = {
    "${{ matrix.cluster }}": "staging",
    "${{ secrets.VAULT_PASSWORD }}": "example",
    "${{ secrets.SSH_KEY }}": "no simulated machine reads this",
    "${{ github.token }}": "token",
    "${{ github.event.pull_request.number }}": "7",
    "${{ github.event.pull_request.head.sha }}": "abc",
}
PROGRAMS = {
    # The simulated machines exist only in a fork of the test, so this asks the test to run the command.
    "kubeforge": """
        printf '%s\\0' "$@" > "$HUB/arguments"; env -0 > "$HUB/environment"
        echo >&"$REQUESTS"; read -r code; cat "$HUB/stdout"; exit "$code"
    """,
    "gh": """
        case "$1 $2" in
          "pr comment") cp "$5" "$HUB/comment" ;;
          "run list") echo 42 ;;
          "run download") cp "$HUB/$5"/* . ;;
          *) exit 1 ;;
        esac
    """,
}


def commit(repository):
    for command in ("init -q", "add -A", "-c user.name=a -c user.email=a@example.com commit -qm change"):
        subprocess.run(["git", "-C", repository, *command.split()], check=True)


def run_kubeforge(site, hub, clone):
    def main():
        variables = (hub / "environment").read_text().split("\0")[:-1]
        os.environ.update(entry.split("=", 1) for entry in variables)
        os.chdir(clone)
        os.dup2(os.open(hub / "stdout", os.O_WRONLY | os.O_CREAT | os.O_TRUNC), 1)
        arguments = (hub / "arguments").read_text().split("\0")[:-1]
        writes, cache = effects.Effects(site.directory / "writes", None), site.directory.parent / "cache"
        return installer.run(arguments, site.directory, cache, site.cluster, operations.RELEASE, writes)

    return processes.wait(processes.start(main, site.directory / "output"))


def run_workflow(site, hub, name):
    """Return the exit code of the step that fails, or 0."""
    clone = site.directory / f"clone-to-{name}"
    shutil.rmtree(clone, ignore_errors=True)
    (job,) = yaml.safe_load((EXAMPLE / f".github/workflows/{name}.yml").read_text())["jobs"].values()
    for step in job["steps"]:
        if "checkout" in step.get("uses", ""):
            subprocess.run(["git", "clone", "-q", hub / "origin", clone], check=True)
            assert not (clone / ".kubeforge").exists()
        elif "upload-artifact" in step.get("uses", ""):
            artifact = hub / step["with"]["name"].replace("${{ matrix.cluster }}", "staging")
            artifact.mkdir(exist_ok=True)
            shutil.copy(clone / step["with"]["path"], artifact)
        elif code := run_script(site, hub, clone, step["run"], job["env"] | step["env"]):
            return code
    return 0


def run_script(site, hub, clone, script, variables):
    reader, writer = os.pipe()
    environment = os.environ | {name: VALUES.get(value, value) for name, value in variables.items()}
    environment |= {"PATH": f"{hub}:{os.environ['PATH']}", "HUB": str(hub), "RUNNER_TEMP": str(hub)}
    options = {"cwd": clone, "env": environment | {"REQUESTS": str(writer)}, "pass_fds": [writer]}
    command = ["bash", "-e", "-c", script]
    with subprocess.Popen(command, stdin=subprocess.PIPE, text=True, **options) as shell:
        os.close(writer)
        with open(reader) as requests:
            for _ in requests:
                print(run_kubeforge(site, hub, clone), file=shell.stdin, flush=True)
    return shell.returncode


@pytest.mark.tier3
def test_workflows_comment_the_plan_and_apply_it_unless_the_vault_has_changed(harness, tmp_path):
    hub, origin = tmp_path, tmp_path / "origin"
    for name, script in PROGRAMS.items():
        (hub / name).write_text(f"#!/bin/bash\n{script}")
        (hub / name).chmod(0o755)
    shutil.copytree(EXAMPLE, origin)
    # The simulated machines have no gateway.
    staging = operations.Operation(settings={"gateway": {"enabled": False}})
    (origin / "staging/inventory.yml").write_text(sites.inventory_text(staging))
    commit(origin)
    with harness.site(operations.Operation()) as site:
        assert run_workflow(site, hub, "plan") == 0, site.output()
        comment = (hub / "comment").read_text()
        assert comment.startswith("### KubeForge plan for `test`") and "addons.teams: added" in comment
        for text in (comment, (hub / "plan-staging/plan.json").read_text()):
            assert "not-the-real" not in text

        secrets = origin / "staging/group_vars/all/vault.yml"
        reviewed, library = secrets.read_bytes(), vault.VaultLib([("default", vault.VaultSecret(b"example"))])
        secrets.write_bytes(library.encrypt("vault_registry: another-password\n"))
        commit(origin)
        assert run_workflow(site, hub, "apply") == 13, site.output()
        assert "the inventory differs in registries" in site.output()

        secrets.write_bytes(reviewed)
        commit(origin)
        assert run_workflow(site, hub, "apply") == 0, site.output() + (hub / "stdout").read_text()
        assert '"namespace": "payments"' in json.dumps(site.cluster.objects())
        assert run_workflow(site, hub, "plan") == 0, site.output()
        assert "nothing to do" in (hub / "comment").read_text()
