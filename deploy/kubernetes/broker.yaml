# The broker holds accepted, unfinished checks, so its data must outlive the pod.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: broker}
spec:
  serviceName: broker
  replicas: 1
  selector: {matchLabels: {app.kubernetes.io/name: broker}}
  template:
    metadata: {labels: {app.kubernetes.io/name: broker}}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 1000
        fsGroup: 1000
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: valkey
          image: valkey/valkey:9-alpine
          command: [sh, /suite/repair-broker.sh, valkey-server] # the script repairs what a power cut damaged
          args: [--requirepass, $(BROKER_PASSWORD), --appendonly, "yes", --appendfsync, "no",
            --save, "", --maxmemory-policy, noeviction]
          env:
            - name: BROKER_PASSWORD
              valueFrom: {secretKeyRef: {name: experimento, key: broker}}
          ports: [{name: redis, containerPort: 6379}]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {memory: 512Mi}
          readinessProbe: {tcpSocket: {port: redis}, periodSeconds: 5}
          volumeMounts: [{name: data, mountPath: /data}, {name: repair, mountPath: /suite, readOnly: true}]
      volumes: [{name: repair, configMap: {name: broker-repair}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 5Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: broker}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: broker}
  ports: [{name: redis, port: 6379, targetPort: redis}]
