"""Machines on this computer: privileged containers with systemd and sshd, reached over SSH as bare metal
would be.

`provider` ties the parts together; `host` installs what this computer lacks, `image` makes the machine
image, `network` gives each machine a port on a bridge, `engine` speaks to podman, `keys` makes SSH keys.
Linux and root are needed.
"""
