"""SSH connections to machines, for everything that does not go through Ansible."""
