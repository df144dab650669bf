"""Cloud machines: one Pulumi stack for each cluster, driven through the Automation API.

`provider` implements the provider interface, `automation` calls Pulumi, and `error_hints` explains failures.
`kubeforge.pulumi.<cloud>.stack` has each cloud's program, configuration and credential check. Pulumi is not
imported until a stack is opened.
"""
