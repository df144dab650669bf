"""Runs plans on a terminal: with a view of the progress, and with their questions asked."""

import contextlib
from collections.abc import Callable, Iterator

from kubeforge.change import executor
from kubeforge.change.plan import Plan
from kubeforge.change.step import Action, Context, Results
from kubeforge.cli import common
from kubeforge.consent import NO_CONSENT, Consent, Question
from kubeforge.converge.selection import Scope
from kubeforge.inventory.model import Inventory
from kubeforge.remote_state.session import Session
from kubeforge.state.local import ClusterState


@contextlib.contextmanager
def context(
    state: ClusterState,
    held: Session | None = None,
    given: Consent = NO_CONSENT,
    scope: Scope | None = None,
    *,
    plain: bool = False,
    verbose: bool = True,
) -> Iterator[Context]:
    with contextlib.closing(common.create_reporter(plain=plain, verbose=verbose)) as view:
        yield Context(
            state=state, reporter=view, now=common.now(), held=held, consent=given, scope=scope or Scope()
        )


def confirm(state: ClusterState, given: Consent, plan: Plan) -> Plan:
    with context(state, None, given) as checking:
        checking.reporter.stage_started("plan")
        return executor.confirm(checking, plan)


def run(state: ClusterState, held: Session | None, given: Consent, plan: Plan) -> Results:
    with context(state, held, given) as running:
        executor.run(running, plan)
    return running.results


def perform(inventory: Inventory, state: ClusterState, held: Session | None, action: Action) -> None:
    with context(state, held) as running:
        executor.perform(running, inventory, action)


def asking[Result](work: Callable[[Consent], Result], given: Consent) -> Result:
    """Call `work`, and again with the answer whenever it stops for a question.

    Raises: Question if there is no terminal.
    """
    while True:
        try:
            return work(given)
        except Question as question:
            common.confirm(question, question.text)
            given = given.with_answer(question)
