---
nuthatch_client_name: "{{ inventory_hostname }}"
nuthatch_client_owner: personal
