"""The admin host's side of KubeForge: provisions machines and installs the cluster on them."""

# Every pytest run loads this package for its plugin.
lazy from control_plane import __version__ as __version__
