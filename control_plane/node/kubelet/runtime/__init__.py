"""Runs pods on the container runtime.

Specs become CRI messages (``translate``, pure), actions become calls (``manager`` for pods,
``containers`` for single containers).
"""
