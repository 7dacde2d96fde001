# Each pod keeps the checks that it accepts on a volume of its own, until they have ended.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: api
  labels: {app.kubernetes.io/component: part}
spec:
  serviceName: api
  podManagementPolicy: Parallel
  replicas: 2
  selector: {matchLabels: {app.kubernetes.io/name: api}}
  template:
    metadata: {labels: {app.kubernetes.io/name: api}}
    spec:
      containers:
        - name: suite
          args: [up, api, --host, 0.0.0.0]
          env:
            - name: MONITOR_TOKEN
              valueFrom: {secretKeyRef: {name: experimento, key: token}}
            - {name: MONITOR_HOSTS, value: api} # add the Ingress host name, if any
            - {name: VAR_DIR, value: /api/var}
            - {name: RUNS_DIR, value: /data/runs} # runs started from the panel; lost with the pod
          ports: [{name: http, containerPort: 5000}]
          readinessProbe:
            httpGet: {path: /health/live, port: http}
            periodSeconds: 5
          volumeMounts: [{name: api, mountPath: /api}]
  volumeClaimTemplates:
    - metadata: {name: api}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: api}
spec:
  selector: {app.kubernetes.io/name: api}
  ports: [{name: http, port: 5000, targetPort: http}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: api}
spec:
  minAvailable: 1
  selector: {matchLabels: {app.kubernetes.io/name: api}}
