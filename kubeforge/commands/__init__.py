"""What combines stages and operations: `up`, `plan`, and the commands that run them."""
