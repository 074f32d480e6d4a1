# Backs up one claim every night, and checks its backups every week. Apply it in the namespace of the claim.
# Replace CLAIM everywhere with the name of the claim, so that each one has its own keys and jobs.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: nuthatch-backup-CLAIM
spec:
  schedule: "0 3 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      # A snapshot that lacks some files needs a person, not another attempt.
      podFailurePolicy:
        rules:
          - action: FailJob
            onExitCodes: { operator: In, values: [3] }
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          # A ReadWriteOnce volume can be mounted only on the node of the application. Give its labels.
          affinity:
            podAffinity:
              preferredDuringSchedulingIgnoredDuringExecution:
                - weight: 100
                  podAffinityTerm:
                    topologyKey: kubernetes.io/hostname
                    labelSelector:
                      matchLabels: { app: shop }
          # Give the user and group of the application.
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            runAsGroup: 1000
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: nuthatch
              image: registry.example.org/nuthatch:VERSION
              args: [backup]
              env:
                - { name: NUTHATCH_KEYS_FILE, value: /keys/client }
                - { name: NUTHATCH_DATA_DIR, value: /var/tmp/nuthatch }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: data, mountPath: /data }
                - { name: keys, mountPath: /keys }
                - { name: state, mountPath: /var/tmp }
          volumes:
            - name: data
              persistentVolumeClaim: { claimName: CLAIM, readOnly: true }
            - name: keys
              secret: { secretName: nuthatch-keys-CLAIM }
            - name: state
              emptyDir: {}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: nuthatch-verify-CLAIM
spec:
  schedule: "0 12 * * 0"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            runAsGroup: 1000
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: nuthatch
              image: registry.example.org/nuthatch:VERSION
              args: [verify, --read-data, --sample, "5%"]
              env:
                - { name: NUTHATCH_KEYS_FILE, value: /keys/client }
                - { name: NUTHATCH_DATA_DIR, value: /var/tmp/nuthatch }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: keys, mountPath: /keys }
                - { name: state, mountPath: /var/tmp }
          volumes:
            - name: keys
              secret: { secretName: nuthatch-keys-CLAIM }
            - name: state
              emptyDir: {}
