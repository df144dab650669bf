"""Runs pods on the container runtime.

Specs become CRI messages (``cri_translation``, pure), actions become calls (``manager`` for pods,
``containers`` for single containers).
"""
