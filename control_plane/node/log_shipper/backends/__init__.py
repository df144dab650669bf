"""Central stores: each takes a batch, or says why not."""
