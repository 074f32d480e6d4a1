---
argument_specs:
  main:
    short_description: Install Nuthatch, enroll the machine and start its agent
    options:
      nuthatch_client_package:
        description: The Debian package, as a path on the control node.
        type: str
        required: true
      nuthatch_client_token_file:
        description: A file on the control node that holds the token. It may be encrypted with Ansible Vault.
        type: str
        required: true
      nuthatch_client_name:
        description: The client's name. Only the first enrollment uses it.
        type: str
      nuthatch_client_owner:
        description: The owner of the machine. Only the first enrollment uses it.
        type: str
        choices: [personal, company]
      nuthatch_client_kit_dir:
        description: A directory on the control node to which the machine's recovery kit is moved.
        type: str
