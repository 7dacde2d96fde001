# The leader among the monitor workers sends scheduled checks, aggregates and alerts; failover takes up to five seconds.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: monitor
  labels: {app.kubernetes.io/component: part}
spec:
  replicas: 2
  selector: {matchLabels: {app.kubernetes.io/name: monitor}}
  template:
    metadata: {labels: {app.kubernetes.io/name: monitor}}
    spec:
      containers:
        - name: suite
          args: [up, monitor]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: platform
  labels: {app.kubernetes.io/component: part}
spec:
  replicas: 1
  selector: {matchLabels: {app.kubernetes.io/name: platform}}
  template:
    metadata: {labels: {app.kubernetes.io/name: platform}}
    spec:
      containers:
        - name: suite
          args: [up, platform]
---
# Scale to suit the receptor: `kubectl scale deployment callcenter --replicas=4`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: callcenter
  labels: {app.kubernetes.io/component: part}
spec:
  replicas: 1
  selector: {matchLabels: {app.kubernetes.io/name: callcenter}}
  template:
    metadata: {labels: {app.kubernetes.io/name: callcenter}}
    spec:
      containers:
        - name: suite
          args: [up, callcenter]
