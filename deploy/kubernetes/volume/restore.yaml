# Restores the newest snapshot of a claim into a new claim. Replace CLAIM everywhere with the name of the old one.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: CLAIM-restored
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 10Gi }
---
apiVersion: batch/v1
kind: Job
metadata:
  name: nuthatch-restore-CLAIM
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Give the user and group of the application, which will own the files.
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        seccompProfile: { type: RuntimeDefault }
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
      containers:
        - name: nuthatch
          image: registry.example.org/nuthatch:VERSION
          # After an alarm, this fails until you add `--at, last-good` or `--at, now`.
          args: [restore, "latest:/data", /data]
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
          persistentVolumeClaim: { claimName: CLAIM-restored }
        - name: keys
          secret: { secretName: nuthatch-keys-CLAIM }
        - name: state
          emptyDir: {}
