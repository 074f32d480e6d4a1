# The cluster's policies, and the job that applies them. Keep this directory in git.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: nuthatch
resources: [cronjob.yaml]
configMapGenerator:
  - name: nuthatch-policies
    # The script `list` writes these lines. The job removes a policy that is not among them.
    files:
      - tag_volume.toml=files/tag/volume.toml
