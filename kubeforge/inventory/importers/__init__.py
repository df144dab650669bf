"""Converts the configuration of other installers. Each value is either imported or listed as unsupported."""
