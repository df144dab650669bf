"""Decides how many machines pools need: what the users of upstream's cluster-autoscaler know, by the filters
of our scheduler, so that the two never disagree.

``scale_up`` and ``scale_down`` decide on a ``Simulation`` (all pure), ``decisions`` puts them together,
``status`` says it in upstream's words, ``service`` does the I/O. Who makes the machines starts it as a
process and asks it by ``messages``, in the place of upstream's cloud providers.
"""
