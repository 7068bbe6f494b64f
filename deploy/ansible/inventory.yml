# docs/ansible.md explains the steps. The first three hosts found the cluster: keep their order, and add hosts at the end.
posthouse:
  hosts:
    n1: { ansible_host: 10.20.0.11 }
    n2: { ansible_host: 10.20.0.12 }
    n3: { ansible_host: 10.20.0.13 }
  vars:
    ansible_user: admin
    # The address of each machine in the cluster.
    posthouse_address: "{{ ansible_host }}"
    # The virtual IP. Outside the network of posthouse_address, also set posthouse_interface and posthouse_shared_prefix.
    posthouse_shared_address: 10.20.0.25
    posthouse_domain: corp.example
