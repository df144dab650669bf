"""The flags of upstream's 1.37 components, as tables.

The components parse their command lines with them, and ``kubeforge`` validates an inventory's
``component_flags`` before it changes a machine. Every upstream flag is listed under its upstream heading. It
is supported, accepted without effect, or restricted to certain values, with the reason.
"""
