"""Asks the questions of a plan, such as whether machines may be removed."""

from collections.abc import Callable

from kubeforge.change import consent
from kubeforge.cli import common
from kubeforge.commands.decisions import decision, observation
from kubeforge.inventory import model
from kubeforge.state import local as states


def asking[Result](work: Callable[[consent.Consent], Result], given: consent.Consent) -> Result:
    """Call `work`, and again with the answer whenever it stops for a question.

    Raises: consent.Question if there is no terminal.
    """
    while True:
        try:
            return work(given)
        except consent.Question as question:
            common.confirm(question, question.text)
            given = given.with_answer(question)


def confirm_removals(inventory: model.Inventory, state: states.ClusterState, *, yes: bool) -> None:
    """Ask only about the machines that the inventory removes. Earlier releases have this function.

    Raises: errors.ConfigError if there is no terminal.
    """
    request = observation.Request(now=common.now(), stages=())
    plan = decision.decide(inventory, observation.observe_records(inventory, state, request), request)
    questions = [refusal for refusal in plan.refusals if refusal.unless == "removals"]
    asking(lambda given: consent.require(questions, given), consent.Consent(removals=yes))
