"""Libraries that know nothing about any component."""
