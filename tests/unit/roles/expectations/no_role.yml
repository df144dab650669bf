---
# The settings that reach no role and no built-in object, by reason. A name that ends with a dot stands for those below it that settings.yml lacks.
They describe the machines that a provider creates, whose addresses and labels then reach the roles: local. libvirt. cloud.
Only commands on the admin host read them: upgrade. watch.
It has only one valid value: kubernetes_version
They are the admin host's sources: software.air_gap software.mirror software.checksums software.conda_mirror software.debian_mirror upstream.path
The bundle stage adds them to the images that every node imports: images.archives
The PKI stage puts them into certificates, which the roles only copy: pki.algorithm pki.ca_lifetime
The add-on stage applies them through the API: addons
