"""What the settings list under `addons`: read, applied in order, waited for, and removed once it left the
list."""
