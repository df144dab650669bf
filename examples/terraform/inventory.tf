# Turns local.machines into an inventory:
#
#   tofu output -json kubeforge_inventory > inventory/machines.json

output "kubeforge_inventory" {
  description = "The machines as a KubeForge inventory."
  value = {
    all = {
      children = {
        for group in toset([for machine in local.machines : machine.group]) : group => {
          hosts = {
            for name, machine in local.machines : name => {
              ansible_host      = machine.ssh_address
              kubeforge_address = machine.address
              # The SSH host key is pinned to the ID, so it may change only when the machine is replaced.
              ansible_ssh_extra_args = "-o HostKeyAlias=${name}-${substr(sha256(machine.id), 0, 12)}"
            } if machine.group == group
          }
        }
      }
    }
  }
}
