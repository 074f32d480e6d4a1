---
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ nuthatch_client_package }}"
    dest: /var/cache/nuthatch.deb
    mode: "0644"

# These tasks need the package, which check mode does not copy.
- name: Install and enroll
  when: not ansible_check_mode
  block:
    - name: Install the package
      ansible.builtin.apt:
        deb: /var/cache/nuthatch.deb
      register: nuthatch_client_install
      # The machine may have been upgraded by other means.
      failed_when:
        - nuthatch_client_install is failed
        - "'later version is already installed' not in nuthatch_client_install.msg | default('')"

    - name: Enroll the machine
      ansible.builtin.command:
        argv:
          - nuthatch
          - enroll
          - --json
          - --no-start
          - --name={{ nuthatch_client_name }}
          - --owner={{ nuthatch_client_owner }}
        stdin: "{{ lookup('ansible.builtin.file', nuthatch_client_token_file) }}"
      register: nuthatch_client_enroll
      changed_when: nuthatch_client_enroll.rc == 0 and (nuthatch_client_enroll.stdout | from_json).acted
      # Hiding the token also hides errors, so the next task reports them.
      failed_when: false
      no_log: true

    - name: Report a failed enrollment
      ansible.builtin.fail:
        msg: "{{ nuthatch_client_enroll.stdout or nuthatch_client_enroll.stderr or nuthatch_client_enroll.msg }}"
      when: nuthatch_client_enroll.rc != 0

    - name: Read the enrollment
      ansible.builtin.set_fact:
        nuthatch_client_enrollment: "{{ nuthatch_client_enroll.stdout | from_json }}"

    - name: Show notes about the enrollment
      ansible.builtin.debug:
        var: nuthatch_client_enrollment.notes
      when: nuthatch_client_enrollment.notes | default([]) | length > 0

    - name: Start the agent
      ansible.builtin.systemd_service:
        name: nuthatch-client
        enabled: true
        state: started

    - name: Move the recovery kit to the control node
      ansible.builtin.include_tasks: kit.yml
      when: nuthatch_client_kit_dir is defined and not nuthatch_client_enrollment.has_kit
      vars:
        # The client id keeps a reinstalled machine from overwriting the kit of its old backups.
        nuthatch_client_kit_file: >-
          {{ nuthatch_client_kit_dir }}/{{ inventory_hostname }}-{{ nuthatch_client_enrollment.client[:8] | basename }}.txt
