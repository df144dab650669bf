"""Asks the questions of a plan, such as whether machines may be removed."""

from collections.abc import Callable

from kubeforge.change import consent
from kubeforge.cli import common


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
