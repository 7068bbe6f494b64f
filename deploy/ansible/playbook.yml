# Installs, grows and upgrades a cluster: docs/ansible.md.
- name: Install nodes and fronts
  hosts: posthouse
  become: true
  gather_facts: false
  any_errors_fatal: true
  vars:
    packages: "{{ query('fileglob', inventory_dir ~ '/packages/posthouse_*.deb', inventory_dir ~ '/packages/posthousectl_*.deb') }}"
  tasks:
    - name: Check the packages
      ansible.builtin.assert:
        that: packages | length == 2
        fail_msg: "{{ inventory_dir }}/packages needs posthouse_*.deb and posthousectl_*.deb, of one version"
        quiet: true
      run_once: true
    - name: Install keepalived
      ansible.builtin.apt:
        name: [curl, keepalived]
    - name: Copy the packages
      ansible.builtin.copy:
        src: "{{ item }}"
        dest: /var/cache/posthouse/
        mode: "0644"
      loop: "{{ packages }}"
    # The package changes a running front without a gap, and never restarts a node.
    - name: Install the packages
      ansible.builtin.apt:
        deb: "{{ packages | map('basename') | map('regex_replace', '^', '/var/cache/posthouse/') | join(',') }}"
    - name: Write the secrets
      ansible.builtin.copy:
        content: "{{ lookup('password', inventory_dir ~ '/secrets/' ~ item ~ ' length=48 chars=ascii_letters,digits') }}\n"
        dest: /etc/posthouse/{{ item }}.secret
        group: posthouse
        mode: "0640"
      loop: [node, front]
      diff: false
    - name: Write the node file
      ansible.builtin.template:
        src: node.toml.j2
        dest: /etc/posthouse/node.toml
        mode: "0644"
        validate: posthouse check-config --config %s
      notify: Restart a node that has not joined
    - name: Write the front file
      ansible.builtin.template:
        src: front.toml.j2
        dest: /etc/posthouse/front.toml
        mode: "0644"
        validate: posthouse check-config --front --config %s
      notify: Reload the front
    - name: Give new files to what runs already
      ansible.builtin.meta: flush_handlers
    - name: Start node and front
      ansible.builtin.systemd:
        name: "{{ item }}"
        enabled: true
        state: started
      loop: [posthouse-node, posthouse-front]
  handlers:
    # It serves no client, and the cluster may not be healthy before it has the right file.
    - name: Restart a node that has not joined
      ansible.builtin.command:
        cmd: systemctl try-restart posthouse-node
        creates: /var/lib/posthouse/identity.json
    - name: Reload the front
      ansible.builtin.shell: >-
        if [ -e /var/lib/posthouse-front/identity.json ]; then systemctl try-reload-or-restart posthouse-front;
        else systemctl try-restart posthouse-front; fi
      changed_when: true

- name: Restart outdated nodes, one at a time
  hosts: posthouse
  become: true
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  tasks:
    # Not a handler: a run that is interrupted would forget the restart.
    - name: Compare the node with its program and file
      ansible.builtin.shell: >-
        find /usr/bin/posthouse /etc/posthouse/node.toml
        -newerct "$(systemctl show --timestamp=us+utc --property ExecMainStartTimestamp --value posthouse-node)"
      register: newer
      changed_when: false
    # Only the nodes count: a new cluster refuses mail until it is configured, and an upgrade does not wait for a next hop.
    - name: Wait for healthy nodes
      ansible.builtin.command: posthousectl cluster status
      register: status
      until: status.rc == 0
      retries: 150
      delay: 2
      changed_when: false
    - name: Wait until the node may stop
      ansible.builtin.uri: &ok_to_stop
        url: http://127.0.0.1:9180/ok-to-stop
        return_content: true
        use_proxy: false
      register: may_stop
      until: may_stop.status == 200
      retries: 300
      delay: 1
      when: newer.stdout != ""
    - name: Restart the node
      ansible.builtin.systemd:
        name: posthouse-node
        state: restarted
      when: newer.stdout != ""
    - name: Wait until all messages have their copies again
      ansible.builtin.uri: *ok_to_stop
      register: is_whole
      until: is_whole.status == 200
      retries: 300
      delay: 1
      when: newer.stdout != ""

- name: Configure the cluster and the virtual IP
  hosts: posthouse
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Wait for healthy nodes and all fronts
      ansible.builtin.command: posthousectl cluster status -o json
      register: status
      until: status.rc == 0 and (status.stdout | from_json).fronts | length >= groups.posthouse | length
      retries: 150
      delay: 2
      changed_when: false
    - name: Apply the configuration
      ansible.builtin.command:
        cmd: posthousectl apply -f - --yes --reason Ansible --changed-exit-code 10
        stdin: "{{ lookup('template', 'relay.toml.j2') }}"
      register: applied
      changed_when: applied.rc == 10
      failed_when: applied.rc not in [0, 10]
      run_once: true
    - name: Leave keepalived to posthouse setup
      block:
        - name: Set aside the files that this playbook wrote before version 0.5.0
          ansible.builtin.command: >-
            find /etc/keepalived /etc/systemd/system ( -name keepalived.conf -o -name posthouse.conf )
            -exec grep -q 'posthousectl front render' {} ; -exec mv {} {}.old ; -print
          register: moved
          changed_when: moved.stdout != ""
        # It keeps the node and front files, and makes the peers of keepalived follow the cluster.
        - name: Set up keepalived
          ansible.builtin.command: >-
            posthouse setup --yes --changed-exit-code 10 --virtual-router-id 25 --vip {{ posthouse_shared_address }}
            {%- if posthouse_interface is defined %}/{{ posthouse_shared_prefix }} --interface {{ posthouse_interface }}{% endif %}
          register: set_up
          changed_when: set_up.rc == 10
          failed_when: set_up.rc not in [0, 10]
          throttle: 1
      always:
        - name: Put a file back if setup has not replaced it
          ansible.builtin.command:
            cmd: mv {{ item }}.old {{ item }}
            creates: "{{ item }}"
          loop: "{{ moved.stdout_lines | default([]) }}"
