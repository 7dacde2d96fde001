# Single instance: it writes each line of both files exactly once.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: logs
  labels: {app.kubernetes.io/component: part}
spec:
  serviceName: logs
  replicas: 1
  selector: {matchLabels: {app.kubernetes.io/name: logs}}
  template:
    metadata: {labels: {app.kubernetes.io/name: logs}}
    spec:
      containers:
        - name: suite
          args: [up, logs]
          volumeMounts: [{name: logs, mountPath: /logs}]
  volumeClaimTemplates:
    - metadata: {name: logs}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
