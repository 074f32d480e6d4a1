# Applies the files with the admin key in the Secret nuthatch-policies-admin, and so undoes changes made by hand.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: nuthatch-policies
spec:
  schedule: "*/10 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      activeDeadlineSeconds: 300
      template:
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 7300
            runAsGroup: 7300
            seccompProfile: { type: RuntimeDefault }
          initContainers:
            - name: copy
              image: busybox:1.37
              command:
                - sh
                - -ec
                - |
                  umask 077
                  mkdir -p /state/home /state/policies/domain /state/policies/tag /state/policies/client
                  cp /secret/* /state/home
                  cd /files
                  for key in *; do cp "$key" "/state/policies/${key/_//}"; done
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: secret, mountPath: /secret }
                - { name: files, mountPath: /files }
                - { name: state, mountPath: /state }
          containers:
            - name: nuthatch
              image: registry.example.org/nuthatch:VERSION
              args: [policy, apply, /state/policies, --yes, --home, /state/home]
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: state, mountPath: /state }
          volumes:
            - name: secret
              secret: { secretName: nuthatch-policies-admin }
            - name: files
              configMap: { name: nuthatch-policies }
            - name: state
              emptyDir: {}
