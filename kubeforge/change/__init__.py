"""The mechanism of every change to a cluster: steps, their plan, the consent, and the executor."""
