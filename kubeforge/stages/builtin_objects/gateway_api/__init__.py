"""Gateway API's definitions: schemas of `gateways` and `routes` → `definitions`, which `up` installs."""
