---
# See docs/start/unattended.md.
- name: Back up machines with Nuthatch
  hosts: all
  become: true
  gather_facts: false
  roles:
    - nuthatch_client
