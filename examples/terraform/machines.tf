# The machines. terraform_data stands in for your provider's resource, so this example creates nothing.

variable "machines" {
  description = "Each machine's group, address and image, by node name."
  type        = map(object({ group = string, address = string, image = optional(string, "debian-13") }))
  default = {
    cp1 = { group = "control_plane", address = "192.0.2.11" }
    cp2 = { group = "control_plane", address = "192.0.2.12" }
    cp3 = { group = "control_plane", address = "192.0.2.13" }
    w1  = { group = "workers", address = "192.0.2.21" }
    w2  = { group = "workers", address = "192.0.2.22" }
  }
}

resource "terraform_data" "machine" {
  for_each         = var.machines
  input            = { address = each.value.address }
  triggers_replace = each.value.image
}

locals {
  # What inventory.tf needs. `id` must change whenever the machine is replaced.
  machines = {
    for name, machine in terraform_data.machine : name => {
      group       = var.machines[name].group
      id          = machine.id
      ssh_address = machine.output.address
      address     = machine.output.address # for the other machines, such as a private address
    }
  }
}
