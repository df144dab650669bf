"""The parts of a kubelet, each made of those before it: ``base``, ``plugins``, ``storage``, ``node``,
``pods``, ``server``, ``membership``. ``parts`` is the whole, ``loops`` what it does.

Nothing calls what is made after it. What changes is told to ``Base.workers`` and ``Base.node_changed``, which
are there from the beginning.
"""
