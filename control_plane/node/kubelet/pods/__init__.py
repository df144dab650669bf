"""Pods of this node: where they come from (``static``), and the task that runs each of them (``worker``)."""
