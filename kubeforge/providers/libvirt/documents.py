"""libvirt's XML documents for a cluster's domains, network and storage; pure.

Source: libvirt.org/formatdomain.html, formatnetwork.html and formatstorage.html.
"""

import jinja2
import msgspec

from kubeforge.providers.libvirt import model

NAMESPACE = "urn:kubeforge:machine"
_ENVIRONMENT = jinja2.Environment(autoescape=True, undefined=jinja2.StrictUndefined)
# Westmere has the x86-64-v2 instructions that NumPy needs, and no AVX, which is slow to emulate.
# The seed is a virtio disk because cloud kernels may lack a driver for CD drives.
# The GRUB configuration of some cloud images expects a video device.
_DOMAIN_TEMPLATE = """\
<domain type="{{ 'kvm' if kvm else 'qemu' }}">
  <name>{{ owner.domain_name(vm.name) }}</name>
  <uuid>{{ owner.uuid(vm.name) }}</uuid>
  <description>Machine of KubeForge cluster {{ owner.name }} ({{ owner.id }})</description>
  <metadata><kubeforge:machine xmlns:kubeforge="{{ namespace }}"{{ record | xmlattr }}/></metadata>
  <memory unit="bytes">{{ vm.memory }}</memory>
  <vcpu>{{ vm.cpus }}</vcpu>
  <os><type arch="x86_64" machine="q35">hvm</type><boot dev="hd"/></os>
  <features><acpi/><apic/></features>
  {% if kvm %}<cpu mode="host-passthrough"/>
  {% else %}<cpu mode="custom" check="none"><model>Westmere</model></cpu>{% endif %}
  <clock offset="utc"/>
  <devices>
    <disk type="file" device="disk">
      <driver name="qemu" type="qcow2" discard="unmap"/>
      <source file="{{ disk }}"/><target dev="vda" bus="virtio"/>
    </disk>
    <disk type="file" device="disk">
      <driver name="qemu" type="raw"/>
      <source file="{{ seed }}"/><target dev="vdb" bus="virtio"/><readonly/>
    </disk>
    {% if bridge %}<interface type="bridge"><source bridge="{{ bridge }}"/>
    {% else %}<interface type="network"><source network="{{ owner.network_and_pool_name }}"/>{% endif %}
      <mac address="{{ owner.mac_address(vm.name) }}"/><model type="virtio"/>
    </interface>
    <serial type="pty"><log file="{{ console }}"/></serial>
    <video><model type="vga"/></video>
    <controller type="usb" model="none"/>
    <rng model="virtio"><backend model="random">/dev/urandom</backend></rng>
  </devices>
</domain>"""
_NETWORK_TEMPLATE = """\
<network>
  <name>{{ owner.network_and_pool_name }}</name>
  <uuid>{{ owner.uuid('/network') }}</uuid>
  <forward mode="nat">{% if subnets.ipv6 %}<nat ipv6="yes"/>{% endif %}</forward>
  <bridge name="{{ owner.bridge_name }}" stp="off"/>
  {% for one in subnets.all_networks %}
  <ip family="ipv{{ one.version }}" address="{{ one[1] }}" prefix="{{ one.prefixlen }}"/>
  {% endfor %}
</network>"""
_POOL_TEMPLATE = """\
<pool type="dir">
  <name>{{ owner.network_and_pool_name }}</name>
  <uuid>{{ owner.uuid('/pool') }}</uuid>
  <target>
    <path>{{ directory }}/{{ owner.network_and_pool_name }}</path>
    <permissions><mode>0711</mode></permissions>
  </target>
</pool>"""
_VOLUME_TEMPLATE = """\
<volume>
  <name>{{ name }}</name>
  <capacity>{{ size }}</capacity><allocation>0</allocation>
  <target>
    {% if base %}<format type="qcow2"/><compat>1.1</compat>{% else %}<format type="raw"/>{% endif %}
    <permissions><mode>0600</mode></permissions>
  </target>
  {% if base %}<backingStore><path>{{ base }}</path><format type="qcow2"/></backingStore>{% endif %}
</volume>"""


def _render_template(template: str, **values: object) -> str:
    return _ENVIRONMENT.from_string(template).render(values)


def console_log_path(owner: model.Owner, machine: str) -> str:
    """Return the file on the hypervisor that receives the VM's serial console."""
    return f"/var/log/libvirt/qemu/{owner.domain_name(machine)}-console.log"


def domain_xml(owner: model.Owner, vm: model.Vm, *, disk: str, seed: str, bridge: str, kvm: bool) -> str:
    template_values = {
        "namespace": NAMESPACE,
        "record": msgspec.to_builtins(vm),
        "console": console_log_path(owner, vm.name),
    }
    return _render_template(
        _DOMAIN_TEMPLATE, owner=owner, vm=vm, disk=disk, seed=seed, bridge=bridge, kvm=kvm, **template_values
    )


def metadata_xml(vm: model.Vm) -> str:
    return _render_template("<machine{{ record | xmlattr }}/>", record=msgspec.to_builtins(vm))


def network_xml(owner: model.Owner, desired: model.Network) -> str:
    return _render_template(_NETWORK_TEMPLATE, owner=owner, subnets=desired.subnets)


def pool_xml(owner: model.Owner, directory: str) -> str:
    return _render_template(_POOL_TEMPLATE, owner=owner, directory=directory.rstrip("/"))


def volume_xml(name: str, size: int, base: str = "") -> str:
    """Return a volume's XML. With `base`, it is a copy-on-write overlay of that image."""
    return _render_template(_VOLUME_TEMPLATE, name=name, size=size, base=base)
