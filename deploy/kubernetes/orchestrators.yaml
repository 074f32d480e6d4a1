apiVersion: v1
kind: ServiceAccount
metadata:
  name: nuthatch
automountServiceAccountToken: false
---
# The orchestrators find each other by the names of this Service. A pod is not ready before its adoption.
apiVersion: v1
kind: Service
metadata:
  name: nuthatch
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: nuthatch }
  ports:
    - { name: quic, port: 7300, protocol: UDP }
    - { name: metrics, port: 9730 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: nuthatch
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: nuthatch }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: nuthatch
spec:
  serviceName: nuthatch
  replicas: 3
  # All pods must run before any of them can become ready.
  podManagementPolicy: Parallel
  # A pod is ready once it can serve a restore. This leaves it time to catch up before the next one stops.
  minReadySeconds: 10
  selector:
    matchLabels: { app: nuthatch }
  template:
    metadata:
      labels: { app: nuthatch }
    spec:
      serviceAccountName: nuthatch
      enableServiceLinks: false
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app: nuthatch }
      securityContext:
        runAsNonRoot: true
        runAsUser: 7300
        runAsGroup: 7300
        seccompProfile: { type: RuntimeDefault }
        fsGroup: 7300
        # Otherwise each start would open the key files to the group.
        fsGroupChangePolicy: OnRootMismatch
      containers:
        - name: nuthatch
          image: registry.example.org/nuthatch:VERSION
          args: [node, run, --config, /config/orchestrator.toml]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 100m, memory: 256Mi }
          # The port answers once the ledger is open, which takes longer in a large fleet.
          startupProbe:
            httpGet: { path: /healthz, port: 9730 }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /healthz, port: 9730 }
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { path: /readyz, port: 9730 }
            periodSeconds: 5
            timeoutSeconds: 5
          volumeMounts:
            - { name: data, mountPath: /var/lib/nuthatch-orchestrator }
            - { name: config, mountPath: /config }
            - { name: sts, mountPath: /var/run/secrets/sts }
            - { name: spool, mountPath: /var/tmp }
      volumes:
        - name: config
          configMap: { name: nuthatch }
        - name: sts
          projected:
            sources:
              - serviceAccountToken: { path: token, audience: sts.amazonaws.com, expirationSeconds: 600 }
        - name: spool
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
