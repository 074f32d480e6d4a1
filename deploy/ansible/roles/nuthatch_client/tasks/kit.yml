---
- name: Create the directory for kits
  ansible.builtin.file:
    path: "{{ nuthatch_client_kit_dir }}"
    state: directory
    mode: "0700"
  delegate_to: localhost
  become: false

- name: Export the kit
  ansible.builtin.command: nuthatch key export
  register: nuthatch_client_kit
  changed_when: false
  no_log: true

# The backup copy keeps a compromised machine from destroying the kit that was saved earlier.
- name: Save the kit
  ansible.builtin.copy:
    content: "{{ nuthatch_client_kit.stdout }}\n"
    dest: "{{ nuthatch_client_kit_file }}"
    mode: "0600"
    backup: true
  delegate_to: localhost
  become: false
  no_log: true

- name: Verify the saved kit and remove it from the machine
  ansible.builtin.command:
    cmd: nuthatch key check
    stdin: "{{ lookup('ansible.builtin.file', nuthatch_client_kit_file) }}"
  changed_when: true
  no_log: true
