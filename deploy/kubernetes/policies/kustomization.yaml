# The cluster's policies, and the job that applies them. Keep this directory in git.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: nuthatch
resources: [cronjob.yaml]
configMapGenerator:
  - name: nuthatch-policies
    # List every file: the job removes a policy that has none. A key cannot contain a slash, so it has `_` instead.
    files:
      - files/cluster.toml
      - tag_volume.toml=files/tag/volume.toml
