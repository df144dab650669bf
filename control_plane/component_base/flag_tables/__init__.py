"""The command lines of upstream's components, for both packages: the components parse with these tables, and
``kubeforge`` checks with them what an inventory says under ``component_flags``, before a machine is touched.

Every flag of upstream's 1.37 stands in its component's table, under upstream's heading: obeyed, without
effect, or refused unless it asks for what is so anyway, each with the reason.
"""
