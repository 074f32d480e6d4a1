# The fleet page. Its pod waits for the Secret nuthatch-page, which holds the directory that `nuthatch web init` writes.
apiVersion: v1
kind: Service
metadata:
  name: nuthatch-page
spec:
  selector: { app: nuthatch-page }
  ports: [{ port: 8600 }]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: nuthatch-page
spec:
  # Each pod has its own sessions.
  replicas: 1
  selector:
    matchLabels: { app: nuthatch-page }
  template:
    metadata:
      labels: { app: nuthatch-page }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 7300
        runAsGroup: 7300
        seccompProfile: { type: RuntimeDefault }
      initContainers:
        # The service writes its sessions into its directory, and a Secret is read-only.
        - name: copy
          image: busybox:1.37
          command: [sh, -ec, "umask 077; mkdir -p /state/page; cp /secret/* /state/page"]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: secret, mountPath: /secret }
            - { name: state, mountPath: /state }
      containers:
        - name: nuthatch
          image: registry.example.org/nuthatch:VERSION
          args: [web, serve, --dir, /state/page]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 10m, memory: 128Mi }
          livenessProbe:
            httpGet: { path: /healthz, port: 8600 }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /healthz, port: 8600 }
            timeoutSeconds: 5
          volumeMounts:
            - { name: state, mountPath: /state }
      volumes:
        - name: secret
          secret: { secretName: nuthatch-page }
        - name: state
          emptyDir: {}
