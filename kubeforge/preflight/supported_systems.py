"""The operating system releases whose own packages cluster machines may use."""

RELEASES = (("debian", "12"), ("debian", "13"), ("ubuntu", "22.04"), ("ubuntu", "24.04"), ("ubuntu", "26.04"))
OLDEST_PYTHON = (3, 10)
"""For the programs that Ansible runs on a machine. The services bring their own Python."""
