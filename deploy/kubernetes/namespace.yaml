apiVersion: v1
kind: Namespace
metadata:
  name: nuthatch
  labels: { pod-security.kubernetes.io/enforce: restricted }
