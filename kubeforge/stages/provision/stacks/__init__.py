"""Machines in a cloud: one Pulumi stack for each cluster, driven through Pulumi's Automation API.

`provider` keeps the promises of `kubeforge.stages.provision.interface`; `automation` is all that speaks to Pulumi;
`kubeforge.pulumi.<cloud>.stack` has a cloud's program, its settings and the check of its credentials;
`faults` turns what engine and clouds say into one clear line. Nothing of Pulumi is loaded before a stack is
opened.
"""
