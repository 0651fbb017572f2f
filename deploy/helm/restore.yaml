# Restores a backup into the volume of the first pod of a release `duramen` that is not installed yet.
# Change the lines that are marked, and follow "Restore into a new release" in docs/operate/kubernetes.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-duramen-0
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi} # change: room for all records of the backup
---
apiVersion: batch/v1
kind: Job
metadata:
  name: duramen-restore
spec:
  backoffLimit: 3
  # Even a finished pod keeps its volume from being deleted.
  ttlSecondsAfterFinished: 3600
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: restore
          image: registry.example.net/duramen:v1 # change
          args: [restore, "s3://backups/duramen", --data-dir=/data/node] # change the URL; add --cluster-id if it has several
          env:
            - {name: AWS_REGION, value: eu-west-1} # change, or set AWS_ENDPOINT_URL
            - {name: AWS_CA_BUNDLE, value: /bucket/ca.crt}
          envFrom:
            - secretRef: {name: backup-keys}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: bucket, mountPath: /bucket, readOnly: true}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: data-duramen-0}}
        - {name: bucket, configMap: {name: bucket-ca}}
