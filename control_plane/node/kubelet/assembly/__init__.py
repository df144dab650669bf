"""Builds the kubelet's components and connects them.

The order is ``base``, ``plugins``, ``storage``, ``node``, ``pods``, ``server``, ``membership``. ``parts``
holds the result, and ``loops`` lists its background tasks. A component never calls one that is built later:
it signals changes through ``Base.workers`` and ``Base.node_changed``.
"""
