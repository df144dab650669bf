"""The error of a pod spec that cannot be translated into CRI messages."""


class ContainerConfigError(Exception):
    """The node cannot satisfy the spec. It is reported as CreateContainerConfigError or a sandbox failure."""
