"""The layout of `--help`. The commands are grouped by task, each with a summary that fits on one line."""

import itertools
import re
from typing import Any

import typer.core

from kubeforge import errors
from kubeforge.cli import equivalents

DEV_CONTEXT = {"allow_interspersed_args": False, "help_option_names": ["-h", "--help"]}
"""The parser's settings for `dev`. Arguments after its options belong to the user's command."""
_OPTIONAL_VALUES = {"--packages": "cluster"}
"""The values that options have if they are given without one, which Typer does not support."""
SECTIONS = {
    "Create and change a cluster": {
        "init": "Write an inventory to start from.",
        "doctor": "Run the preflight checks on all machines.",
        "plan": "Show what `up` would change.",
        "up": "Create, update or upgrade the cluster.",
        "adopt": "Take over a kubeadm or kubespray cluster.",
        "remove": "Drain machines and remove them from the cluster.",
        "rollback": "Return to the previous KubeForge release.",
        "reboot": "Drain and reboot machines in turn.",
        "stop": "Shut the whole cluster down.",
        "start": "Start a stopped cluster.",
        "watch": "Reconcile the cluster continuously.",
        "down": "Delete the cluster.",
    },
    "Inspect and troubleshoot": {
        "status": "Show the health of machines, nodes and add-ons.",
        "dashboard": "Open a web dashboard.",
        "logs": "Show service logs from all machines.",
        "ssh": "Open a shell or run a command on a machine.",
        "graph": "Draw the cluster's topology as SVG.",
        "support-bundle": "Collect diagnostics for a bug report.",
    },
    "Protect and recover": {
        "backup": "Back up the cluster's objects.",
        "restore": "Restore the cluster from a backup.",
        "recover-etcd": "Recover from lost etcd quorum.",
        "rotate": "Rotate CAs and keys.",
        "state": "Pull or push the state directory.",
    },
    "Use the cluster": {
        "kubeconfig": "Print, issue or revoke kubeconfigs.",
        "images": "List, push or save container images on nodes.",
        "volumes": "List, back up, restore or move local volumes.",
    },
    "Other commands": {
        "air-gap": "Save one file for a site without a network.",
        "dev": "Start a local Kubernetes API for development.",
        "schema": "Print the inventory's JSON schema for editors.",
        "version": "Print the version.",
    },
}


def help_record(parameter: Any, context: Any) -> tuple[str, str] | None:
    """Return a parameter's usage and description, without the Python type that Typer adds to an argument."""
    record: tuple[str, str] | None = parameter.get_help_record(context)
    if record and parameter.param_type_name == "argument":
        return re.sub(r" <[^<>]+>$", "", record[0]), record[1]
    return record


class Command(typer.core.TyperCommand):
    """A command whose help names no Python types, and whose options can have optional values."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        optional = _OPTIONAL_VALUES.keys() & {name for param in self.params for name in param.opts}
        completed = [
            f"{word}={_OPTIONAL_VALUES[word]}" if word in optional and following.startswith("-") else word
            for word, following in itertools.pairwise([*args, "-"])
        ]
        return super().parse_args(ctx, completed)

    def collect_usage_pieces(self, ctx: Any) -> list[str]:
        """Typer would add its own braces and dots to each argument's metavar."""
        pieces = ["[OPTIONS]"]
        for param in self.get_params(ctx):
            if param.param_type_name == "argument" and (record := help_record(param, ctx)):
                usage = record[0]
                pieces.append(usage if param.required or usage.startswith("[") else f"[{usage}]")
        return pieces

    def format_options(self, ctx: Any, formatter: Any) -> None:
        for kind, title in (("argument", "Arguments"), ("option", "Options")):
            parameters = [param for param in self.get_params(ctx) if param.param_type_name == kind]
            if records := [record for param in parameters if (record := help_record(param, ctx))]:
                with formatter.section(title):
                    formatter.write_dl(records)


class Commands(typer.core.TyperGroup):
    """Lists the commands in `SECTIONS`, and points from other installers' commands to ours."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        hint = equivalents.equivalent_command_hint(args[0])
        if hint and not ctx.resilient_parsing:  # Shell completion must not fail.
            raise errors.UsageError(f"there is no command {args[0]!r}", hint=hint)
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        width = max(len(name) for commands in SECTIONS.values() for name in commands)
        for title, commands in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([(name.ljust(width), summary) for name, summary in commands.items()])
