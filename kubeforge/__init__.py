"""The admin host's side of KubeForge: provisions machines and installs the cluster on them."""

__version__: str


def __getattr__(name: str) -> str:
    """Import the version on first use, because every pytest run loads this package for its plugin."""
    if name != "__version__":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from control_plane import __version__ as version

    return version
