"""The error of environment variables and downward API values."""


class ContainerEnvError(Exception):
    """The environment cannot be built. The pod status shows the message as CreateContainerConfigError."""
