"""The parts of `commands.py`: the commands, the cluster on which they run, and the meter."""
