"""Points from the commands of kubeadm, kubespray, k3s, k0sctl and Terraform to KubeForge's own.

They are hints and not aliases, because they differ in scope: `kubeadm reset` resets one machine, while `down`
deletes the whole cluster.
"""

HINTS = {
    "apply install create deploy bootstrap provision setup cluster site converge reconcile sync": (
        "`kubeforge up` creates the cluster, or updates it to match the inventory"
    ),
    "upgrade upgrade-cluster update": (
        "install the new KubeForge release; `kubeforge up` then upgrades the cluster, and `kubeforge plan` "
        "shows the changes first"
    ),
    "join add add-node scale agent server": (
        "to add a node, list the machine in the inventory or raise its pool's count, and run `kubeforge up`"
    ),
    "token": "nodes join without a manual token: list the machine in the inventory and run `kubeforge up`",
    "reset destroy delete uninstall teardown purge clean cleanup": (
        "`kubeforge down` deletes the whole cluster; `kubeforge remove MACHINE` removes one machine"
    ),
    "remove-node delete-node rm leave": "`kubeforge remove MACHINE` drains a machine and removes it",
    "diff preview dry-run": "`kubeforge plan` shows what `up` would change",
    "check check-config preflight validate": (
        "`kubeforge doctor` validates the inventory and runs the preflight checks"
    ),
    "config configure": (
        "`kubeforge init` writes an inventory, which has all settings; `kubeforge kubeconfig` prints the "
        "kubeconfig"
    ),
    "certs cert certificate certificates renew": (
        "`kubeforge status` shows when certificates expire, `kubeforge up` renews them, and "
        "`kubeforge rotate` replaces CAs and keys"
    ),
    "secrets-encrypt": "set encryption_at_rest in the inventory; `kubeforge rotate` replaces the key",
    "etcd-snapshot snapshot": "`kubeforge backup` takes a backup, and `kubeforge restore` restores one",
    "recover recover-control-plane cluster-reset": (
        "`kubeforge recover-etcd` recovers from lost quorum, and `kubeforge restore` restores a backup"
    ),
    "killall shutdown halt": "`kubeforge stop` shuts the cluster down, and `kubeforge start` starts it again",
    "patch": "`kubeforge up --packages=security` installs OS updates, and reboots where needed",
    "downgrade": "`kubeforge rollback` returns to the previous KubeForge release",
    "import migrate": (
        "`kubeforge init --from` converts another installer's file, and `kubeforge adopt` takes over a "
        "running cluster"
    ),
    "info health list nodes": "`kubeforge status` shows the health of machines, nodes and add-ons",
    "kubectl get describe drain cordon uncordon": (
        "use kubectl, with the kubeconfig that `kubeforge kubeconfig --path` names"
    ),
    "completion": "`kubeforge --install-completion` sets up shell completion",
    "help": "`kubeforge --help` lists the commands",
}
"""Each key lists the words that get the hint."""


def equivalent_command_hint(word: str) -> str:
    """Return the hint for another installer's command or playbook, or "" if the word is neither."""
    name = word.lower().removesuffix(".yml").replace("_", "-")
    return next((text for commands, text in HINTS.items() if name in commands.split()), "")
