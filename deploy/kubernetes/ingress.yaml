# A connection expects the key of one orchestrator, so each pod has its own path and its own Service. The Ingress
# controller must pass WebSockets on.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: nuthatch
spec:
  tls:
    - hosts: [backup.example.org, fleet.example.org]
      secretName: nuthatch-tls
  rules:
    - host: backup.example.org
      http:
        paths:
          - path: /nuthatch-0
            pathType: Prefix
            backend:
              service: { name: nuthatch-0, port: { number: 7300 } }
          - path: /nuthatch-1
            pathType: Prefix
            backend:
              service: { name: nuthatch-1, port: { number: 7300 } }
          - path: /nuthatch-2
            pathType: Prefix
            backend:
              service: { name: nuthatch-2, port: { number: 7300 } }
    - host: fleet.example.org
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: { name: nuthatch-page, port: { number: 8600 } }
---
# An admin adopts a pod through its Service, before it is ready.
apiVersion: v1
kind: Service
metadata:
  name: nuthatch-0
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: nuthatch-0 }
  ports: [{ port: 7300 }]
---
apiVersion: v1
kind: Service
metadata:
  name: nuthatch-1
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: nuthatch-1 }
  ports: [{ port: 7300 }]
---
apiVersion: v1
kind: Service
metadata:
  name: nuthatch-2
spec:
  publishNotReadyAddresses: true
  selector: { statefulset.kubernetes.io/pod-name: nuthatch-2 }
  ports: [{ port: 7300 }]
