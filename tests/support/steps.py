"""Runs single steps of `kubeforge up`."""

from kubeforge.change.step import Change
from kubeforge.commands import up
from kubeforge.commands.results import Machines


def run_step(name, context, inventory, change=None, facts=None, steps=up.STEPS):
    """Return the context of the run, with the step's results."""
    context = up.begin(context, inventory, steps)
    context.results.add(Machines(inventory, facts or {}))
    up.steps_named(name)[0].run(change or Change(), context)
    return context
