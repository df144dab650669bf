"""Local machines: privileged containers with systemd and sshd, reached over SSH like bare metal.

`provider` is the entry point. `host` installs prerequisites, `image` builds the machine image, `network`
connects machines to a bridge, `podman_containers` runs them, and `keys` generates SSH keys.
Linux and root are required.
"""
