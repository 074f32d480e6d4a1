# Three orchestrators, the fleet page and their ingress. docs/fleet/kubernetes.md describes the steps.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: nuthatch
resources: [namespace.yaml, orchestrators.yaml, page.yaml, ingress.yaml]
# The ConfigMap's name contains a hash, so a change of the file restarts the orchestrators one by one.
configMapGenerator:
  - name: nuthatch
    files: [orchestrator.toml]
